package adapter

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/local"
	"github.com/ringrun/ringrun/elastic/loop/array"
	"github.com/ringrun/ringrun/elastic/loop/state"
)

// rounds implements Adapter.Pass for local steps (local SGD). Each peer updates its weights with its own
// gradients, and after a round of such steps all peers average their weight changes: see package local.
// A round is one step of the group. In a whole round (elastic.Weights.Whole), as before a checkpoint or a
// change of peers, all peers also adopt the optimizer state of rank 0.
type rounds struct {
	adapter   *Adapter
	group     roundGroup // nil if the group does not support local steps
	options   []local.Option
	described string // the options as text, for the digest

	outer         *local.Outer // nil until the first local step
	own           int          // local steps of this peer in this round
	optimizer     spool        // the optimizer state of rank 0 after the last whole round, for Save
	nextOptimizer spool        // the same for the round that is being committed; empty unless it is whole
	sums          []float64    // of each metric, over the passes of this peer in this round
	means         []float64    // of each metric, over the passes of all peers

	// isOptimizerOwn is set with a secure sum or a privacy budget. The optimizer's state then stays here, and Save has
	// the initial one.
	isOptimizerOwn bool
}

// roundGroup is the part of elastic.Group that local steps use.
type roundGroup interface {
	Group
	local.Carrier
	Local() int
	SetLocal(every int)
	OwnWeight() float64
	OwnSteps() uint64
	EarlyRound() (*allreduce.Comm, elastic.Weights, bool)
	Carries()
}

// SetLocal sets the number of local steps per round: see package local. The launcher and elastic.Samples
// override the number.
func (a *Adapter) SetLocal(every int, opts ...local.Option) error {
	r := &a.rounds
	if r.group == nil {
		return errors.New(a.Who + ": this group does not support local steps")
	}
	r.group.SetLocal(every)
	if r.options = opts; len(opts) > 0 {
		r.described = local.Describe(opts...)
	}
	return nil
}

// A scheduled framework has a learning rate schedule that depends on its step count.
type scheduled interface{ SetSteps(n int) }

// Own returns how many local steps this peer has made in the current round.
func (a *Adapter) Own() int { return a.rounds.own }

// Outer returns the outer optimizer, or nil if the peers take no local steps. It is for a framework that saves its state
// without Adapter.Save.
func (a *Adapter) Outer() (*local.Outer, error) {
	_, err := a.local()
	return a.rounds.outer, err
}

// local returns the state of local steps, starting them on first use, or nil if peers take none. The
// answer is final from the first Shards on.
func (a *Adapter) local() (*rounds, error) {
	l := &a.rounds
	if l.outer != nil {
		return l, nil
	}
	if l.group == nil || l.group.Local() <= 1 {
		return nil, nil
	}
	return l, l.begin()
}

// begin records the current weights and optimizer state as the starting point that all peers share.
func (l *rounds) begin() error {
	a := l.adapter
	if _, err := a.weights(len(a.Params)); err != nil {
		return err
	}
	tensors, widths := make([]local.Tensor, len(a.Params)), make([]int, len(a.Params))
	for i, p := range a.Params {
		_, widths[i], _ = a.gradients.each[i].touched.step.Shape()
		tensors[i] = local.Tensor{Name: p.Name, Shape: p.tensor(array.Array{}, array.Array{}).Shape, Weights: func() allreduce.Vector {
			w, _ := a.framework.Weights(i) // step has checked for an error
			return vectorOf(w)
		}}
	}
	outer, err := local.NewOuter(l.group, tensors, l.options...)
	if err != nil {
		return err
	}
	outer.SetGroup(a.Of)
	outer.SetBound(a.reducer.bound)
	outer.SetSummer(a.reducer.summer, widths)
	l.sums = make([]float64, len(a.reducer.trailer.metrics))
	l.means = make([]float64, len(l.sums))
	l.outer = outer
	l.group.Carries()
	return l.snapshotOptimizer()
}

// Kept must be called after the optimizer state was changed outside a step, identically on all peers.
func (a *Adapter) Kept() error {
	if a.rounds.isOptimizerOwn {
		return nil
	}
	return a.rounds.snapshotOptimizer()
}

func (l *rounds) snapshotOptimizer() error {
	if l.outer == nil {
		return nil
	}
	l.optimizer.reset()
	return l.adapter.saveOptimizer(&l.optimizer)
}

// keep writes what Framework.Keep wrote after the last whole round.
func (l *rounds) keep(e *state.Encoder) error {
	in := l.optimizer.reader()
	_, err := io.CopyN(io.Discard, in, keptHead)

	buffer := make([]byte, 64<<10)
	for left := l.optimizer.length - keptHead - keptSum; left > 0 && err == nil; left -= int64(len(buffer)) {
		buffer = buffer[:min(left, int64(len(buffer)))]
		_, err = io.ReadFull(in, buffer)
		e.Bytes(buffer...)
	}
	if err != nil {
		return fmt.Errorf("%s: read the saved state of the optimizer: %w", l.adapter.Who, err)
	}
	return nil
}

// global returns the global weights of a parameter.
func (l *rounds) global(i int) array.Array {
	v := l.outer.Anchor(i)
	if v.Type() == allreduce.Float64 {
		return array.Array{F64: allreduce.Elements[float64](v)}
	}
	return array.Array{F32: allreduce.Elements[float32](v)}
}

// load reads the state of the Outer, and calls set to load the weights and the optimizer state.
func (l *rounds) load(r io.Reader, set func() error) error {
	err := l.outer.Load(r, func() error {
		if err := set(); err != nil {
			return err
		}
		return l.snapshotOptimizer()
	})
	if err == nil {
		l.drop()
	}
	return err
}

// drop resets the counts of the round.
func (l *rounds) drop() {
	l.own = 0
	clear(l.sums)
}

// pass ends a pass and, if they are complete, the local step and the round.
func (l *rounds) pass(zeroes bool, update func() error) error {
	a := l.adapter
	weight, last := l.group.OwnWeight(), !l.group.Accumulating()
	alone := weight < 0 // without Shards each pass is a local step, and this function counts them
	if alone {
		weight = 1
	}
	more := weight == 0 && !last // the local step has more passes
	if err := a.closePass(more); err != nil || more {
		return err
	}
	if err := l.step(weight, zeroes, update); err != nil {
		return err
	}
	left := l.group.Local() - l.own
	if alone {
		last = left <= 0
	}
	if last {
		return l.commit()
	}
	l.outer.Advance(left, l.group.EarlyRound)
	return nil
}

// undoNotFinite returns to the global weights, and to the last optimizer state that all peers had, if a weight
// is not finite.
func (l *rounds) undoNotFinite() error {
	a := l.adapter
	weights, err := a.weights(len(a.Params))
	if err != nil {
		return err
	}
	i := slices.IndexFunc(weights, func(w array.Array) bool { return !w.Finite() })
	if i < 0 {
		a.nonFinite.undone = 0
		return nil
	}
	why, err := elastic.NotFinite(context.Background(), a.Of, nil, fmt.Sprintf("parameter %q", a.Params[i].Name))
	if err != nil {
		return err
	}
	l.outer.Reset()
	if err := a.loadOptimizer(l.optimizer.reader()); err != nil {
		return err
	}
	a.nonFinite.undone++
	return elastic.Spoiled(a.Of, why, a.nonFinite.undone)
}

// count adds a local step, and the metrics of its passes, to the round.
func (l *rounds) count() {
	l.own++
	for i, m := range l.adapter.reducer.trailer.metrics {
		l.sums[i] += m.sum
	}
}

// step makes a local step, if this peer has had samples.
func (l *rounds) step(weight float64, zeroes bool, update func() error) (err error) {
	a, used := l.adapter, false
	gs, r := a.gradients, a.reducer
	if weight > 0 {
		if s, ok := a.framework.(scheduled); ok && l.own == 0 { // another peer may have taken more steps, or this one none
			s.SetSteps(int(l.group.OwnSteps()))
		}
		l.count()
		if err := a.checkOwn(); err != nil {
			return err
		}
		gs.deliverOwn(weight)
		r.trailer.deliverOwn(gs, weight)
		err = a.guardedUpdate(update)
		used = err == nil
	}
	r.finish(used && zeroes)
	r.endPass()
	for i := range a.Params {
		if err == nil {
			_, err = a.framework.Weights(i)
		}
	}
	return err
}

// commit ends the round.
func (l *rounds) commit() error {
	a, peers, passes := l.adapter, 0, 0.0
	ctx := context.Background()
	counted, err := l.group.Commit(ctx, func(c *allreduce.Comm, w elastic.Weights) error {
		peers, passes = c.Size(), w.Total
		return l.reduce(ctx, c, w)
	}, l.apply)
	switch {
	case err != nil:
		return err
	case !counted:
		l.outer.Reset()
		if a.rider != nil {
			a.rider.Restore()
		}
	default:
		s := &a.reducer.stats
		all, exposed := l.outer.Took()
		s.Comm += all
		s.Exposed += exposed
		s.add(Stats{}, peers, a.gradients.bytes)
		a.passes += passes
	}
	l.drop()
	return nil
}

// reduce ends the round on all peers, and in a whole round shares the state of the optimizer.
func (l *rounds) reduce(ctx context.Context, c *allreduce.Comm, w elastic.Weights) error {
	a := l.adapter
	var err error
	if clipper := elastic.ClipperOf(a.Of); clipper != nil {
		err = l.reducePrivate(ctx, clipper.NoisyComm(), w)
	} else {
		err = l.reduceAll(ctx, c, w)
	}
	if err != nil {
		return err
	}

	l.nextOptimizer.reset()
	l.isOptimizerOwn = c.Delegates()
	if !w.Whole || l.isOptimizerOwn {
		return nil
	}
	return l.shareOptimizer(ctx, c)
}

// reduceAll averages the round's weight changes, metrics and Rider over all peers.
func (l *rounds) reduceAll(ctx context.Context, c *allreduce.Comm, w elastic.Weights) error {
	a := l.adapter
	if err := l.outer.Reduce(ctx, c, w); err != nil {
		return err
	}
	clear(l.means)
	if w.Mine > 0 {
		for i, sum := range l.sums {
			l.means[i] = sum / w.Total
		}
	}
	if len(l.means) > 0 {
		if err := c.With(nil).AllReduce(ctx, allreduce.Of(l.means), allreduce.Sum); err != nil {
			return err
		}
	}
	w, err := a.reducer.withoutBounded(ctx, c, w, func(i int) float64 { return l.sums[i] }, l.means)
	if err != nil || a.rider == nil {
		return err
	}
	return a.rider.Reduce(ctx, c, w)
}

// shareOptimizer broadcasts the optimizer state of rank 0, so that all peers can save the same
// bytes. That of any other peer does as well, and takes its place if rank 0 is bounded.
func (l *rounds) shareOptimizer(ctx context.Context, c *allreduce.Comm) error {
	root, err := l.adapter.reducer.firstUnbounded(ctx, c)
	if err != nil {
		return err
	}
	if c.Rank() == root {
		if err := l.adapter.saveOptimizer(&l.nextOptimizer); err != nil {
			return err
		}
	}
	return l.nextOptimizer.broadcast(ctx, c, root)
}

// apply updates the weights with the result of the round.
func (l *rounds) apply() error {
	a := l.adapter
	isShared := elastic.ClipperOf(a.Of) == nil
	for i, m := range a.reducer.trailer.metrics {
		m.last = l.means[i]
		if m.Name == "loss" && isShared {
			l.outer.SetLoss(m.last)
		}
	}
	l.outer.Apply()
	if a.rider != nil && isShared {
		a.rider.Commit()
	}
	if l.nextOptimizer.length == 0 {
		return nil
	}
	l.optimizer.replace(&l.nextOptimizer)
	return a.loadOptimizer(l.optimizer.reader())
}
