package adapter

import (
	"bytes"
	"context"
	"fmt"
	"slices"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/loop/array"
)

// This file has two checks that an Adapter makes in a step, for common mistakes of training loops:
// gradients that are not finite (nonFinite), and gradients that are changed after they were sent (fingerprint).

// nonFinite records whether the mean gradient of the current step has a NaN or an infinity, which would soon
// spread to all weights of all peers. The program gets that mean unchanged, because it may use loss scaling
// and detect overflows itself. If its update makes weights non-finite, all peers undo the update.
type nonFinite struct {
	is     bool
	why    string // the peer and the parameter in which it originated
	undone int    // updates in a row that were undone
}

// checkMeans checks the means after the all-reduce. They are the same on all peers, so either all peers or
// none enter the collective that finds the origin of a NaN.
func (a *Adapter) checkMeans(c *allreduce.Comm) (err error) {
	a.nonFinite.is = a.Of != nil && !a.reducer.bound.Finite() && !a.reducer.finite()
	if a.nonFinite.is {
		a.nonFinite.why, err = elastic.NotFinite(context.Background(), a.Of, c, a.ownNotFinite())
	}
	return err
}

// checkOwn checks the gradients of a peer that is alone, or takes a local step.
func (a *Adapter) checkOwn() (err error) {
	own := ""
	if a.Of != nil {
		own = a.ownNotFinite()
	}
	if a.nonFinite.is = own != ""; a.nonFinite.is {
		a.nonFinite.why, err = elastic.NotFinite(context.Background(), a.Of, nil, own)
	}
	return err
}

// ownNotFinite names this peer's first non-finite gradient, or returns "" if there is none.
func (a *Adapter) ownNotFinite() string {
	gs := a.gradients
	for i := range gs.each {
		for part := range gs.elements(i) {
			if !a.reducer.isFinite(part) {
				return fmt.Sprintf("the gradient of %q", gs.params[i].Name)
			}
		}
	}
	return ""
}

// finite reports whether all means are finite.
func (r *reducer) finite() bool {
	gs := r.gradients
	for k, b := range gs.buckets {
		if r.host.sound() {
			break
		}
		for i, p := range b.parts {
			mean := gs.means().at(p)
			if r.byRows(k) {
				mean = array.Over(gs.vectors[k].Tables[i].Sum.Values, p.size)
			}
			if !r.isFinite(mean) {
				return false
			}
		}
	}
	return array.Array{F64: r.trailer.values[:len(r.trailer.scalars)]}.Finite()
}

func (r *reducer) isFinite(a array.Array) bool {
	if r.largest == nil || a.Len() == 0 {
		return sumIsFinite(a) || a.Finite()
	}
	at := r.largest(a)
	return a.Part(at, at+1).Finite()
}

// sumIsFinite reports whether the sum of the blocks of a long array is finite; then so are all its elements.
// The kernels that add are several times as fast as a loop that looks at each element.
func sumIsFinite(a array.Array) bool {
	const block, blocks = 2048, 32
	if a.Len() < block*blocks {
		return false
	}
	sum, at := array.New(a.Size(), block), 0
	terms := slices.Repeat([]allreduce.Vector{vectorOf(sum)}, 1+blocks)
	for at+block*blocks <= a.Len() {
		for i := range blocks {
			terms[1+i], at = vectorOf(a.Part(at, at+block)), at+block
		}
		allreduce.Combine(terms[:1], terms, 1)
	}
	return sum.Finite() && a.Part(at, a.Len()).Finite()
}

// An UpdateGuard is a Framework whose program updates the weights only after Pass has returned, so that the Adapter cannot
// undo that.
type UpdateGuard interface {
	// GuardUpdate is called before the update function of Pass, if a mean gradient is not finite. why names its origin.
	GuardUpdate(why string)
}

// guardedUpdate calls update. If non-finite gradients make the weights non-finite, it restores the weights
// and the state of the optimizer.
func (a *Adapter) guardedUpdate(update func() error) error {
	if !a.nonFinite.is {
		a.nonFinite.undone = 0
		return update()
	}
	if f, ok := a.framework.(UpdateGuard); ok {
		f.GuardUpdate(a.nonFinite.why)
		return update()
	}

	var kept bytes.Buffer
	if err := a.saveOptimizer(&kept); err != nil {
		return err
	}
	before, err := a.weights(len(a.Params))
	if err != nil {
		return err
	}
	for i, w := range before {
		before[i] = array.Array{F32: slices.Clone(w.F32), F64: slices.Clone(w.F64)}
	}
	if err := update(); err != nil {
		return fmt.Errorf("%w (%s)", err, a.nonFinite.why)
	}
	after, err := a.weights(len(a.Params))
	if err != nil {
		return err
	}
	if !slices.ContainsFunc(after, func(w array.Array) bool { return !w.Finite() }) {
		a.nonFinite.undone = 0
		return elastic.Spoiled(a.Of, a.nonFinite.why, 0)
	}
	if err := a.loadOptimizer(&kept); err != nil {
		return err
	}
	for i, w := range after {
		w.CopyFrom(before[i])
	}
	a.nonFinite.undone++
	return elastic.Spoiled(a.Of, a.nonFinite.why, a.nonFinite.undone)
}

// A fingerprint detects that the loop has modified a gradient after it was sent, for example by clipping;
// peers would then sum a mix of old and new values. It is a hash of all elements, since a mask may change
// only a few. If a fingerprint differs at the end of the step, all peers reduce once more, and this peer
// sends nothing early from then on.
type fingerprint uint64

func fingerprintOf(a array.Array) fingerprint { return fingerprint(vectorOf(a).Hash()) }

// takeFingerprints records the fingerprints of a bucket's gradients.
func (r *reducer) takeFingerprints(b bucket) {
	if r.changed == nil {
		return
	}
	for _, p := range b.parts {
		g := &r.gradients.each[p.param]
		g.sent = fingerprintOf(r.gradients.sent(g))
	}
}

// sent returns the memory from which a gradient was sent early.
func (gs *gradients) sent(g *gradient) array.Array {
	if g.bound {
		return gs.own().at(g.slot)
	}
	return g.grad
}

// recheck compares the gradients with their fingerprints, and on a mismatch requests a redo.
func (r *reducer) recheck() {
	f, gs := &r.inFlight, r.gradients
	if f.comm == nil || f.redo || r.changed == nil {
		return
	}
	for k, b := range gs.buckets[:f.readyBuckets] {
		if f.held[k] {
			continue
		}
		for _, p := range b.parts {
			g := &gs.each[p.param]
			if fingerprintOf(gs.sent(g)) == g.sent {
				continue
			}
			f.redo = true
			r.changedAfterReady = true
			r.changed(p.param)
			return
		}
	}
}
