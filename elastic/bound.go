package elastic

import (
	"context"
	"fmt"
	"math"
	"slices"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/allreduce/compress"
	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/elastic/internal/bound"
	"github.com/ringrun/ringrun/elastic/internal/session"
	"github.com/ringrun/ringrun/membership"
)

// This file compares the sizes of the peers' contributions to a step. A Bound reports a gradient that is far
// larger than the others, and may scale it down. Sites names who votes where the median replaces the mean.

// A Bound finds a peer whose gradients are far larger than the others', and keeps it from spoiling the model as far
// as Config.Robust allows. Mean and the adapters have one. A program with its own Commit has one for each model, and
// uses it so, on all peers alike:
//
//	reduce:  by := b.Measure(c, w, squaredNorm)
//	         wait := b.StartNorms(c)
//	         … sum by × gradient, and call wait …
//	         if by, again := b.Judge(); again {
//	                 … sum by × gradient …
//	         }
//	apply:   b.Keep()
//
// by is 1 on a healthy peer. If it is 0 the peer sends zeros, since its gradient may not be finite. The zero Bound
// does nothing, and so does any with -robust off.
type Bound struct {
	g       *Group
	number  int // of its table in boundTables
	verdict bound.Verdict

	// Of the step in progress.
	by    float64
	mine  []float32        // this peer's report, and zeros
	all   []float32        // the sum of those; a peer that is left out of the step has no report
	norms []allreduce.Into // from mine to all; empty if the step is not judged
}

// NewBound returns a Bound for the gradients of one model. What a Bound has learned is part of the checkpoint. A
// program with several models must therefore create their Bounds in the same order at every start.
func NewBound(g *Group) *Bound {
	if g == nil || g.cfg.Robust == "off" {
		return new(Bound)
	}

	b := &Bound{g: g, number: g.bounds.add()}
	b.verdict.OwnersExempt = g.cfg.Robust == "warn"
	return b
}

// Held reports whether this peer is bounded step after step. It must then send nothing before Measure, as it
// otherwise may (see Group.Early).
func (b *Bound) Held() bool {
	if b.g == nil || len(b.table()) == 0 || b.exempt() {
		return false
	}
	return b.table()[b.g.bounds.rank].Held()
}

// exempt reports whether this peer is never scaled.
func (b *Bound) exempt() bool {
	return b.verdict.OwnersExempt && membership.GuestOf(b.g.sharedAs) == ""
}

func (b *Bound) table() bound.Table { return b.g.bounds.tables[b.number] }

// Measure begins an attempt to reduce a step, and returns the factor for this peer's gradient. squaredNorm returns
// that of the gradient, as allreduce.SquaredNorm does; it is called only if there are other peers.
func (b *Bound) Measure(c *allreduce.Comm, w Weights, squaredNorm func() float64) (by float64) {
	if b.by, b.norms = 1, b.norms[:0]; b.g == nil || c.Size() == 1 {
		return 1
	}
	if b.g.sampler.HasSets() && b.g.cfg.Robust == "warn" { // the gradients of different sets are meant to differ
		return 1
	}
	table, rank := b.table(), b.g.bounds.rank
	if n := bound.SlotLen * len(table); n != len(b.mine) {
		b.mine, b.all = make([]float32, n), make([]float32, n)
	}
	slot, by := table[rank].Report(bound.Contribution{
		Norm: math.Sqrt(squaredNorm()), Share: w.Mine * float64(c.Size()) / w.Total,
		Guest: membership.GuestOf(b.g.sharedAs) != "", First: b.g.Steps() == 0, Exempt: b.exempt(),
	})
	clear(b.mine)
	copy(b.mine[bound.SlotLen*rank:], slot[:])
	b.by, b.norms = by, append(b.norms, allreduce.Into{To: allreduce.Of(b.all), From: allreduce.Of(b.mine), By: 1})
	return by
}

// Norms returns what the peers must sum, without a lossy codec, between Measure and Judge: one small vector, or none.
// It can share a collective with the gradients: see Comm.SumEach and allreduce.StartWith.
func (b *Bound) Norms() []allreduce.Into { return b.norms }

// StartNorms starts to sum Norms, and returns a function that waits for the result.
func (b *Bound) StartNorms(c *allreduce.Comm) (wait func(context.Context) error) {
	if len(b.norms) == 0 {
		return func(context.Context) error { return nil }
	}
	return c.With(nil).StartSum(b.norms[0]).Wait
}

// Judge reports, with the same answer on all peers, whether the gradients must be summed again, and with which
// factor for this peer's.
func (b *Bound) Judge() (by float64, again bool) {
	if len(b.norms) == 0 {
		return 1, false
	}
	b.verdict.Judge(b.all)
	return b.verdict.By(b.g.bounds.rank, b.by), b.verdict.Again
}

// Finite reports, after Judge, whether the norms prove that the sum is finite. All peers get the same answer.
func (b *Bound) Finite() bool { return len(b.norms) > 0 && b.verdict.Finite && b.g.Choice().Exact() }

// Bounded reports, after Judge, whether this peer's gradient is scaled down, and whether that of any peer is.
func (b *Bound) Bounded() (mine, anyones bool) {
	all := b.bounded()
	return slices.ContainsFunc(all, func(e bound.Excess) bool { return e.Rank == b.g.bounds.rank }), len(all) > 0
}

func (b *Bound) bounded() []bound.Excess {
	if len(b.norms) == 0 {
		return nil
	}
	return b.verdict.Bounded
}

// Keep commits the step, so that one that is reduced again after a broken ring counts once. Every peer counts and
// reports the large contributions, since the launcher of a guest is not that of the owner.
func (b *Bound) Keep() {
	if len(b.norms) == 0 {
		return
	}
	b.table().Keep(&b.verdict)

	for _, e := range b.verdict.Bounded {
		b.report(event.Bounded, e)
	}
	for _, e := range b.verdict.Outliers {
		b.report(event.Outlier, e)
	}
}

// report counts a large contribution, and warns of a peer's first, tenth, hundredth and so on.
func (b *Bound) report(kind event.Kind, e bound.Excess) {
	id := b.g.bounds.peers[e.Rank]
	steps := b.g.sampler.Steps
	count := b.g.monitor.CountExcess(kind, id, steps)
	if !isPowerOfTen(count) {
		return
	}

	text := fmt.Sprintf("step %d: %s", steps+1, describeExcess(kind, id, e.Times, count))
	b.g.emit(event.Event{Kind: kind, Steps: steps, Peers: []string{id}, For: text})
	b.g.monitor.Warn(text)
}

func describeExcess(kind event.Kind, id string, times float64, steps int) string {
	size := fmt.Sprintf("%.4g times as large as those of the others", times)
	outcome, advice := "scaled down", "Look at its data and its host; -robust off takes it as it is"
	if math.IsInf(times, 0) {
		size, outcome = "not finite", "left out"
	}
	if kind == event.Outlier {
		outcome, advice = "used unchanged", "Unless its data are meant to differ from theirs, look at its data and its host; -robust bound limits it"
	}

	if steps > 1 {
		outcome += fmt.Sprintf(" (%d steps so far)", steps)
	}
	return fmt.Sprintf("the contribution of %s was %s, and was %s. %s", id, size, outcome, advice)
}

// scaled returns x times a factor of a Bound, and does not change x.
func scaled[T float32 | float64](x []T, by float64) []T {
	if by == 1 {
		return x
	}
	to := make([]T, len(x))
	if by > 0 {
		allreduce.Combine([]allreduce.Vector{allreduce.Of(to)}, []allreduce.Vector{allreduce.Of(x)}, by)
	}
	return to
}

// Median reports whether rounds of local steps are to end with the median of the Sites, as those of package local do.
func (b *Bound) Median() bool { return b.g != nil && b.g.cfg.Robust == "median" }

// leastSites is the least number of values whose median is not moved by one of them.
const leastSites = 3

// Sites names the site of each rank, for the median. All peers call it inside the reduce function of Commit, and get
// the same answer. The peers of a guest are one site. Those of the owner are grouped in the first way that makes three
// sites in all: by sites that are far apart, by hosts, or not at all.
func (b *Bound) Sites(ctx context.Context, c *allreduce.Comm) ([]string, error) {
	told, err := c.Gather(ctx, b.g.session.Site())
	if err != nil {
		return nil, err
	}
	view := b.g.sharedIn
	return chooseSites(ids(view), session.Sites(told), b.g.session.Hosts(view)), nil
}

func chooseSites(ids, far, hosts []string) (sites []string) {
	for _, places := range [][]string{far, hosts, ids} {
		sites = sites[:0]
		for rank, place := range places {
			if guest := membership.GuestOf(ids[rank]); guest != "" {
				place = "\x00" + guest // which no host is called
			}
			sites = append(sites, place)
		}
		if len(slices.Compact(slices.Sorted(slices.Values(sites)))) >= leastSites {
			break
		}
	}
	return sites
}

// checkMedian refuses the median with a compression method, whose peers never see each other's contributions.
func (c Config) checkMedian() error {
	if choice, err := compress.NewChoice(c.Codec, nil); c.Robust != "median" || err != nil || !choice.Carries() {
		return nil
	}
	return fmt.Errorf("elastic: -robust median does not work with -codec %s, which holds back a part of each contribution: use -codec raw, half or int8, or -robust bound", c.Codec)
}
