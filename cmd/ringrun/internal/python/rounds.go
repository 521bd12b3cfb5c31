package python

import (
	"cmp"
	"context"
	"time"

	"github.com/ringrun/ringrun/elastic"
)

// With local steps the peer deals out the samples, unless the scripts go in lockstep. A batch of the script is a pass, and a
// loop over its sampler is a call of Group.Shards.

// A pass tells the script what to compute, and what to do with the gradients.
type pass struct {
	Epoch     int     `json:"epoch"`
	Positions []int   `json:"positions,omitempty"`
	Weight    float64 `json:"weight"`          // by which the gradients are multiplied
	First     bool    `json:"first,omitempty"` // no pass has added to their buffer yet
	Last      bool    `json:"last,omitempty"`  // of the round, in which buffers are averaged
}

// rounds is the state of local steps.
type rounds struct {
	calls int // of Shards

	// series is the local steps that the script gets in one answer, so that it need not wake this process for each.
	series []pass
	each   time.Duration // how long one took in the last series
}

// seriesTime is about how long a series may take: the round cannot be cut short in it.
const seriesTime = 100 * time.Millisecond

// epoch deals out samples until the script's epoch has ended. A script that has left its loop early gets the rest of
// those samples in its next epoch.
func (p *peer) epoch(ctx context.Context) error {
	g, r := p.group, &p.script.request
	if elastic.CurrentCall(ctx, g.Group)-1 > r.Epoch { // the other peers are in a later epoch
		a := p.place()
		a.Failed = true
		return p.reply(ctx, a)
	}

	for p.rounds.calls <= r.Epoch {
		p.rounds.calls++
		for shard, err := range g.Shards(ctx, p.samples) {
			if err != nil {
				return err
			}
			if err := p.pass(ctx, shard); err != nil || r.Op != "passes" {
				return err
			}
		}
		if g.Drained() {
			return nil
		}
	}
	return p.reply(ctx, p.place())
}

// pass follows the script through one pass.
func (p *peer) pass(ctx context.Context, shard elastic.Shard) error {
	weight := float64(len(shard.Samples)) / float64(cmp.Or(p.samples.Shard, p.samples.Batch))
	if p.isPrivate() { // the number of samples is secret
		weight = 1
	}
	p.claim = claim{Weight: weight, More: !shard.Last && p.group.OwnWeight() == 0}
	plan := pass{Epoch: shard.Epoch, Positions: shard.Samples, Weight: weight, First: p.adapter.Between(), Last: shard.Last}
	if p.samples.Shard == 0 {
		return p.localStep(ctx, plan)
	}

	if err := p.deal(ctx, []pass{plan}); err != nil || p.script.request.Op != "step" {
		return err
	}
	return p.step(ctx)
}

// localStep adds a local step to the series, and lets the script take that when it is long enough. The group
// estimates from the steps so far when the round will end, so the first series are short.
func (p *peer) localStep(ctx context.Context, plan pass) error {
	r := &p.rounds
	r.series = append(r.series, plan)
	n := len(r.series)

	if done := p.adapter.Own() - (n - 1); plan.Last || n >= 3*done || time.Duration(n)*r.each >= seriesTime {
		began := time.Now()
		if err := p.deal(ctx, r.series); err != nil || !p.script.request.Took {
			return err
		}
		r.series = r.series[:0]
		r.each = time.Since(began) / time.Duration(n)
		defer p.observe()
	}
	return p.adapter.Stepped()
}

// deal sends passes to the script.
func (p *peer) deal(ctx context.Context, passes []pass) error {
	a := p.place()
	a.Steps += uint64(p.adapter.Own() - (len(passes) - 1))
	a.Passes = passes
	a.Side = p.adapter.Side()
	return p.reply(ctx, a)
}
