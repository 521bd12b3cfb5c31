// Package dividetest runs the peers of a divided pass in one process, for tests. It checks that they keep the contracts of
// divide.Ring and divide.Sink.
package dividetest

import (
	"errors"
	"fmt"
	"math"
	"runtime/debug"
	"slices"
	"sync"

	"gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/array"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/divide"
)

// A Peer runs the machines that have its Option. Outside of Run they compute alone.
type Peer struct {
	// Machine is the latest one. It has adopted the one before.
	Machine *divide.Machine
	// Seed is that of the next pass.
	Seed uint64

	// Part is that of the last attempt, and Calls counts the calls of Sum and Gather in its Compute.
	Part  *divide.Part
	Calls int
	// Gathered is the size of the factors of all peers in that attempt, in bytes.
	Gathered int

	// These are set during Run.
	rank     int
	attempts []Attempt
	rings    []*ring
}

// An Attempt is one try of a pass.
type Attempt struct {
	// Share is that of all peers, apart from its Rank.
	divide.Share

	// FailsAt, if positive, breaks the ring in the collective with that number, or else in the last one.
	FailsAt int
}

// Option returns the option for a machine of the peer.
func (p *Peer) Option(weights ...*gorgonia.Node) gorgonia.VMOpt {
	created := func(m *divide.Machine) {
		m.Adopt(p.Machine)
		p.Machine = m
	}
	return divide.Option(weights, divide.Hooks{Created: created, Run: p.run})
}

// Run calls RunAll of a machine of each peer at once. They make the attempts, of which only the last may succeed. A panic becomes
// an error.
func Run(peers []*Peer, vms []gorgonia.VM, attempts ...Attempt) error {
	var rings []*ring
	for _, a := range attempts {
		rings = append(rings, newRing(len(peers), a.FailsAt))
	}

	errs := make([]error, len(peers))
	var running sync.WaitGroup
	for rank, p := range peers {
		p.rank, p.attempts, p.rings = rank, attempts, rings
		running.Go(func() {
			defer func() {
				if cause := recover(); cause != nil {
					errs[rank] = fmt.Errorf("rank %d: %v\n%s", rank, cause, debug.Stack())
				}
				for _, r := range rings {
					r.leave()
				}
				p.attempts, p.rings = nil, nil
			}()
			errs[rank] = vms[rank].RunAll()
		})
	}
	running.Wait()

	// The others fail only because one has left.
	if causes := slices.DeleteFunc(slices.Clone(errs), func(err error) bool { return err == nil || errors.Is(err, errLeft) }); len(causes) > 0 {
		return causes[0]
	}
	return errors.Join(errs...)
}

func (p *Peer) run(m *divide.Machine) (err error) {
	if p.attempts == nil || !m.Trains() {
		return m.RunAlone(p.Seed)
	}

	for i, a := range p.attempts {
		a.Rank = p.rank
		if err = p.attempt(m, a.Share, &member{ring: p.rings[i], rank: p.rank}); !errors.Is(err, ErrBroken) {
			break
		}
		p.rings[i].leave()
	}
	return err
}

func (p *Peer) attempt(m *divide.Machine, share divide.Share, r *member) (err error) {
	if p.Part, err = m.Part(share); err != nil {
		return err
	}

	plan := m.Plan()
	s := newSink(p.Part.Summed())
	defer p.Part.Discard()
	err = p.Part.Compute(p.Seed, r, s)
	p.Calls, p.Gathered = r.calls, r.gathered
	switch {
	case err != nil:
		return err
	case slices.ContainsFunc(s.terms, func(a array.Array) bool { return a.Len() == 0 }):
		return errors.New("a gradient has not become ready")
	case (r.calls > 0 && (!plan.Waits || share.IsLocal)) || (r.gathers > 0 && !plan.Gathers):
		return fmt.Errorf("the part has made %d calls, of which %d gather, with the plan %+v", r.calls, r.gathers, *plan)
	case r.running > 0 || (r.started > 0) != p.Part.HasFactors():
		return fmt.Errorf("the part has started %d gathers, and has not waited for %d", r.started, r.running)
	case share.IsLocal:
		return p.Part.DeliverOwn(s.estimate(p.Part.Fraction()))
	}

	if err := p.Part.Collect(r); err != nil {
		return err
	}
	numbers := p.Part.Numbers()
	if err := r.sumLast(append(s.terms, array.Array{F64: numbers})); err != nil {
		return err
	}
	return p.Part.Deliver(numbers, func(i int) array.Array { return s.terms[i] })
}

// A sink has NaN in a home before the pass, and again as soon as the gradient is ready.
type sink struct {
	gradients    []divide.Gradient
	homes, terms []array.Array
}

func newSink(gradients []divide.Gradient) *sink {
	return &sink{gradients, make([]array.Array, len(gradients)), make([]array.Array, len(gradients))}
}

func (s *sink) Home(i int) array.Array {
	if s.homes[i].Len() > 0 {
		panic(fmt.Sprintf("the home of gradient %d was asked for twice", i))
	}

	g := s.gradients[i]
	s.homes[i] = array.New(g.Size, g.Node.DataSize())
	poison(s.homes[i])
	return s.homes[i]
}

func (s *sink) Ready(i int) {
	if s.terms[i].Len() > 0 {
		panic(fmt.Sprintf("gradient %d has become ready twice", i))
	}

	s.terms[i] = array.New(s.homes[i].Size(), s.homes[i].Len())
	s.terms[i].CopyFrom(s.homes[i])
	poison(s.homes[i])
}

func poison(a array.Array) {
	for i := range a.Len() {
		a.Set(i, math.NaN())
	}
}

// estimate returns the gradients of a local step.
func (s *sink) estimate(fraction float64) func(int) array.Array {
	for _, a := range s.terms {
		for i := range a.Len() {
			a.Set(i, a.At(i)/fraction)
		}
	}
	return func(i int) array.Array { return s.terms[i] }
}
