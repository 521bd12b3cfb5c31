package stability

import (
	"math"
	"math/rand/v2"
)

// Rounds recognises that the outer momentum of local steps makes training unstable. The zero value has seen no round.
//
// The momentum of a peer's own optimizer carries gradients over into the next rounds. The outer momentum then
// accelerates the weights with outdated updates, which feeds an oscillation instead of damping it. Whether that does
// harm depends on the model and the learning rate: many such runs learn faster than with plain averaging. So Rounds
// waits for one of two symptoms. A neural network overshoots and loses what it has learned, and the weights of a
// nearly convex model swing back and forth without settling.
type Rounds struct {
	Loss Loss

	// Stumbled is set once the loss has risen a little.
	Stumbled bool

	// Update is the update of the last round, and Velocity the outer optimizer's velocity after it.
	Update, Velocity sketch

	Descent descent
	Swings  swings
}

// A Round is the outcome of a round of local steps, which is the same on all peers.
type Round struct {
	Update   []float32 // the mean of the peers' weight changes
	Loss     float64   // the mean over the round; 0 if it is not known
	Steps    int       // the usual number of local steps in a round
	Momentum float32   // of the outer optimizer
}

const (
	// A round of longRound steps outlasts most of the memory of an optimizer with the usual momentum of 0.9.
	longRound = 8

	// These are values of Loss.Setback. A wide network often recovers fully, unless its loss gets worse than at first.
	doubtfulSetback = 0.25
	unstableSetback = 1

	// The updates of healthy training shrink after the descent. They surge if their norm grows by surgeFactor instead,
	// or by blindFactor if no loss can confirm it. Later than surgeRounds after the descent, or before the loss has
	// fallen, the likelier cause is a rising learning rate.
	surgeFactor = 1.1
	blindFactor = 1.3
	surgeRounds = 16

	// Updates that keep steadyFactor of their norm in these rounds are doubtful.
	steadyFactor = 0.95
)

// A Verdict is the condition of a training.
type Verdict int

// These are the verdicts, from best to worst.
const (
	Stable   Verdict = iota
	Doubtful         // the weights overshoot, but such runs often end well
	Unstable
)

// Add records a round, and judges the training.
func (r *Rounds) Add(round Round) Verdict {
	update := sketchOf(round.Update)
	now := products{
		Update:       update.dot(&update),
		Velocity:     r.Velocity.dot(&r.Velocity),
		WithPrevious: update.dot(&r.Update),
		WithVelocity: update.dot(&r.Velocity),
	}
	if math.IsNaN(now.Update) || math.IsInf(now.Update, 0) {
		return Stable // such a round is reported where its cause is known
	}

	r.Update = update
	for i, x := range update {
		r.Velocity[i] = float32(round.Momentum*r.Velocity[i]) + x
	}
	r.Loss.Add(round.Loss)
	r.Descent.add(now)
	r.Stumbled = r.Stumbled || r.Loss.stumbles()

	isShort := round.Steps < longRound
	if r.Swings.add(now, &r.Velocity, isShort) {
		return Unstable
	}
	if !isShort || r.Descent.Since == 0 || !r.Descent.Recent.carriesOver() {
		return Stable
	}
	return r.judgeOvershoot()
}

// judgeOvershoot looks for signs that outdated updates drive the weights uphill.
func (r *Rounds) judgeOvershoot() Verdict {
	d := &r.Descent
	growth := 0.0
	if d.Since >= fillRounds && d.Since <= surgeRounds && !d.Recent.descends() {
		growth = math.Sqrt(d.Recent.Update / d.Largest)
	}

	known := r.Loss.Known()
	switch setback := r.Loss.Setback(); {
	case setback > unstableSetback:
		return Unstable
	case known && r.Stumbled && growth > surgeFactor, !known && growth > blindFactor:
		return Unstable
	case setback > doubtfulSetback:
		return Doubtful
	case growth > steadyFactor && (!known || r.Loss.hasFallen()):
		return Doubtful
	}
	return Stable
}

// products are the inner products of a round, or their sums or averages over several rounds.
type products struct {
	Update, Velocity           float64 // the squared norms
	WithPrevious, WithVelocity float64 // of the update with the previous update, and with the velocity
}

// carriesOver reports whether consecutive updates are alike. After the descent those of plain SGD are mostly noise.
func (p products) carriesOver() bool { return p.WithPrevious > 0.4*p.Update }

// descends reports whether the updates point in the direction in which the weights already move.
func (p products) descends() bool { return p.WithVelocity > 0.6*math.Sqrt(p.Update*p.Velocity) }

// A descent is the first phase of training, in which the weights move steadily in one direction.
type descent struct {
	Recent  products // moving averages
	Largest float64  // Recent.Update at its highest in the descent
	Rounds  uint64   // in the descent
	Since   uint64   // rounds since its end, counted from 1
}

// fillRounds is the number of rounds that the moving averages need to fill.
const fillRounds = 6

func (d *descent) add(now products) {
	d.Recent = products{
		Update:       moved(d.Recent.Update, now.Update),
		Velocity:     moved(d.Recent.Velocity, now.Velocity),
		WithPrevious: moved(d.Recent.WithPrevious, now.WithPrevious),
		WithVelocity: moved(d.Recent.WithVelocity, now.WithVelocity),
	}
	if d.Since > 0 {
		d.Since++
		return
	}

	d.Rounds++
	d.Largest = max(d.Largest, d.Recent.Update)
	if d.Rounds >= fillRounds && !d.Recent.descends() {
		d.Since = 1
	}
}

// swings divides training into periods that end when the velocity reverses, and compares their sizes. The size of a
// period is the mean squared norm of its updates.
type swings struct {
	Fastest sketch // the largest velocity since the last reversal

	Sum    products // over the current period
	Rounds uint64   // in the current period

	Previous, Largest float64 // sizes of earlier periods
	Growing, Undamped uint64  // numbers of such periods in a row
}

// leastPeriod is the number of rounds that it takes to measure a size.
const leastPeriod = 10

// add records a round, and reports whether the swings keep growing or, with short rounds, do not die down.
func (s *swings) add(now products, velocity *sketch, isShort bool) bool {
	s.Sum.Update += now.Update
	s.Sum.WithPrevious += now.WithPrevious
	s.Rounds++
	if !s.reverses(velocity) || s.Rounds < leastPeriod {
		return false
	}

	// Swings that are small beside the largest ones are the noise of a model that has converged.
	size := s.Sum.Update / float64(s.Rounds)
	persists := size > 0.8*s.Previous && size > 0.1*s.Largest
	grows := size > 4*s.Largest || (size > 1.2*s.Largest && s.Sum.WithPrevious > 0.2*s.Sum.Update)
	if s.Largest > 0 {
		s.Undamped = streak(s.Undamped, persists && s.Sum.carriesOver())
		s.Growing = streak(s.Growing, grows)
	}

	s.Previous = size
	s.Largest = max(s.Largest, size)
	s.Sum = products{}
	s.Rounds = 0
	return s.Growing >= 3 || (isShort && s.Undamped >= 2)
}

// reverses follows the velocity, and reports whether it has turned by more than 120° from Fastest.
func (s *swings) reverses(velocity *sketch) bool {
	speed, fastest := velocity.dot(velocity), s.Fastest.dot(&s.Fastest)
	reversed := velocity.dot(&s.Fastest) < -0.5*math.Sqrt(speed*fastest)
	if reversed || speed > fastest {
		s.Fastest = *velocity
	}
	return reversed
}

func streak(length uint64, continues bool) uint64 {
	if !continues {
		return 0
	}
	return length + 1
}

// A sketch is a random projection of a vector, which roughly preserves inner products and saves keeping copies of the
// model. Its length is prime, so that the rows of a matrix do not line up in it.
type sketch [1021]float32

// sketchOf adds up the blocks of x, each with a random sign that depends only on its position.
func sketchOf(x []float32) (s sketch) {
	signs := rand.NewPCG(1, 1)
	for len(x) > 0 {
		block := x[:min(len(x), len(s))]
		sign := float32(signs.Uint64()&2) - 1
		for i, v := range block {
			s[i] += sign * v
		}
		x = x[len(block):]
	}
	return s
}

func (s *sketch) dot(t *sketch) (sum float64) {
	for i, v := range s {
		sum += float64(v) * float64(t[i])
	}
	return sum
}
