package local

import (
	"context"
	"fmt"
	"io"
	"math"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/loop/array"
)

// A Model trains weights in plain slices by local steps: the loop updates them as if it were alone,
// and calls Step after each pass. It is the State of the group.
type Model struct {
	outer *Outer
	group *elastic.Group
	own   int  // local steps of this peer in the round
	usual bool // the program has chosen neither Nesterov nor Average
}

// New registers weights as the State of a group. Call it before the first Shards; all peers then start with the
// weights of one of them. The loop keeps updating the slices in place.
func New(g *elastic.Group, weights [][]float32, opts ...Option) (*Model, error) {
	var tensors []Tensor
	add := func(name string, w []float32, shape ...int) {
		tensors = append(tensors, Tensor{name, shape, func() allreduce.Vector { return allreduce.Of(w) }})
	}
	for i, w := range weights { // compression methods want matrices
		rows := max(1, int(math.Sqrt(float64(len(w)))))
		n := len(w) - len(w)%rows
		add(fmt.Sprint("weights ", i), w[:n], rows, n/rows)
		add(fmt.Sprint("rest of weights ", i), w[n:], len(w)-n)
	}
	o, err := NewOuter(g, tensors, opts...)
	if err != nil {
		return nil, err
	}
	o.SetBound(elastic.NewBound(g))
	o.SetSummer(elastic.NewSummer(g), nil)
	m := &Model{outer: o, group: g, usual: o.rule.usual}
	o.SetGroup(g)
	g.SetState(m)
	g.SetCheck(elastic.Check{Reduced: o.Reduced, State: o.Sums})
	g.Carries()
	return m, nil
}

// Step ends a pass. Call it after the loop has updated the weights; a pass without samples must not change
// them. At the end of a round, Step replaces the weights by the new global weights. If local steps are not
// enabled, every step is a round.
func (m *Model) Step(ctx context.Context) error {
	g := m.group
	weight, last := g.OwnWeight(), !g.Accumulating()
	if weight != 0 {
		m.own++
	}
	left := g.Local() - m.own
	if weight < 0 { // without Shards, where each pass is a step
		last = left <= 0
	}
	if !last {
		m.outer.Advance(left, g.EarlyRound)
		return nil
	}
	if g.Local() <= 1 && m.usual {
		Average()(&m.outer.rule) // whatever rule a checkpoint has brought
	}
	m.own = 0
	reduce := func(c *allreduce.Comm, w elastic.Weights) error { return m.outer.Reduce(ctx, c, w) }
	counted, err := g.Commit(ctx, reduce, func() error {
		m.outer.Apply()
		return nil
	})
	if err == nil && !counted {
		m.outer.Reset()
	}
	return err
}

// Save implements [elastic.State]. It writes the state of the outer optimizer, and then the global
// weights.
func (m *Model) Save(w io.Writer) error {
	err := m.outer.Save(w)
	for _, t := range m.outer.tensors {
		if err == nil {
			_, err = w.Write(t.global.vector().Bytes())
		}
	}
	return err
}

// Load implements [elastic.State]. It restores the state that Save wrote.
func (m *Model) Load(r io.Reader) error {
	return m.outer.Load(r, func() error {
		var all []byte // so that nothing changes if r ends early
		for _, t := range m.outer.tensors {
			all = append(all, t.Weights().Bytes()...)
		}
		if _, err := io.ReadFull(r, all); err != nil {
			return fmt.Errorf("%w: %w", ErrState, err)
		}
		for _, t := range m.outer.tensors {
			all = all[copy(t.Weights().Bytes(), all):]
		}
		return nil
	})
}

// An Option configures how the peers combine their weights at the end of a round. All peers must use the
// same options. The flag ringrun -outer overrides [Nesterov] and [Average].
type Option func(*rule)

// A rule holds the options of the outer optimizer.
type rule struct {
	rate, momentum float32
	usual          bool // nobody has chosen rate and momentum
	delay          int
}

// These are the options of -outer nesterov, as in DiLoCo. They were the default of release 8131332e and earlier ones.
const dilocoRate, dilocoMomentum = 0.7, 0.9

func newRule(opts []Option) (rule, error) {
	r := rule{rate: 1, usual: true}
	for _, o := range opts {
		o(&r)
	}
	switch {
	case !(r.rate > 0):
		return rule{}, fmt.Errorf("local: the outer learning rate is %v, but must be more than 0", r.rate)
	case !(r.momentum >= 0 && r.momentum < 1):
		return rule{}, fmt.Errorf("local: the outer momentum is %v, but must be at least 0 and less than 1", r.momentum)
	case r.delay < 0:
		return rule{}, fmt.Errorf("local: the delay is %d steps, but must not be negative", r.delay)
	}
	return r, nil
}

// String returns the options, which peers compare.
func (r rule) String() string {
	s := fmt.Sprintf("rate %v, momentum %v", r.rate, r.momentum)
	if r.delay > 0 {
		s += fmt.Sprintf(", delay %d", r.delay)
	}
	return s
}

// Describe is for adapters: it formats options as a string that the peers compare.
func Describe(opts ...Option) string {
	r, err := newRule(opts)
	if err != nil {
		return err.Error()
	}
	if r.usual {
		r.rate, r.momentum = dilocoRate, dilocoMomentum // the digests of stored checkpoints include this text
	}
	return r.String()
}

// Nesterov sets the learning rate and the momentum of the outer optimizer. DiLoCo uses 0.7 and 0.9. That can learn
// faster than [Average], or lose much accuracy, so compare the two.
func Nesterov(rate, momentum float64) Option {
	return func(r *rule) { r.rate, r.momentum, r.usual = float32(rate), float32(momentum), false }
}

// Average ends each round with the plain mean of all peers' weights, which is local SGD. It is the default,
// and equivalent to Nesterov(1, 0).
func Average() Option { return Nesterov(1, 0) }

// Delay overlaps communication with computation: the differences are sent during the last steps of a round, one
// part of the model after the other. The updates of these last steps are sent in the next round, so they are lost if
// the peer is killed before then. Delay has no effect if the peers share memory, or with -robust median.
func Delay(steps int) Option { return func(r *rule) { r.delay = steps } }

// globalWeights are the global weights of one tensor, of float32 or float64. Their arithmetic rounds in the same
// way on all processors.
type globalWeights interface {
	vector() allreduce.Vector
	// difference writes global - weights, for elements lo to hi.
	difference(weights allreduce.Vector, lo, hi int, to []float32)
	// step moves the global weights by sum, the mean difference. This peer's weights become the new global
	// ones, plus their own updates since sent was computed.
	step(r *rule, short bool, weights allreduce.Vector, lo, hi int, velocity, sum, sent []float32)
}

func newGlobalWeights(weights allreduce.Vector) (global globalWeights) {
	switch weights.Type() {
	case allreduce.Float32:
		global = make(numbers[float32], weights.Len())
	case allreduce.Float64:
		global = make(numbers[float64], weights.Len())
	default:
		return nil
	}
	copyWeights(global.vector(), weights)
	return global
}

// copyWeights is copy, except that the peer keeps sending heartbeats during a long one.
func copyWeights(to, from allreduce.Vector) {
	if size := from.Type().Size(); from.Len() > 0 {
		array.Over(to.Bytes(), size).CopyFrom(array.Over(from.Bytes(), size))
	}
}

type numbers[T float32 | float64] []T

func (a numbers[T]) vector() allreduce.Vector { return allreduce.Of(a) }

func (a numbers[T]) difference(weights allreduce.Vector, lo, hi int, to []float32) {
	w := allreduce.Elements[T](weights)[lo:hi]
	for i, x := range a[lo:hi] {
		to[i] = float32(x - w[i])
	}
}

func (a numbers[T]) step(r *rule, short bool, weights allreduce.Vector, lo, hi int, velocity, sum, sent []float32) {
	w, a := allreduce.Elements[T](weights)[lo:hi], a[lo:hi]
	for i := range a {
		direction := sum[i]
		if !short {
			v := float32(r.momentum*velocity[i]) + sum[i]
			velocity[i] = v
			direction += float32(r.momentum * v)
		}
		by := T(float32(r.rate * direction))
		a[i] -= by
		if sent == nil {
			w[i] = a[i]
		} else {
			w[i] += T(sent[i]) - by
		}
	}
}
