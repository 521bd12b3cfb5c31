package adapter

import (
	"cmp"
	"context"
	"runtime"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/allreduce/compress"
	"github.com/ringrun/ringrun/allreduce/sparse"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/loop/array"
)

// A reducer averages the gradients of a step over all peers, one bucket (a run of adjacent gradients)
// per all-reduce. Adapter.Ready calls ready, which starts a bucket as soon as the backward pass has
// completed it. Group.Commit calls reduce, which starts the remaining buckets and the trailer (a small
// vector of scalars and metrics) and waits for all; then deliver hands the means to the program.
type reducer struct {
	gradients *gradients
	trailer   trailer
	planner   planner
	host      Host
	bound     *elastic.Bound
	summer    *sparse.Summer
	steps     func() uint64                                   // Group.Steps
	early     func() (*allreduce.Comm, elastic.Weights, bool) // Group.Early
	changed   func(param string) string                       // see Config
	largest   func(array.Array) int                           // likewise

	inFlight inFlight
	missing  []int            // for each bucket, how many gradients are not ready yet
	inputs   []allreduce.Into // see reduceAtOnce
	sums     []elastic.Sum    // see reduced

	asked     bool // early has been called in this pass
	noSync    bool // in Adapter.Sum, which sends nothing
	twice     bool // a gradient was ready twice in this step, or changed afterwards
	noOverlap bool // twice was set in an earlier step, so buckets are no longer started early
	near      bool // see nearPass

	stats   Stats
	counted Stats // of this step
}

// inFlight holds the all-reduces of one step on one communicator.
type inFlight struct {
	comm    *allreduce.Comm // nil: none
	weights elastic.Weights
	works   []*allreduce.Work // of the first buckets that are not held, in order; then the trailer and the others
	began   []time.Time       // of each work
	next    int               // number of buckets that were started, or passed over because they are held
	marked  int               // number of buckets that are ready and have fingerprints
	redo    bool              // gradients have changed since they were sent
	atOnce  bool              // nothing starts before the end of the pass: see reduceAtOnce

	// See rows.go.
	counts    bool      // buckets may travel as rows
	held      []bool    // by bucket: it waits for the count of its rows
	rowsEnded time.Time // when the sum by rows did, if there was one
}

// mayStart reports whether buckets may be started.
func (f *inFlight) mayStart() bool { return f.comm != nil && !f.redo && !f.atOnce && f.comm.Size() > 1 }

// started reports whether bucket k was started before the end of the pass.
func (f *inFlight) started(k int) bool { return k < f.next && !f.held[k] }

// start starts an all-reduce that sets x to the sum of from over all peers, times by.
func (f *inFlight) start(x, from allreduce.Vector, by float64) {
	f.began = append(f.began, time.Now())
	f.works = append(f.works, f.comm.StartInto(x, from, allreduce.Sum, by))
}

// wait waits for all works, even after an error: until then the communicator uses their memory.
func (f *inFlight) wait(ctx context.Context) error {
	var first error
	for _, w := range f.works {
		if err := w.Wait(ctx); err != nil && first == nil {
			first = err
		}
	}
	return first
}

// done reports whether all works have ended.
func (f *inFlight) done() bool {
	for _, w := range f.works {
		select {
		case <-w.Done():
		default:
			return false
		}
	}
	return true
}

// end resets f for the next step.
func (f *inFlight) end() { f.comm, f.redo = nil, false }

// arrange lays the gradients out in the order in which they become ready, unless their memory is
// allocated already.
func (r *reducer) arrange(order []int) {
	if gs := r.gradients; gs.arenas[0] == nil {
		gs.slots, gs.bytes = layOut(gs.params, order)
		r.cut(r.planner.plan())
	}
}

// cut makes the buckets of a plan.
func (r *reducer) cut(p plan) {
	r.planner.now = p
	r.gradients.cut(p)
	r.endPass()
}

// endPass resets the ready counts for the next pass.
func (r *reducer) endPass() {
	r.gradients.endPass()
	r.asked = false
	r.missing = r.missing[:0]
	for _, b := range r.gradients.buckets {
		r.missing = append(r.missing, len(b.parts))
	}
}

// ready marks a gradient as complete, and starts the buckets that waited for it. If it was already
// ready in this pass, as when a Gorgonia machine has run twice, the buckets that were sent are stale.
// The trailer's redo flag then makes all peers reduce them again.
func (r *reducer) ready(g *gradient) {
	if r.inFlight.comm == nil && !r.asked && !r.noSync && !r.noOverlap && !r.bound.Held() && r.inFlight.done() {
		r.asked = true
		if c, w, ok := r.early(); ok {
			r.begin(c, w)
		}
	}
	if g.ready++; g.ready > 1 {
		r.twice = true
		r.inFlight.redo = r.inFlight.redo || r.inFlight.comm != nil && r.inFlight.started(g.bucket)
		return
	}
	if !g.bound {
		a, _, err := r.gradients.framework.Gradient(g.slot.param)
		if err != nil {
			return // collect reports it
		}
		g.grad, g.early = a, true
	}
	r.missing[g.bucket]--
	for f := &r.inFlight; (f.mayStart() || r.watches()) && f.marked < len(r.missing) && r.missing[f.marked] == 0; f.marked++ {
		if !f.atOnce {
			r.launchUpTo(f.marked + 1)
		}
		if !f.held[f.marked] {
			r.takeFingerprints(r.gradients.buckets[f.marked])
		}
	}
}

// begin prepares to send on c. All-reduces on an earlier communicator have ended or soon will, and
// are discarded.
func (r *reducer) begin(c *allreduce.Comm, w elastic.Weights) {
	_ = r.inFlight.wait(context.Background()) // their errors do not matter
	r.inFlight = inFlight{comm: c, weights: w, works: r.inFlight.works[:0], began: r.inFlight.began[:0], held: r.inFlight.held[:0]}
	r.inFlight.atOnce = c.AtOnce() || r.method() != nil || r.host.Sums(c)
	if p := &r.planner; c != p.measured && p.now != p.plan() {
		r.cut(p.plan())
	}
	r.hold()
}

// launchUpTo starts the first n buckets, unless they have started or are held.
func (r *reducer) launchUpTo(n int) {
	for f := &r.inFlight; f.next < n; f.next++ {
		if !f.held[f.next] {
			r.launch(f.next)
		}
	}
}

// launch starts bucket k. If all of it is in the local arena, it is reduced from there:
// nothing is copied.
func (r *reducer) launch(k int) {
	gs, w := r.gradients, r.inFlight.weights
	gs.allocate()
	bucket := gs.buckets[k]
	to := gs.means().bucket(bucket)
	from := to
	switch {
	case w.Mine == 0:
		to.Zero()
	case gs.scaled.is:
		from = gs.scaled.arena.bucket(bucket)
	case gs.placed(bucket):
		from = gs.own().bucket(bucket)
	default:
		for _, p := range bucket.parts {
			gs.copySum(gs.means().at(p), &gs.each[p.param])
		}
	}
	r.inFlight.start(vectorOf(to), vectorOf(from), 1/w.Total)
}

// reduce writes the means over all peers to the means arena and the trailer. It does not change
// this peer's gradients: if the ring breaks, it is called again with the next communicator.
func (r *reducer) reduce(ctx context.Context, c *allreduce.Comm, w elastic.Weights) error {
	from := time.Now()
	if r.inFlight.comm != c {
		r.begin(c, w)
	}
	gs := r.gradients
	r.look()
	gs.scale(r.bound.Measure(c, w, gs.squaredNorm))
	if c.Size() == 1 && r.method() == nil {
		return nil // see deliver
	}
	gs.allocate()
	gs.useBothArenas()
	if err := r.sum(ctx, from); err != nil {
		return err
	}
	if by, again := r.bound.Judge(); again {
		gs.scale(by)
		r.begin(c, w)
		if err := r.sum(ctx, time.Now()); err != nil {
			return err
		}
	}
	if err := r.checkCodec(ctx); err != nil || r.inFlight.atOnce {
		return err
	}
	return r.planner.measure(ctx, c, gs.bytes)
}

// sum sums what has not been sent yet, and waits for all of it. from is the end of the pass.
func (r *reducer) sum(ctx context.Context, from time.Time) error {
	if m := r.method(); m != nil {
		return r.compress(ctx, m)
	}
	if r.inFlight.atOnce {
		return r.reduceAtOnce(ctx)
	}
	if !r.inFlight.redo {
		r.launchUpTo(len(r.gradients.buckets))
	}
	return r.complete(ctx, from)
}

// complete starts the trailer, sums the held buckets, and waits for all. If any peer has set the redo flag, all
// peers reduce the other buckets once more. That peer may not have started every bucket; it first starts the
// missing ones with arbitrary content, because the other peers wait for them.
func (r *reducer) complete(ctx context.Context, from time.Time) error {
	f, gs := &r.inFlight, r.gradients
	for k := f.next; k < len(gs.buckets); k++ {
		if v := vectorOf(gs.means().bucket(gs.buckets[k])); !f.held[k] {
			f.start(v, v, 1/f.weights.Total)
		}
	}
	r.trailer.pack(gs, f.weights, f.redo)
	began := time.Now()
	for _, w := range allreduce.StartWith(f.comm.With(nil), r.trailer.into(), r.bound.Norms()) { // without a codec, which would round it
		f.began, f.works = append(f.began, began), append(f.works, w)
	}
	err := r.sumRows(ctx)
	for k := range gs.buckets {
		if err == nil && f.held[k] && !r.byRows(k) {
			r.launch(k)
		}
	}
	if err = cmp.Or(err, f.wait(ctx)); err == nil {
		r.stats.addTimes(f, from)
	}
	if err != nil || !r.trailer.redo() {
		return err
	}
	r.stats.Redone++
	r.begin(f.comm, f.weights)
	r.launchUpTo(len(gs.buckets))
	return f.wait(ctx)
}

// reduceAtOnce reduces all buckets and the trailer in one collective. It is for peers that share memory
// and have few processors, where starting early would only slow down the pass.
func (r *reducer) reduceAtOnce(ctx context.Context) error {
	from, gs, w := time.Now(), r.gradients, r.inFlight.weights
	if err := r.sumRows(ctx); err != nil {
		return err
	}
	r.inputs = r.inputs[:0]
	for k, bucket := range gs.buckets {
		if r.byRows(k) {
			continue
		}
		r.inputs = append(r.inputs, allreduce.Into{To: vectorOf(gs.means().bucket(bucket)), From: vectorOf(gs.term(bucket, w)), By: 1 / w.Total})
	}
	r.trailer.pack(gs, w, false)
	comm, coded := r.inFlight.comm, len(r.inputs)
	if comm.Delegates() {
		defer func() { r.stats.addExposed(time.Since(from)) }()
		return r.trailer.sumApart(ctx, comm, r.inputs)
	}
	if r.inputs = append(append(r.inputs, r.trailer.into()), r.bound.Norms()...); !r.lossy() {
		coded = len(r.inputs)
	}
	err := r.nearPass(func() error {
		err := comm.SumEach(ctx, r.inputs[:coded])
		if err == nil && coded < len(r.inputs) {
			err = comm.With(nil).SumEach(ctx, r.inputs[coded:])
		}
		return err
	})
	if err == nil {
		r.stats.addExposed(time.Since(from))
	}
	return err
}

// nearPass runs f on the processor that has run the last pass. Gorgonia's RunAll locks its caller's
// thread and runs the pass on another, which the system puts on an idle processor. Weights and
// gradients are then in that processor's caches, and writing to them from another is slow. So f is
// started in the same way. f must not be user code, which may depend on its own thread.
func (r *reducer) nearPass(f func() error) (err error) {
	if !r.near || r.inFlight.comm == nil || 2*r.inFlight.comm.Size() > runtime.NumCPU() { // peers may use all processors
		return f()
	}
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	done := make(chan struct{})
	go func() {
		defer close(done)
		err = f()
	}()
	<-done
	return err
}

// deliver hands the means to the program.
func (r *reducer) deliver() {
	alone, w := r.inFlight.comm.Size() == 1, r.inFlight.weights
	reduced := !alone || r.method() != nil
	gs := r.gradients
	if !reduced {
		r.trailer.pack(gs, w, false)
		gs.deliverOwn(w.Total)
	}
	for k, b := range gs.buckets {
		if r.byRows(k) {
			gs.deliverRows(b, gs.vectors[k])
		} else if reduced {
			gs.deliver(b)
		}
	}
	if alone && reduced { // with several peers Adapter.step does it
		gs.swap()
	}
	r.trailer.deliver(gs)
	r.summer.Keep()
}

// reduced returns the hashes of the means, for the group to compare. A peer that is
// alone reduces nothing.
func (r *reducer) reduced() []elastic.Sum {
	if r.inFlight.comm == nil || r.inFlight.comm.Size() == 1 {
		return nil
	}
	r.sums = r.sums[:0]
	for k, b := range r.gradients.buckets {
		if !r.host.HasMeans() { // else all peers have the same memory
			r.sums = append(r.sums, elastic.Sum{Part: b.name, Hash: r.hash(k)})
		}
	}
	r.sums = append(r.sums, elastic.Sum{Part: "averages and scalars", Hash: allreduce.Of(r.trailer.values).Hash()})
	return r.sums
}

// finish ends a step. zeroed is true if the optimizer has zeroed the gradients at home.
func (r *reducer) finish(zeroed bool) {
	r.gradients.finish(zeroed)
	r.trailer.clear()
	r.noOverlap, r.twice = r.noOverlap || r.twice, false // a loop that modifies gradients once does so in every step
	r.inFlight.end()
}

// drop discards the gradients accumulated since the last step. Buckets that were started cannot be
// cancelled, because the other peers wait for them, so they are marked to be reduced again.
func (r *reducer) drop() {
	r.gradients.drop()
	r.trailer.clear()
	r.twice = false
	r.inFlight.redo = len(r.inFlight.works) > 0
}

// A compressor is a group that can compress gradients.
type compressor interface {
	Method() compress.Method // or nil
	Choice() *compress.Choice
	Steps() uint64
}

// method returns the group's compression method, or nil.
func (r *reducer) method() compress.Method {
	if g, ok := r.gradients.memory.(compressor); ok {
		return g.Method()
	}
	return nil
}

// compress sums the gradients by a compression method, after the pass: methods read whole tensors,
// several times. float64 gradients and the trailer are sent uncompressed. A peer that is alone
// uses the method, too, because it may have a residual from earlier steps.
func (r *reducer) compress(ctx context.Context, m compress.Method) error {
	from, gs, c, w := time.Now(), r.gradients, r.inFlight.comm, r.inFlight.weights
	r.inputs = r.inputs[:0]
	tensors := r.tensors(func(to, own array.Array) {
		r.inputs = append(r.inputs, allreduce.Into{To: vectorOf(to), From: vectorOf(own), By: 1 / w.Total})
	})
	r.trailer.pack(gs, w, false)
	r.inputs = append(r.inputs, r.trailer.into())
	norms := r.bound.StartNorms(c)
	err := cmp.Or(c.SumEach(ctx, r.inputs), norms(ctx))
	if err == nil && len(tensors) > 0 {
		err = m.Sum(ctx, c, stepOf(r.gradients.memory.(compressor).Steps(), w), tensors)
	}
	if err == nil && c.Size() > 1 {
		r.stats.addExposed(time.Since(from))
	}
	return err
}

// tensors returns this peer's float32 gradients, with the buffers for their means. For each float64
// gradient it calls rest. It leaves out those that were summed by rows.
func (r *reducer) tensors(rest func(to, own array.Array)) (all []compress.Tensor) {
	gs := r.gradients
	for _, p := range gs.slots {
		own, to := gs.own().at(p), gs.means().at(p)
		switch {
		case r.byRows(gs.each[p.param].bucket):
			continue
		case r.inFlight.weights.Mine == 0:
			own.Zero()
		case gs.scaled.is:
			own = gs.scaled.arena.at(p)
		default:
			own = gs.sumOf(&gs.each[p.param])
		}
		if to.F32 == nil {
			rest(to, own)
			continue
		}
		all = append(all, gs.params[p.param].tensor(to, own))
	}
	return all
}

// checkCodec lets the group measure the error of its codec, in the steps in which that is due.
func (r *reducer) checkCodec(ctx context.Context) error {
	g, ok := r.gradients.memory.(compressor)
	if !ok || !g.Choice().Due() {
		return nil
	}
	return g.Choice().Look(ctx, stepOf(g.Steps(), r.inFlight.weights), r.tensors(func(_, _ array.Array) {}))
}

// lossy reports whether the codec loses precision. The trailer is then sent without it.
func (r *reducer) lossy() bool {
	g, ok := r.gradients.memory.(compressor)
	return ok && !g.Choice().Exact()
}

func stepOf(number uint64, w elastic.Weights) compress.Step {
	return compress.Step{Number: number, By: 1 / w.Total, Whole: w.Whole}
}
