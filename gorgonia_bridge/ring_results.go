package bridge

import (
	"fmt"
	"math"

	"github.com/ringrun/ringrun/elastic"
)

// Sum divides an evaluation among the peers. It calls add for some of the batches from 0 to n-1, and sets sums to the
// total over all batches, which is the same on every peer. add must add the results of batch b to the slice that it gets.
//
// All peers call Sum, outside of a loop over Batches. Each batch counts once, whichever peers come and go. If
// [Ring.Current] is false, Sum leaves zeros.
func (r *Ring) Sum(n int, sums []float64, add func(b int, sums []float64)) {
	clear(sums)
	if r.call != nil {
		r.fail(refuse("Sum was called inside a loop over Batches: call it after that loop"))
	}
	if !r.isCurrent() {
		return
	}

	// Each peer has other batches, and must still draw the same numbers afterwards.
	before := r.source
	defer func() { r.source = before }()
	addBatch := func(b int, sums []float64) {
		r.reseed(betweenCalls - 1 - b)
		add(b, sums)
	}

	if r.hasPeers() {
		total, ok := r.share(fmt.Sprint("sum of ", len(sums)), n, func(b, _ int) (elastic.Summand, error) {
			part := make([]float64, len(sums))
			addBatch(b, part)
			return elastic.Summand{Sums: part}, nil
		})
		if ok || r.hasEnded {
			copy(sums, total.Sums)
			return
		}
	}
	for b := range n {
		addBatch(b, sums)
	}
}

// Save calls write on one peer, and only if [Ring.Current] is true. All peers call it, before Close. If the writer dies,
// another peer writes, so write should create a temporary file and rename it. An error of write is an error of the Ring.
//
// Inside a loop over Batches, the peer that has the batch writes. With -local, write then sees the agreed model of the last
// round, in place of this peer's own. In the runs of ringbench report, no trained model is written.
func (r *Ring) Save(write func() error) {
	if r.hasPeers() {
		write = elastic.WithBackup(r.group, write)
	}

	switch {
	case !r.Current(), r.admission.hasEntered && r.guide.Measured(), r.plain != nil && r.calls > 0:
	case r.call != nil && r.takesLocalSteps():
		r.warnOnce("with -local, Save inside the loop over Batches writes the model of the last round, while the body computes with this peer's own: evaluate and save after the loop")
		r.fail(r.state.rounds.withAgreedModel(write))
	case r.isAlone, r.call != nil:
		r.fail(write())
	case r.hasPeers():
		r.share("save", 1, func(int, int) (elastic.Summand, error) { return elastic.Summand{}, write() })
	case r.admission.hasEntered && r.group.Rank() == 0, !r.admission.hasEntered && r.config.Membership.Found:
		r.fail(write())
	}
}

// hasPeers is false before the first call of Batches, after Close, and without a launcher.
func (r *Ring) hasPeers() bool { return r.admission.hasEntered && !r.hasEnded }

// share divides n tasks among the peers. ok is false after an error, and if the run has gone on without this peer.
func (r *Ring) share(name string, n int, compute func(from, to int) (elastic.Summand, error)) (total elastic.Summand, ok bool) {
	total, ok, err := elastic.SumNamed(r.ctx, r.group, name, elastic.Samples{Count: n, Batch: 1}, compute)
	if err != nil {
		r.fail(err)
		return elastic.Summand{}, false
	}

	// A state may have arrived meanwhile. One of the last call adds nothing, since the next call makes the states equal.
	if saved := r.state.pending; saved != nil && saved.Call <= r.calls {
		r.state.pending = nil
	}
	r.isBehind = r.state.pending != nil
	return total, ok
}

// A metric is a value that was given to Average.
type metric struct {
	average
	mean float64
}

// Metric returns the mean, over the batches of the last step, of a value that was given to [Ring.Solver] with [Average].
// With -local it covers the last round. It is the same on all peers, and NaN before the first step or round.
// It panics if no value has that name.
func (r *Ring) Metric(name string) float64 {
	m := r.metrics[name]
	if m == nil {
		panic(fmt.Sprintf("bridge: no value named %q was given to Average", name))
	}
	if !r.isAlone {
		return m.mean
	}

	last, err := scalarOf(name, *m.value)
	if err != nil {
		return math.NaN()
	}
	return last
}
