package adapter

import (
	"cmp"
	"context"
	"math"
	"slices"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic"
)

// A trailer is the small float64 vector that the reducer all-reduces last in every step, after the
// gradients of tensors. Its layout is
//
//	gradients of scalars | averages (Mean) | hyperparameters (Tuned) | votes (Voter) | flags
//
// Scalars travel here because they have no slot in a gradient buffer. A peer sets the redo flag if its
// gradients changed after they were sent; all peers then reduce all gradients again. It adds meetFlag if the peers of
// the hosts must form new teams.
type trailer struct {
	scalars []int // indices of the scalar parameters
	metrics []*Mean
	tuning  tuning
	votes   int       // their number
	values  []float64 // the vector

	asksToMeet bool
}

// meetFlag is larger than the sum of the redo flags of all peers.
const meetFlag = 1 << 24

// A Mean is a number that is averaged along with the gradients, over all passes of all peers in a
// step, and weighted like them. With a privacy budget it covers only the passes of this peer.
type Mean struct {
	Name string
	read func() (float64, error)
	sum  float64 // of this peer's passes in the current step
	now  float64 // see Now
	last float64 // the mean over all peers in the last step
}

// NewMean returns the mean of a number, which read returns after each pass.
func NewMean(name string, read func() (float64, error)) *Mean {
	return &Mean{Name: name, read: read, last: math.NaN()}
}

// Last returns the mean over the last committed step, or NaN before the first.
func (m *Mean) Last() float64 { return m.last }

// Now returns the mean that belongs to the gradients of the current update: over all peers or, in a
// local step, over the passes of this peer.
func (m *Mean) Now() float64 { return m.now }

func newTrailer(params []Param, means []*Mean) trailer {
	t := trailer{metrics: means}
	for i, p := range params {
		if p.scalar() {
			t.scalars = append(t.scalars, i)
		}
	}
	t.values = make([]float64, len(t.scalars)+len(means)+1)
	return t
}

// add reads the metrics of one pass and adds them to the step's sums.
func (t *trailer) add() error {
	for _, m := range t.metrics {
		x, err := m.read()
		if err != nil {
			return err
		}
		m.sum += x
	}
	return nil
}

// clear forgets the metrics of the current step.
func (t *trailer) clear() {
	for _, m := range t.metrics {
		m.sum = 0
	}
}

// pack fills the vector with this peer's contribution to the sum.
func (t *trailer) pack(gs *gradients, w elastic.Weights, redo bool) {
	var votes []float64
	if v, ok := gs.framework.(Voter); ok {
		votes = v.Votes()
	}
	t.votes = len(votes)
	if n := len(t.scalars) + len(t.metrics) + t.tuning.read(gs.framework) + t.votes + 1; n != len(t.values) {
		t.values = make([]float64, n)
	}
	clear(t.values)
	t.tuning.put(t.shared())
	copy(t.ballots(), votes)
	if w.Mine > 0 {
		for i, p := range t.scalars {
			t.values[i] = gs.scaled.of(gs.sumOf(&gs.each[p]).At(0)) / w.Total
		}
		for i, m := range t.metrics {
			t.values[len(t.scalars)+i] = m.sum / w.Total
		}
	}
	if redo {
		t.values[len(t.values)-1] = 1
	}
	if t.asksToMeet {
		t.values[len(t.values)-1] += meetFlag
	}
}

// into returns the all-reduce of the vector.
func (t *trailer) into() allreduce.Into {
	return allreduce.Into{To: allreduce.Of(t.values), From: allreduce.Of(t.values), By: 1}
}

// sumApart sums the vector along with other inputs, on a communicator that may mask them. What comes after the metrics
// does not depend on the samples and must keep its bits, so that part is summed in the open.
func (t *trailer) sumApart(ctx context.Context, c *allreduce.Comm, inputs []allreduce.Into) error {
	n := len(t.scalars) + len(t.metrics)
	ofSamples := allreduce.Of(t.values[:n])

	open := c.Plain().With(nil).Start(allreduce.Of(t.values[n:]), allreduce.Sum)
	err := c.With(nil).SumEach(ctx, append(inputs, allreduce.Into{To: ofSamples, From: ofSamples, By: 1}))
	return cmp.Or(err, open.Wait(ctx))
}

// sum returns metric i, summed over this peer's passes.
func (t *trailer) sum(i int) float64 { return t.metrics[i].sum }

// means returns the part of the vector that holds the metrics.
func (t *trailer) means() []float64 { return t.values[len(t.scalars):][:len(t.metrics)] }

// shared returns the part of the vector that holds the hyperparameters.
func (t *trailer) shared() []float64 {
	return t.values[len(t.scalars)+len(t.metrics) : len(t.values)-1-t.votes]
}

// ballots returns the part of the vector that holds the votes.
func (t *trailer) ballots() []float64 { return t.values[len(t.values)-1-t.votes:][:t.votes] }

// redo reports, after the all-reduce, whether any peer has set the flag.
func (t *trailer) redo() bool { return math.Mod(t.values[len(t.values)-1], meetFlag) > 0 }

// meeting does the same for meetFlag.
func (t *trailer) meeting() bool { return t.values[len(t.values)-1] >= meetFlag }

// deliver hands the means to the program, after the all-reduce.
func (t *trailer) deliver(gs *gradients) {
	for i, p := range t.scalars {
		gs.each[p].grad.Set(0, t.values[i])
	}
	for i, m := range t.metrics {
		m.last = t.values[len(t.scalars)+i]
		m.now = m.last
	}
	t.tuning.use(gs.framework, t.shared())
	if v, ok := gs.framework.(Voter); ok {
		v.Counted(t.ballots())
	}
}

// deliverOwn hands the program the means over the passes of this peer, for a local step. total is
// the weight of these passes.
func (t *trailer) deliverOwn(gs *gradients, total float64) {
	for _, p := range t.scalars {
		gs.each[p].grad.Set(0, gs.sumOf(&gs.each[p]).At(0)/total)
	}
	for _, m := range t.metrics {
		m.now = m.sum / total
	}
}

// A Voter is a framework that adds up numbers of its own in each step, without weights and without a further all-reduce.
type Voter interface {
	// Votes returns this peer's terms. All peers have equally many. They are sent without masks or noise, so with
	// either they must not depend on the samples.
	Votes() []float64
	// Counted receives the sums, before the update. It must not keep the slice.
	Counted(sums []float64)
}

// A Tuned framework has hyperparameters that the program may set before each step, such as the
// learning rate. If the program computes them from its own counter, which starts at 0 in a peer that
// joins later, peers would diverge. So all peers use the values of one peer: see elastic.Eldest.
type Tuned interface {
	// Numbers returns the hyperparameters of this peer. All peers have equally many.
	Numbers() []float64
	// Use sets the hyperparameters for this step. mine is true if they came from this peer.
	Use(numbers []float64, mine bool)
}

// A tuning carries the hyperparameters of a Tuned framework in the trailer. The eldest peer adds
// its own, followed by a 1; the others add zeros.
type tuning struct {
	eldest func() bool // nil: nothing is sent
	own    []float64
}

// read asks the framework for its hyperparameters, and returns how many elements of the trailer
// they take.
func (n *tuning) read(f Framework) int {
	t, ok := f.(Tuned)
	if !ok || n.eldest == nil {
		return 0
	}
	n.own = t.Numbers()
	return len(n.own) + 1
}

// put writes this peer's term of the sum.
func (n *tuning) put(to []float64) {
	if len(to) > 0 && n.eldest() {
		to[copy(to, n.own)] = 1
	}
}

// use gives the framework the hyperparameters of the eldest peer. If that peer was left out of this
// step as a straggler, each peer keeps its own.
func (n *tuning) use(f Framework, sum []float64) {
	if last := len(sum) - 1; last >= 0 && sum[last] == 1 {
		f.(Tuned).Use(slices.Clone(sum[:last]), n.eldest())
	}
}
