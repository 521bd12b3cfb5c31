package python

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/local"
)

// This file ends the rounds of scripts that take their local steps in lockstep, on batches that they choose themselves; see
// local_session.py. A round is one step of the Guide. The rest of the script's last update runs inside Group.Commit, so
// a checkpoint includes what the script concludes from the agreed model.

// A round is what a script has trained on since the request next.
type round struct {
	Epoch, First, Size int // the positions of all its batches
	Steps              int
	Own                spans // those that this peer has computed

	// Parts has the positions of each rank, and Loss their mean loss. Both are from the scripts' roll call, and are
	// missing if that has failed.
	Parts []spans
	Loss  number

	// A site keeps its loss out of the roll call. OwnLoss has the sum of its losses, and the number of items in that.
	OwnLoss []number `json:",omitempty"`

	Whole, Short bool // see elastic.Weights
	NeedsModel   bool // the script will use the weights before it can repeat the round
}

// spans are ranges of positions, each without its end.
type spans [][2]int

// positions returns those of some spans that belong to the round, once each. The spans may be from another peer.
func (r *round) positions(s spans) (all []int) {
	next := r.First
	for _, span := range s {
		for next = max(next, span[0]); next < min(span[1], r.First+r.Size); next++ {
			all = append(all, next)
		}
	}
	return all
}

// batch returns the record of the round, if the ranks have computed these parts, and the number of their positions.
func (r *round) batch(parts []spans) (b elastic.GuidedBatch, rows int) {
	b = elastic.GuidedBatch{Epoch: r.Epoch, First: r.First, Size: r.Size, Steps: r.Steps}
	for _, part := range parts {
		positions := r.positions(part)
		b.Parts = append(b.Parts, positions)
		rows += len(positions)
	}
	return b, rows
}

// A fate is what becomes of a round.
type fate string

const (
	counted fate = "counted" // it has all its rows
	partial fate = "partial" // the peers that are left get the mean of their weights, until they repeat it
	dropped fate = "dropped" // the peers return to the global weights
	missed  fate = "missed"  // likewise, but they go on, since its samples cannot be in a sum
)

// fateOf judges an interrupted round by the accounts of all peers, and returns their parts. It should have due rows.
func fateOf(accounts []round, due int) (fate, []spans) {
	first := &accounts[0]
	var parts []spans
	for _, each := range accounts {
		if each.Steps != first.Steps || each.Size != first.Size {
			return dropped, nil
		}
		parts = append(parts, each.Own)
	}

	_, rows := first.batch(parts)
	switch {
	case rows == due && !slices.ContainsFunc(accounts, func(r round) bool { return r.Parts == nil }):
		return counted, parts
	case rows == 0:
		return dropped, nil
	case slices.ContainsFunc(accounts, func(r round) bool { return r.NeedsModel }):
		return partial, parts
	}
	return dropped, nil
}

// gatherAccounts returns the round as each peer has seen it.
func gatherAccounts(ctx context.Context, c *allreduce.Comm, own round) ([]round, error) {
	own.OwnLoss = nil
	mine, err := json.Marshal(own)
	if err != nil {
		return nil, err
	}
	all, err := guardedGather(ctx, c, mine)
	if err != nil {
		return nil, err
	}
	return parseAccounts(all)
}

func parseAccounts(all [][]byte) ([]round, error) {
	accounts := make([]round, len(all))
	for rank, text := range all {
		if err := json.Unmarshal(text, &accounts[rank]); err != nil {
			return nil, fmt.Errorf("the account of a round from rank %d: %w", rank, err)
		}
	}
	return accounts, nil
}

// endRound averages the weights, and follows the script through the rest of its update.
func (p *peer) endRound(ctx context.Context) error {
	r, steps := p.script.request.Round, p.adapter.GuidedRound()
	if err := steps.Check(); err != nil {
		return err
	}
	inBatches := func(rows int) float64 { return float64(rows) / float64(p.samples.Batch) }
	p.guide.Claim(elastic.Weights{Mine: inBatches(len(r.positions(r.Own))), Total: inBatches(r.Size), Whole: r.Whole, Short: r.Short})
	if length := p.script.request.StreamLength; length > 0 {
		p.guide.EndStream(length)
	}

	result, parts := counted, r.Parts
	loss := float64(r.Loss)
	var record elastic.GuidedBatch
	reduce := func(c *allreduce.Comm, w elastic.Weights) error {
		p.group.comm = c
		if r.Parts == nil || p.guide.Comm() == nil { // the roll call has failed, or was on an earlier ring
			accounts, err := gatherAccounts(ctx, c.Plain(), *r)
			if err != nil {
				return err
			}
			due, _ := p.due(r.Epoch, r.First, r.Size)
			result, parts = fateOf(accounts, due)
		}

		// The mean of the survivors, minus that of the repeated round, would reveal the site that was lost.
		if result == dropped || (result == partial && c.Delegates()) {
			return errAbandoned
		}

		var rows int
		if record, rows = r.batch(parts); rows == 0 || p.guide.IsDropped() {
			result = missed
			record, _ = r.batch(make([]spans, c.Size()))
			return nil
		}

		w.Total = inBatches(rows)
		w.Whole = w.Whole && result == counted
		if err := steps.Reduce(ctx, c, w); err != nil || r.OwnLoss == nil {
			return err
		}

		sums := []float64{float64(r.OwnLoss[0]), float64(r.OwnLoss[1])}
		err := c.With(nil).AllReduce(ctx, allreduce.Of(sums), allreduce.Sum)
		loss = sums[0] / sums[1]
		return err
	}

	isAnswered := false
	_, err := p.group.Group.Commit(ctx, reduce, func() error {
		isAnswered = true
		p.guide.Record(record)
		return p.applyRound(ctx, result, loss)
	})
	switch {
	case errors.Is(err, errAbandoned):
		p.guide.Abandon()
	case err != nil:
		return err
	case isAnswered && p.script.request.Ends && !p.group.Drained():
		return p.guide.EndEpoch(ctx)
	}

	if isAnswered {
		return nil
	}
	return p.dropRound(ctx)
}

// applyRound gives the script the new weights, and waits until it commits the round or drops it.
func (p *peer) applyRound(ctx context.Context, result fate, loss float64) error {
	outer, err := p.outer()
	if err != nil {
		return err
	}

	if result == counted && !p.isPrivate() {
		outer.SetLoss(loss)
		p.group.Observe("loss", loss)
	}
	switch result {
	case counted:
		if err := p.adapter.GuidedRound().Apply(); err != nil {
			return err
		}
	case partial:
		outer.Preview()
	case missed:
		outer.Reset()
	}

	if result == missed || p.isPrivate() {
		p.model.buffers.keep()
	}
	p.model.buffers.show()

	p.updating = true
	defer func() { p.updating = false }()
	err = p.reply(ctx, answer{Fate: result, Size: p.group.comm.Size(), Means: &means{Loss: number(loss)}})

	switch next := &p.script.request; {
	case err != nil:
		return err
	case next.Op == "drop":
		return errAbandoned
	case next.Op == "fail":
		return p.guide.Failure(errors.New(next.Error), false, next.Final)
	case result == partial && p.model.buffers != nil:
		p.model.buffers.Commit()
	}
	return nil
}

// dropRound gives the script the global weights.
func (p *peer) dropRound(ctx context.Context) error {
	outer, err := p.outer()
	if err != nil {
		return err
	}

	outer.Reset()
	if p.group.Drained() {
		return nil
	}
	return p.reply(ctx, answer{Fate: dropped})
}

// rebase makes the script's weights the global ones.
func (p *peer) rebase() error {
	outer, err := p.outer()
	if err == nil {
		outer.Rebase()
	}
	return err
}

// outer returns the outer optimizer, once the script's weights are where that reads and writes them.
func (p *peer) outer() (*local.Outer, error) {
	if err := p.model.stage(); err != nil {
		return nil, err
	}
	return p.adapter.Outer()
}
