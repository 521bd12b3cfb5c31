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
// larger than the others, and may scale it down. Sites groups the peers for -robust median.

// A Bound is for adapters, and for programs that call Group.Commit themselves. It detects a peer whose gradient is
// far larger than the other peers' gradients, and scales it down if Config.Robust allows that. Mean and the
// adapters already use one. Other programs create one for each model, and make these calls on all peers:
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
// does nothing, nor does any Bound with -robust off.
type Bound struct {
	// g is nil if the Bound does nothing.
	g *Group
	// tableIndex identifies this Bound's table in boundTables.
	tableIndex int
	// verdict is the result of the last call of Judge.
	verdict bound.Verdict

	// factor is the result of Measure for the step in progress.
	factor float64
	// localNorms has one slot for each peer. Only this peer's slot is filled, so summing the vectors gathers all
	// reports.
	localNorms []float32
	// allNorms receives that sum. The slot of a peer that is left out of the step stays zero.
	allNorms []float32
	// norms describes the sum from localNorms into allNorms. It is empty if gradients are not compared in this step.
	norms []allreduce.Into
}

// NewBound returns a Bound for the gradients of one model. What a Bound has learned is part of the checkpoint. A
// program with several models must therefore create their Bounds in the same order at every start.
func NewBound(g *Group) *Bound {
	if g == nil || g.cfg.Robust == "off" {
		return new(Bound)
	}

	b := &Bound{g: g, tableIndex: g.bounds.add()}
	b.verdict.OwnersExempt = g.cfg.Robust == "warn"
	return b
}

// Held reports whether this peer's gradient is being scaled down step after step. If so, the peer must call
// Measure before it sends any part of the gradient, and cannot use Group.Early.
func (b *Bound) Held() bool {
	if b.g == nil || len(b.table()) == 0 || b.exempt() {
		return false
	}
	return b.table()[b.g.bounds.rank].Held()
}

// exempt reports whether this peer's gradient is never scaled down. With -robust warn, only guests are scaled.
func (b *Bound) exempt() bool {
	return b.verdict.OwnersExempt && membership.GuestOf(b.g.syncedID) == ""
}

// table returns what this Bound has learned about each peer's gradients in earlier steps, by rank.
func (b *Bound) table() bound.Table { return b.g.bounds.tables[b.tableIndex] }

// Measure begins an attempt to reduce a step, and returns the factor by which this peer must multiply its
// gradient. squaredNorm must return the squared norm of that gradient, as allreduce.SquaredNorm does. It is called
// only if there are other peers to compare with.
func (b *Bound) Measure(c *allreduce.Comm, w Weights, squaredNorm func() float64) (by float64) {
	b.factor = 1
	b.norms = b.norms[:0]
	if b.g == nil || c.Size() == 1 {
		return 1
	}
	if b.g.sampler.HasSets() && b.g.cfg.Robust == "warn" { // the gradients of different sets are meant to differ
		return 1
	}

	// The number of slots changes with the view.
	table := b.table()
	rank := b.g.bounds.rank
	if n := bound.SlotLen * len(table); n != len(b.localNorms) {
		b.localNorms = make([]float32, n)
		b.allNorms = make([]float32, n)
	}

	// The factor follows from this peer's history, since the other peers' norms are not known yet.
	slot, by := table[rank].Report(bound.Contribution{
		Norm:   math.Sqrt(squaredNorm()),
		Share:  w.Mine * float64(c.Size()) / w.Total,
		Guest:  membership.GuestOf(b.g.syncedID) != "",
		First:  b.g.sampler.Steps == 0,
		Exempt: b.exempt(),
	})

	// Prepare the sum that gives every peer all reports.
	clear(b.localNorms)
	copy(b.localNorms[bound.SlotLen*rank:], slot[:])
	b.factor = by
	b.norms = append(b.norms, allreduce.Into{To: allreduce.Of(b.allNorms), From: allreduce.Of(b.localNorms), By: 1})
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

// Judge compares the norms of all peers, once Norms has been summed. again reports whether the gradients must be
// summed a second time, and is the same on all peers. by is the factor for this peer's gradient in that sum.
func (b *Bound) Judge() (by float64, again bool) {
	if len(b.norms) == 0 {
		return 1, false
	}
	b.verdict.Judge(b.allNorms)
	return b.verdict.By(b.g.bounds.rank, b.factor), b.verdict.Again
}

// Finite reports, after Judge, whether the norms prove that the sum is finite. All peers get the same answer.
func (b *Bound) Finite() bool { return len(b.norms) > 0 && b.verdict.Finite && b.g.Choice().Exact() }

// Bounded reports, after Judge, whether this peer's gradient is scaled down, and whether any peer's gradient is.
func (b *Bound) Bounded() (mine, anyones bool) {
	all := b.bounded()
	return slices.ContainsFunc(all, func(e bound.Excess) bool { return e.Rank == b.g.bounds.rank }), len(all) > 0
}

// bounded returns the contributions that are scaled down in this step.
func (b *Bound) bounded() []bound.Excess {
	if len(b.norms) == 0 {
		return nil
	}
	return b.verdict.Bounded
}

// Keep adds the step to the history of the Bound, and reports contributions that were too large. Call it in the
// apply function of Commit, so that a step that is reduced twice counts once. Every peer reports, because guests
// and the owner of the run have separate launchers.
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

// describeExcess returns the warning for the peer id, whose gradient was too large by the factor times. steps is
// the number of steps in which this has happened.
func describeExcess(kind event.Kind, id string, times float64, steps int) string {
	size := fmt.Sprintf("%.4g times as large as those of the others", times)
	outcome, advice := "scaled down", "Check that peer's data and host; -robust off uses such gradients unchanged"
	if math.IsInf(times, 0) {
		size, outcome = "not finite", "left out"
	}
	if kind == event.Outlier {
		outcome, advice = "used unchanged", "Unless that peer's data are meant to differ, check its data and host; -robust bound scales such gradients down"
	}

	if steps > 1 {
		outcome += fmt.Sprintf(" (%d steps so far)", steps)
	}
	return fmt.Sprintf("the contribution of %s was %s, and was %s. %s", id, size, outcome, advice)
}

// scaled returns x multiplied by a factor, without changing x. For the factor 1 it returns x itself. For 0 it
// returns zeros, even if x is not finite.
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

// Median reports whether Config.Robust is "median". A round of local steps must then end with the median of the
// updates of the Sites instead of their mean, as it does in package local.
func (b *Bound) Median() bool { return b.g != nil && b.g.cfg.Robust == "median" }

// leastSites is the smallest number of values whose median a single outlier cannot control.
const leastSites = 3

// Sites returns the name of each rank's site. A site is a group of peers with one vote in the median. All peers
// call Sites inside the reduce function of Commit, and get the same result.
//
// The peers of a guest are one site. The owner's peers are grouped in the first way that gives at least three
// sites in all: by network distance, by host, or each peer alone.
func (b *Bound) Sites(ctx context.Context, c *allreduce.Comm) ([]string, error) {
	gathered, err := c.Gather(ctx, b.g.session.Site())
	if err != nil {
		return nil, err
	}
	view := b.g.syncedView
	return chooseSites(ids(view), session.Sites(gathered), b.g.session.Hosts(view)), nil
}

// chooseSites returns the site of each rank. Its arguments are three ways to group the ranks, and it takes the
// coarsest that gives at least leastSites sites, or else ids. The peers of one guest always form one site.
func chooseSites(ids, distantSites, hosts []string) (sites []string) {
	for _, places := range [][]string{distantSites, hosts, ids} {
		sites = sites[:0]
		for rank, place := range places {
			if guest := membership.GuestOf(ids[rank]); guest != "" {
				place = "\x00" + guest // the prefix avoids a clash with a host name
			}
			sites = append(sites, place)
		}

		distinct := slices.Compact(slices.Sorted(slices.Values(sites)))
		if len(distinct) >= leastSites {
			break
		}
	}
	return sites
}

// boundsOwners reports whether the gradient of any peer may be scaled down, and not only that of a guest.
func (c Config) boundsOwners() bool { return c.Robust == "bound" || c.Robust == "median" }

// checkMedian refuses the median with a compression method, whose peers never see each other's contributions.
func (c Config) checkMedian() error {
	if choice, err := compress.NewChoice(c.Codec, nil); c.Robust != "median" || err != nil || !choice.Carries() {
		return nil
	}
	return fmt.Errorf("elastic: -robust median does not work with -codec %s, which defers a part of each update to later steps: use -codec raw, half or int8, or -robust bound", c.Codec)
}
