package adapter

import (
	"cmp"
	"context"
	"time"

	"github.com/ringrun/ringrun/allreduce"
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

	// planner chooses the sizes of the buckets.
	planner planner

	// host lets the peers of one host share the means and the model.
	host Host

	// bound detects and scales down a gradient that is far larger than the gradients of the other peers.
	bound *elastic.Bound

	// summer sums a bucket that is mostly zero by sending only its nonzero rows.
	summer *sparse.Summer

	// steps returns the number of steps that the group has committed.
	steps func() uint64

	// early returns the communicator on which buckets may start during the backward pass, if there is one.
	early func() (*allreduce.Comm, elastic.Weights, bool)

	// changed is called with a parameter whose gradient was modified after it was sent. It is nil without Config.Changed.
	changed func(param int)

	// largest is Config.Largest.
	largest func(array.Array) int

	inFlight inFlight

	// notReady counts, for each bucket, the gradients that this pass has not completed yet.
	notReady []int

	// inputs and hashes are scratch slices, which are reused so that a step does not allocate them.
	inputs []allreduce.Into
	hashes []elastic.Sum

	// triedEarly is set when early has been called in this pass.
	triedEarly bool

	// noSync is set during Adapter.Sum, which sends nothing.
	noSync bool

	// changedAfterReady is set if a gradient of this step was marked ready twice, or modified afterwards.
	changedAfterReady bool

	// noOverlap is set after a step with changedAfterReady. Buckets then never start during a pass.
	noOverlap bool

	// stats covers all committed steps, and stepCounts the gradients of the current step.
	stats      Stats
	stepCounts Stats
}

// arrange lays the gradients out in the order in which they become ready, unless their memory is
// allocated already.
func (r *reducer) arrange(order []int) {
	if gs := r.gradients; gs.arenas[0] == nil {
		gs.slots, gs.bytes = layOut(gs.params, order)
		r.cut(r.planner.plan())
	}
}

// cut divides the gradients into buckets of the sizes in p, and marks all gradients as not ready.
func (r *reducer) cut(p plan) {
	r.planner.now = p
	r.gradients.cut(p)
	r.endPass()
}

// endPass marks all gradients as not ready, for the next pass.
func (r *reducer) endPass() {
	r.gradients.endPass()
	r.triedEarly = false

	r.notReady = r.notReady[:0]
	for _, b := range r.gradients.buckets {
		r.notReady = append(r.notReady, len(b.parts))
	}
}

// ready marks a gradient as complete, and starts the all-reduces of the buckets that waited for it.
func (r *reducer) ready(g *gradient) {
	f := &r.inFlight

	// Ask the group, once in a pass, whether sending may overlap with this pass. A peer whose gradients keep
	// being scaled down must wait for the factor, which is known only after the pass.
	if f.comm == nil && !r.triedEarly && !r.noSync && !r.noOverlap && !r.bound.Held() && f.done() {
		r.triedEarly = true
		if c, w, ok := r.early(); ok {
			r.begin(c, w)
		}
	}

	// A gradient is ready twice if, for example, a Gorgonia machine has run twice. If its bucket was sent
	// already, that sum is stale, and the redo flag makes all peers repeat it.
	g.ready++
	if g.ready > 1 {
		r.changedAfterReady = true
		if !f.redo && f.comm != nil && f.started(g.bucket) {
			f.redo = true
		}
		return
	}

	// A gradient that is not complete in the Adapter's buffers is read from the framework's memory.
	if !g.placed() {
		memory, _, err := r.gradients.framework.Gradient(g.slot.param)
		if err != nil {
			return // gradients.collect reports the error at the end of the pass
		}
		g.grad = memory
		g.early = true
	}

	// All peers must start the buckets in the same order, so a complete bucket waits for the earlier ones. The
	// fingerprints reveal later whether the loop has modified a gradient after this point.
	r.notReady[g.bucket]--
	for f.mayStart() && f.readyBuckets < len(r.notReady) && r.notReady[f.readyBuckets] == 0 {
		r.launchUpTo(f.readyBuckets + 1)
		if !f.held[f.readyBuckets] {
			r.takeFingerprints(r.gradients.buckets[f.readyBuckets])
		}
		f.readyBuckets++
	}
}

// begin prepares an attempt to reduce the step on c, and discards the all-reduces of any earlier attempt.
func (r *reducer) begin(c *allreduce.Comm, w elastic.Weights) {
	// The earlier all-reduces use the buffers until they end, which is soon. Their errors do not matter.
	_ = r.inFlight.wait(context.Background())

	r.inFlight = inFlight{
		comm:    c,
		weights: w,
		works:   r.inFlight.works[:0],
		began:   r.inFlight.began[:0],
		held:    r.inFlight.held[:0],
	}
	r.inFlight.atOnce = c.AtOnce() || r.method() != nil || r.host.Sums(c)

	// A newcomer does not know the bucket sizes that were measured on an earlier ring, so drop them.
	if p := &r.planner; c != p.measured && p.now != p.plan() {
		r.cut(p.plan())
	}

	// Hold back the buckets that may be cheaper to send as rows.
	r.hold()
}

// launchUpTo starts the all-reduces of the first n buckets. It skips buckets that have started already, or
// are held back until their nonzero rows are counted.
func (r *reducer) launchUpTo(n int) {
	for f := &r.inFlight; f.nextBucket < n; f.nextBucket++ {
		if !f.held[f.nextBucket] {
			r.launch(f.nextBucket)
		}
	}
}

// launch starts the all-reduce of bucket k, whose result goes to the buffer of the means.
func (r *reducer) launch(k int) {
	gs := r.gradients
	w := r.inFlight.weights
	gs.allocate()

	bucket := gs.buckets[k]
	to := gs.means().bucket(bucket)
	from := to
	switch {
	case w.Mine == 0:
		// A peer without samples contributes zeros.
		to.Zero()
	case gs.scaled.is:
		// This peer's gradient is an outlier, so a scaled-down copy is sent.
		from = gs.scaled.arena.bucket(bucket)
	case gs.placed(bucket):
		// The framework has written the whole bucket to the Adapter's buffer, so no copy is needed.
		from = gs.own().bucket(bucket)
	default:
		// Gather the gradients in the result buffer, and reduce them in place.
		for _, p := range bucket.parts {
			gs.copySum(gs.means().at(p), &gs.each[p.param])
		}
	}

	r.inFlight.start(vectorOf(to), vectorOf(from), 1/w.Total)
}

// reduce averages the gradients and metrics over all peers, into the buffer of the means and the trailer.
// It does not change this peer's gradients: if the ring breaks, it is called again with the next
// communicator.
func (r *reducer) reduce(ctx context.Context, c *allreduce.Comm, w elastic.Weights) error {
	passEnded := time.Now()
	gs := r.gradients

	// Buckets that started during the pass count only if the ring is still the same.
	if r.inFlight.comm != c {
		r.begin(c, w)
	}

	// Decide what to send. The factor is 1 unless this peer's gradient is treated as an outlier.
	r.countRows()
	factor := r.bound.Measure(c, w, gs.squaredNorm)
	gs.scale(factor)

	// A single peer has nothing to sum: deliver divides its own gradients.
	if c.Size() == 1 && r.method() == nil {
		return nil
	}

	gs.allocate()
	gs.useBothArenas()
	if err := r.sum(ctx, passEnded); err != nil {
		return err
	}

	// The norms of all peers came with the sum. If they call for other factors, all peers sum again.
	if factor, again := r.bound.Judge(); again {
		gs.scale(factor)
		r.begin(c, w)
		if err := r.sum(ctx, time.Now()); err != nil {
			return err
		}
	}

	if err := r.checkCodec(ctx); err != nil {
		return err
	}

	// Bucket sizes are worth measuring only if buckets are sent one by one.
	if r.inFlight.atOnce {
		return nil
	}
	return r.planner.measure(ctx, c, gs.bytes)
}

// sum sends the gradients that have not been sent yet, and waits for all results. It sends them
// compressed, in one collective, or bucket by bucket. passEnded is used only for the statistics.
func (r *reducer) sum(ctx context.Context, passEnded time.Time) error {
	if m := r.method(); m != nil {
		return r.compress(ctx, m)
	}
	if r.inFlight.atOnce {
		return r.reduceAtOnce(ctx)
	}

	if !r.inFlight.redo {
		r.launchUpTo(len(r.gradients.buckets))
	}
	return r.complete(ctx, passEnded)
}

// complete finishes a step that is sent bucket by bucket. It starts the trailer (the scalars, metrics and
// flags), sums the buckets that were held back, and waits for all results.
func (r *reducer) complete(ctx context.Context, passEnded time.Time) error {
	f := &r.inFlight
	gs := r.gradients

	// A peer that has set the redo flag may not have started every bucket, but the other peers wait for them.
	// Their content does not matter, because they are reduced again below.
	for k := f.nextBucket; k < len(gs.buckets); k++ {
		if !f.held[k] {
			filler := vectorOf(gs.means().bucket(gs.buckets[k]))
			f.start(filler, filler, 1/f.weights.Total)
		}
	}

	// The trailer and the gradient norms are sent without a codec, which would round them.
	r.trailer.pack(gs, f.weights, f.redo)
	began := time.Now()
	for _, work := range allreduce.StartWith(f.comm.With(nil), r.trailer.into(), r.bound.Norms()) {
		f.began = append(f.began, began)
		f.works = append(f.works, work)
	}

	// A held bucket is sent as its nonzero rows if that is faster, and whole otherwise.
	rowsErr := r.sumRows(ctx)
	for k := range gs.buckets {
		if rowsErr == nil && f.held[k] && !r.byRows(k) {
			r.launch(k)
		}
	}

	// Wait even after an error, because running all-reduces use the buffers.
	waitErr := f.wait(ctx)
	if err := cmp.Or(rowsErr, waitErr); err != nil {
		return err
	}
	r.stats.addTimes(f, passEnded)
	if !r.trailer.redo() {
		return nil
	}

	// Some peer's gradients changed after they were sent, so all peers repeat the buckets that are not held.
	r.stats.Redone++
	r.begin(f.comm, f.weights)
	r.launchUpTo(len(gs.buckets))
	return f.wait(ctx)
}

// reduceAtOnce reduces all buckets and the trailer together, after the pass. It is used for secure sums,
// and by peers that share memory and have few CPUs, where starting early would only slow down the pass.
func (r *reducer) reduceAtOnce(ctx context.Context) error {
	began := time.Now()
	gs := r.gradients
	w := r.inFlight.weights

	// Buckets that are mostly zero are summed as rows. The remaining buckets are the inputs.
	if err := r.sumRows(ctx); err != nil {
		return err
	}
	r.inputs = r.inputs[:0]
	for k, bucket := range gs.buckets {
		if r.byRows(k) {
			continue
		}
		r.inputs = append(r.inputs, allreduce.Into{
			To:   vectorOf(gs.means().bucket(bucket)),
			From: vectorOf(gs.term(bucket, w)),
			By:   1 / w.Total,
		})
	}
	r.trailer.pack(gs, w, false)

	// A secure sum masks its inputs. The part of the trailer that must stay exact is summed separately.
	comm := r.inFlight.comm
	if comm.Delegates() {
		defer func() { r.stats.addExposed(time.Since(began)) }()
		return r.trailer.sumApart(ctx, comm, r.inputs)
	}

	// The trailer and the gradient norms go through the codec only if it is lossless.
	withCodec := len(r.inputs)
	r.inputs = append(r.inputs, r.trailer.into())
	r.inputs = append(r.inputs, r.bound.Norms()...)
	if !r.lossy() {
		withCodec = len(r.inputs)
	}

	err := comm.SumEach(ctx, r.inputs[:withCodec])
	if err == nil && withCodec < len(r.inputs) {
		err = comm.With(nil).SumEach(ctx, r.inputs[withCodec:])
	}
	if err == nil {
		r.stats.addExposed(time.Since(began))
	}
	return err
}

// deliver replaces the framework's gradients and the metrics by their means over all peers.
func (r *reducer) deliver() {
	gs := r.gradients
	w := r.inFlight.weights
	alone := r.inFlight.comm.Size() == 1

	// A single peer without compression has reduced nothing. Its means are its sums divided by their weight.
	reduced := !alone || r.method() != nil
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

	// The buffer of the means collects the next step's gradients. With several peers, applyStep swaps them.
	if alone && reduced {
		gs.swap()
	}

	r.trailer.deliver(gs)
	r.summer.Keep()
}

// reduced returns hashes of the means, which the peers compare to detect that they have diverged. It
// returns nil on a peer that is alone. The next call overwrites the result.
func (r *reducer) reduced() []elastic.Sum {
	if r.inFlight.comm == nil || r.inFlight.comm.Size() == 1 {
		return nil
	}

	// Means in the host's shared memory need no hash, because all peers read the same bytes.
	r.hashes = r.hashes[:0]
	if !r.host.HasMeans() {
		for k, b := range r.gradients.buckets {
			r.hashes = append(r.hashes, elastic.Sum{Part: b.name, Hash: r.hash(k)})
		}
	}

	r.hashes = append(r.hashes, elastic.Sum{Part: "averages and scalars", Hash: allreduce.Of(r.trailer.values).Hash()})
	return r.hashes
}

// finish zeroes the gradients and metrics at the end of a step. zeroed is true if the optimizer has
// already zeroed the gradients that are in the Adapter's buffers.
func (r *reducer) finish(zeroed bool) {
	r.gradients.finish(zeroed)
	r.trailer.clear()

	// A loop that modifies its gradients once is likely to do so in every step, so stop sending early.
	if r.changedAfterReady {
		r.noOverlap = true
	}
	r.changedAfterReady = false

	r.inFlight.end()
}

// drop discards the gradients accumulated since the last step. Buckets that were started cannot be
// cancelled, because the other peers wait for them, so they are marked to be reduced again.
func (r *reducer) drop() {
	r.gradients.drop()
	r.trailer.clear()
	r.changedAfterReady = false
	r.inFlight.redo = len(r.inFlight.works) > 0
}
