// Package adapter connects a model to a group of peers, whatever framework computes it. It is the
// part that package loop and gorgonia_bridge share, like PyTorch's DistributedDataParallel: it
// collects gradients in buckets, all-reduces them during the backward pass, and lets the program
// apply the means. To connect another framework, implement Framework, and call Ready and Pass.
//
// A pass is one forward and backward pass. A step has one or more passes on each peer, and one
// update. A bucket is a run of gradients that are all-reduced as one vector.
//
// # Inside
//
//	adapter.go   Pass, which ends a pass; after the last of a step it calls elastic.Group.Commit
//	gradient.go  the buffers in which the gradients of a step accumulate
//	bucket.go    which gradients are all-reduced together
//	reduce.go    the all-reduces
//	rows.go      gradients in which most rows are zero
//	host.go      one model for the peers of a host; hostsum.go is their sum, blocks.go their update
//	trailer.go   the last all-reduce of a step: scalars, averages, the learning rate
//	checks.go    detection of common mistakes in training loops
//	bound.go     what a peer sends if its gradients are far larger than the others'
//	rounds.go    local steps, in which peers average weights instead of gradients
//	private.go   differential privacy: each sample is clipped, and the sum gets noise
//	nets.go      several models that are updated alternately, as in a GAN
//	param.go     the description of the model that peers compare before they train
//	stats.go     how much communication the passes have hidden
//	save.go      the saved state, for joining peers and checkpoints
package adapter

import (
	"context"
	"errors"
	"runtime"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/internal/host"
	"github.com/ringrun/ringrun/elastic/loop/array"
	"github.com/ringrun/ringrun/elastic/loop/state"
)

// An Adapter connects the parameters of a model with a group. The training loop calls Ready for
// each gradient that the backward pass has completed, and Pass after each pass. Its methods are for
// the goroutine of that loop; Ready may also be called by a goroutine that the loop waits for.
type Adapter struct {
	Config
	group     Group
	framework Framework
	gradients *gradients
	reducer   *reducer
	rounds    rounds
	meanProbe meanProbe
	rider     Rider // or nil
	passes    float64
	nonFinite nonFinite
}

// A Config describes a model and the user's options.
type Config struct {
	Who    string  // the prefix of errors: the package that the program calls
	Bad    error   // wrapped by errors about a state that does not fit
	Params []Param // trained
	Frozen []Param // not trained, but the same on all peers
	Means  []*Mean
	Buckets

	// Changed returns the text of the warning that a parameter's gradient was modified after it was sent.
	// It is nil if the program cannot modify gradients before Pass.
	Changed func(param string) string
	// Largest returns the index of the element with the largest magnitude. It makes the checks of
	// gradients cheaper, and may be nil.
	Largest func(array.Array) int
	// Cut is the result of elastic.CutPasses, and Flat the text of the warning that gradients do not
	// grow with the number of samples in a pass. If Cut is nil, that check is skipped.
	Cut  func() bool
	Flat string
	// Of is the group that bounds gradients, to which non-finite ones are reported, and which chooses the
	// peer whose hyperparameters a Tuned framework gets. If it is nil, none of that is done.
	Of *elastic.Group
	// Apart is set if the framework computes passes on a thread other than its caller's.
	Apart bool
	// Distinct is set if each parameter keeps the memory of its gradient, and shares it with no other.
	Distinct bool
	// WithholdsMoments is set if Framework.Keep leaves out what an optimizer has learned from the samples of this peer
	// alone. Otherwise the peers of a secure sum do not share the optimizer's state after local steps.
	WithholdsMoments bool
	// RiderIsConstant is set if the framework ensures that no private pass changes the Rider.
	RiderIsConstant bool
}

// A Framework holds the parameters of a model and computes their gradients. It may keep a gradient in
// its own memory, or "at home": in the buffers that Adapter.Homes returns, which saves two copies.
type Framework interface {
	// Weights returns the memory of parameter i.
	Weights(i int) (array.Array, error)

	// Gradient returns the memory in which the last pass has left the gradient of parameter i.
	// home reports whether that memory is Adapter.Home(i).
	Gradient(i int) (a array.Array, home bool, err error)

	// Show makes Adapter.Homes(i)[side] the gradient of parameter i. It is called only for gradients
	// that are at home.
	Show(i, side int)

	// Keep encodes the state of the optimizer, such as moments. Take decodes it, and returns a function
	// that installs it in the optimizer.
	Keep(*state.Encoder) error
	Take(*state.Decoder) (take func() error)
}

// A Group is the part of elastic.Group that an Adapter uses. For local steps it must also be a
// roundGroup, and for compression a compressor.
type Group interface {
	allocator
	Warn(string)
	Accumulating() bool
	Early() (*allreduce.Comm, elastic.Weights, bool)
	Commit(ctx context.Context, reduce func(*allreduce.Comm, elastic.Weights) error, apply func() error) (bool, error)
}

// A Rider is an extra vector that is all-reduced in every step along with the gradients, such as the
// running statistics of batch norm.
type Rider interface {
	Reduce(ctx context.Context, c *allreduce.Comm, w elastic.Weights) error
	Commit()  // adopts the result of Reduce
	Restore() // rolls back to the last Commit
}

// New returns an Adapter for a model. It assumes that gradients become ready in the reverse order of
// the parameters; see Arrange.
func New(g Group, f Framework, c Config) *Adapter {
	gs := &gradients{params: c.Params, each: make([]gradient, len(c.Params)), memory: g, framework: f, warn: g.Warn, distinct: c.Distinct}
	for i, p := range c.Params {
		gs.each[i].touched = newTouched(p)
	}
	r := &reducer{
		gradients: gs, trailer: newTrailer(c.Params, c.Means), planner: planner{Buckets: c.Buckets}, bound: elastic.NewBound(c.Of),
		summer: elastic.NewSummer(c.Of), steps: func() uint64 { return 0 },
		changed: c.Changed, largest: c.Largest, near: c.Apart && runtime.GOMAXPROCS(0) == 1,
	}
	a := &Adapter{Config: c, group: g, framework: f, gradients: gs, reducer: r}
	a.rounds.adapter = a
	r.host = Host{adapter: a, peer: new(host.Peer)}
	if c.Of != nil {
		r.steps = c.Of.Steps
		r.trailer.tuning.eldest = func() bool { return elastic.Eldest(c.Of) }
	}
	if a.rounds.group, _ = g.(roundGroup); a.rounds.group != nil {
		a.rounds.group.Local() // tells the group that this program can take local steps
	}
	r.early = a.early
	a.Arrange(reverseOrder(c.Params))
	return a
}

// Join moves an Adapter to another group, before its first pass.
func (a *Adapter) Join(g Group) {
	a.group, a.gradients.memory, a.gradients.warn = g, g, g.Warn
	a.rounds.group, _ = g.(roundGroup)
}

// Ride sets the Rider.
func (a *Adapter) Ride(r Rider) { a.rider = r }

// Ready marks the gradient of parameter i as complete for this pass; the program must not touch
// it before the step. When all gradients of a bucket are ready in the last pass of a step, its
// all-reduce starts.
func (a *Adapter) Ready(i int) { a.reducer.ready(&a.gradients.each[i]) }

// Times returns how often Ready was called for parameter i in this pass.
func (a *Adapter) Times(i int) int { return a.gradients.each[i].ready }

// Fresh reports whether gradient i is still zero in this step.
func (a *Adapter) Fresh(i int) bool {
	return a.gradients.each[i].ready == 0 && a.gradients.passes == 0
}

// Arrange sets the order in which the gradients of tensors become ready, which must be the same on all
// peers. It does nothing once their buffers are allocated.
func (a *Adapter) Arrange(order []int) { a.reducer.arrange(order) }

// Order returns the parameters in the order in which their gradients are laid out and sent.
func (a *Adapter) Order() []int {
	var order []int
	for _, p := range a.gradients.slots {
		order = append(order, p.param)
	}
	return order
}

// Homes returns two buffers for the gradient of parameter i, from which it is all-reduced without a
// copy. From now on the framework must add the gradient to the buffer with index Side.
func (a *Adapter) Homes(i int) [2]array.Array {
	gs := a.gradients
	gs.allocate()
	g := &gs.each[i]
	g.bound = true
	return [2]array.Array{gs.arenas[0].at(g.slot), gs.arenas[1].at(g.slot)}
}

// Home returns the buffer to which the current pass adds the gradient of parameter i.
func (a *Adapter) Home(i int) array.Array { return a.gradients.own().at(a.gradients.each[i].slot) }

// Side returns the index of Home in Homes. It may change with every step.
func (a *Adapter) Side() int { return a.gradients.local }

// Leave undoes Homes for all gradients. If free is true, it also returns their memory to the group.
func (a *Adapter) Leave(free bool) {
	a.gradients.unbind()
	if free {
		a.gradients.release()
	}
}

// Passes returns how many full passes, over all peers, went into the steps that this peer has
// committed.
func (a *Adapter) Passes() float64 { return a.passes }

// Stats returns the communication statistics so far.
func (a *Adapter) Stats() Stats {
	s := a.reducer.stats
	s.Buckets = len(a.gradients.buckets)
	return s
}

// NearPass runs f on the processor that has computed the last pass, where that is faster.
func (a *Adapter) NearPass(f func() error) error { return a.reducer.nearPass(f) }

// Pass ends a pass. After the last one of a step it averages the gradients over all peers and calls
// update, which changes the weights. zeroes is true if update zeroes the gradients that are at home.
func (a *Adapter) Pass(zeroes bool, update func() error) error {
	switch l, err := a.local(); {
	case err != nil:
		return err
	case l != nil:
		return l.pass(zeroes, update)
	}
	more := a.group.Accumulating()
	if err := a.closePass(more); err != nil || more {
		return err
	}
	if c := elastic.ClipperOf(a.Of); c != nil {
		return a.privateStep(c, zeroes, update)
	}
	return a.step(zeroes, update)
}

// Sum runs a pass whose gradients are added to those of the following passes; nothing is sent.
// Under elastic.Group.Shards it is not needed.
func (a *Adapter) Sum(run func() error) error {
	if elastic.ClipperOf(a.Of) != nil { // the sample would count twice
		return errors.New(a.Who + ": private training has one pass for each sample: add its losses up in one graph")
	}
	a.reducer.noSync = true
	err := run()
	a.reducer.noSync = false
	if err == nil {
		err = a.closePass(true)
	}
	return err
}

// closePass collects the gradients and averages of a pass, and prepares for the next pass if the
// step has more.
func (a *Adapter) closePass(more bool) error {
	if c := elastic.ClipperOf(a.Of); c != nil {
		return a.clipPass(c, more)
	}
	if err := a.gradients.collect(more); err != nil {
		return err
	}
	if err := a.reducer.trailer.add(); err != nil {
		return err
	}
	if a.Cut != nil && a.meanProbe.detect(a.gradients, a.Cut) {
		a.group.Warn(a.Flat)
	}
	if more {
		a.gradients.zeroForNextPass()
		a.reducer.endPass()
	}
	return nil
}

// step commits a step: it reduces the gradients, and lets update apply the means.
func (a *Adapter) step(zeroes bool, update func() error) error {
	r, used := a.reducer, false
	defer func() {
		r.finish(used && zeroes)
		r.endPass()
	}()
	r.countGradients()
	r.recheck()
	peers, passes := 0, 0.0
	reduce := func(c *allreduce.Comm, w elastic.Weights) error {
		peers, passes = c.Size(), w.Total
		err := r.host.reduce(context.Background(), c, w)
		if err == nil && c.Size() > 1 {
			err = a.checkMeans(c)
		}
		if err == nil {
			w, err = r.withoutBounded(context.Background(), c, w, r.trailer.sum, r.trailer.means())
		}
		if err != nil || a.rider == nil {
			return err
		}
		return a.rider.Reduce(context.Background(), c, w)
	}
	counted, err := a.group.Commit(context.Background(), reduce, func() error {
		if peers == 1 {
			if err := a.checkOwn(); err != nil {
				return err
			}
		}
		r.bound.Keep()
		r.deliver()
		err := a.guardedUpdate(func() error { return r.host.update(update) })
		if peers > 1 && !r.host.HasMeans() {
			a.gradients.swap()
		}
		used = err == nil
		if used && a.rider != nil {
			a.rider.Commit()
		}
		return err
	})
	if a.rider != nil && !counted {
		a.rider.Restore()
	}
	if err == nil && counted {
		a.passes += passes
		r.stats.add(r.counted, peers, a.gradients.bytes)
	}
	if next := r.planner.next; next != (plan{}) {
		r.cut(next)
		r.planner.next = plan{}
	}
	return err
}

// Between reports whether the Adapter is between steps: no pass of the next step has ended yet.
func (a *Adapter) Between() bool { return a.gradients.passes == 0 }

// Forget discards the gradients accumulated since the last step.
func (a *Adapter) Forget() {
	a.reducer.drop()
	a.reducer.endPass()
}

// Wait waits for all all-reduces that have started.
func (a *Adapter) Wait() error { return a.reducer.inFlight.wait(context.Background()) }

// Abandon waits for the all-reduces that were started on a ring that has broken, and discards them.
func (a *Adapter) Abandon() {
	_ = a.Wait()
	a.reducer.inFlight.end()
}

// Reduced returns the hashes of the last step's all-reduce results, for elastic.Check.
func (a *Adapter) Reduced() []elastic.Sum {
	if l := &a.rounds; l.outer != nil {
		return l.outer.Reduced()
	}
	return a.reducer.reduced()
}

// early is Group.Early, except with local steps: then gradients are not sent.
func (a *Adapter) early() (*allreduce.Comm, elastic.Weights, bool) {
	if g := a.rounds.group; g != nil && g.Local() > 1 {
		return nil, elastic.Weights{}, false
	}
	return a.group.Early()
}

// Join wraps elastic.Run for a program that runs its loop in the calling function, not in a callback.
// The program calls leave once, after its loop, with the loop's error; leave returns the error of the
// run. inside is the context for the loop.
func Join(ctx context.Context, cfg elastic.Config) (inside context.Context, g *elastic.Group, leave func(error) error, err error) {
	joined := make(chan struct{})
	loop := make(chan error, 1)  // the error of the loop
	ended := make(chan error, 1) // the error of Run
	go func() {
		ended <- elastic.Run(ctx, cfg, func(ctx context.Context, group *elastic.Group) error {
			inside, g = ctx, group
			close(joined)
			return <-loop
		})
	}()
	select {
	case err := <-ended:
		return nil, nil, nil, err
	case <-joined:
	}
	return inside, g, func(err error) error {
		loop <- err
		return <-ended
	}, nil
}
