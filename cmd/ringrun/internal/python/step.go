package python

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic"
)

// This file follows the script through a step. The script's own code between its backward pass and its next batch is the
// update, inside Group.Commit.

// A group is an elastic.Group that allocates in the script's memory, and remembers what the last step was reduced on.
type group struct {
	*elastic.Group
	model *model
	comm  *allreduce.Comm
	more  bool // see claim.More
}

func (g *group) Alloc(bytes int) []byte { return g.model.alloc(bytes) }

func (g *group) Free([]byte) {}

func (g *group) Accumulating() bool { return g.more || g.Group.Accumulating() }

// maxMismatches is how often the peers may call different collectives in one step before it fails.
const maxMismatches = 8

var errUnlike = errors.New("the scripts do different things")

func (g *group) Commit(ctx context.Context, reduce func(*allreduce.Comm, elastic.Weights) error, apply func() error) (bool, error) {
	mismatches := 0
	return g.Group.Commit(ctx, func(c *allreduce.Comm, w elastic.Weights) error {
		g.comm = c

		// Rows are missing, and a confidential peer can repeat the step only as long as it has not been in a sum.
		if c.Delegates() && elastic.GuideOf(g.Group).IsInterrupted() {
			return errInterrupted
		}

		ballots := g.model.script.request.Ballot.public(c, w.Mine).votes(c.Rank(), c.Size())
		g.model.votes = append(ballots, g.model.sums...)
		err := reduce(c, w)

		if errors.Is(err, allreduce.ErrMismatch) {
			mismatches++
		}
		if mismatches == maxMismatches {
			return fmt.Errorf("%w in step %d: all peers must skip the same batches, have the same parameter groups, "+
				"and call sum and save at the same points (%v)", errUnlike, g.Steps()+1, err)
		}
		return err
	}, apply)
}

var (
	errAbandoned   = errors.New("the script repeats the step")
	errInterrupted = errors.New("the peers have changed during the step")
)

// next begins a step.
func (p *peer) next(ctx context.Context) error {
	rank, shares, err := p.guide.Begin(ctx)
	if err != nil {
		return err
	}

	a := answer{Rank: rank, Shares: shares, Side: p.adapter.Side(), Mixed: p.mixed}
	if p.lockstep {
		a.Length = p.guide.RoundLength(p.planned)
	}
	if c := p.guide.Comm(); c != nil && p.group.Method() == nil && !p.isConfidential() {
		a.Early = c.Size() > 1 && !c.AtOnce() && !p.adapter.Host().Sums(c)
	}
	return p.reply(ctx, a)
}

// claimStep notes the weights of a pass.
func (p *peer) claimStep(c claim) {
	p.claim = c
	p.group.more = c.More
	if !c.More {
		p.guide.Claim(elastic.Weights{Mine: c.Mine, Total: c.Total, Whole: c.Last})
	}
}

// step ends a pass, and follows the script through the update if that was the last pass.
func (p *peer) step(ctx context.Context) error {
	r := &p.script.request
	var err error
	if p.model.sums, err = p.script.numbers(r); err != nil {
		return err
	}

	if len(p.model.sums) > 0 && p.hasSet {
		return p.guide.Failure(errors.New("the script of a site has sent sums that would travel without masks"), true, true)
	}

	p.model.addRows(r)
	p.model.side, p.model.rates = p.adapter.Side(), nil
	if !p.claim.More {
		p.zero(slices.DeleteFunc(slices.Clone(r.Unused), p.model.TakesRows), p.model.side)
	}

	updated := false
	err = p.adapter.Pass(true, func() error {
		updated = true
		return p.update(ctx)
	})

	switch {
	case errors.Is(err, errAbandoned):
		p.guide.Abandon()
		return nil
	case errors.Is(err, errInterrupted):
		p.guide.Abandon()
		return p.reply(ctx, answer{Side: p.adapter.Side()})
	case err != nil:
		return err
	case !updated && p.group.Drained():
		return nil
	case !updated:
		return p.reply(ctx, answer{Side: p.adapter.Side()})
	}

	p.observe()
	if r.Ends && !p.group.Drained() {
		return p.guide.EndEpoch(ctx)
	}
	return nil
}

// zero clears the gradients that the script has not written.
func (p *peer) zero(params []int, side int) {
	for _, i := range params {
		p.adapter.Homes(i)[side].Zero()
	}
}

// observe publishes the loss of the last step.
func (p *peer) observe() {
	if p.adapter.Stats().Steps > 0 && !p.isPrivate() {
		p.group.Observe("loss", p.loss.Last())
	}
}

// update lets the script use the means, until it wants its next batch.
func (p *peer) update(ctx context.Context) error {
	r := &p.script.request
	m := &means{Loss: number(p.loss.Now()), Rates: p.model.rates, Rows: p.model.moveRows()}
	for i, used := range p.used {
		if used.Now() == 0 {
			m.Unused = append(m.Unused, i)
		}
	}
	if p.isPrivate() { // the means are this peer's own, and each parameter that is not frozen has a gradient
		m.Unused = slices.Clone(r.Unused)
	}

	votes, sums := p.model.splitVotes(p.model.votes)
	ballots := readBallots(votes, p.claim)
	p.count(m, ballots)
	if p.hasSet && !p.isPrivate() {
		m.Amount = number(p.amount.Now() * p.claim.Total)
	}
	p.guide.Record(consumed(ballots, p.claim))
	if !p.isPrivate() { // then they are constant, and are not averaged
		p.model.buffers.show()
	}

	var err error
	if m.Host, err = p.describeTeam(); err != nil {
		return err
	}

	var payload [][]byte
	if len(sums) > 0 {
		payload = append(payload, allreduce.Of(sums).Bytes())
	}

	p.updating = true
	defer func() { p.updating = false }()
	err = p.reply(ctx, answer{Means: m, Side: p.model.side}, payload...)
	if r.Op == "fail" || r.Op == "leave" {
		p.adapter.Host().EndTeam()
	}

	switch {
	case err != nil:
		return err
	case r.Op == "abandon", r.Undone:
		return errAbandoned
	case r.Op == "fail" && !r.Intact:
		return p.guide.Failure(errors.New(r.Error), false, r.Final)
	}
	return nil
}
