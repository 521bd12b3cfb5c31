package dividetest

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/array"
)

// ErrBroken is the error of the collective in which an Attempt fails, and of all later ones.
var ErrBroken = errors.New("the ring is broken")

var errLeft = errors.New("a peer has left before a collective")

// A ring gathers what its members give. All other collectives are made of that.
type ring struct {
	size, failsAt int

	mu      sync.Mutex // guards the fields below
	changed *sync.Cond
	hasLeft bool

	// startedRounds are those of StartGather, and rounds all others.
	rounds, startedRounds []*round
}

// A round is one collective.
type round struct {
	names   []string
	parts   [][]byte
	arrived int
}

func newRing(size, failsAt int) *ring {
	r := &ring{size: size, failsAt: failsAt}
	r.changed = sync.NewCond(&r.mu)
	return r
}

// leave ends the waiting for a peer that has returned.
func (r *ring) leave() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.hasLeft = true
	r.changed.Broadcast()
}

// A member implements divide.Ring.
type member struct {
	*ring
	rank           int
	calls, gathers int

	// These are for StartGather: its calls, those that have not been waited for, and their bytes.
	started, running, gathered int
}

func (m *member) Gather(mine []byte) ([][]byte, error) {
	m.gathers++
	return m.exchange("Gather", mine)
}

func (m *member) Sum(a array.Array) error {
	parts, err := m.exchange(fmt.Sprintf("Sum of %d elements of %d bytes", a.Len(), a.Size()), a.Bytes())
	if err != nil {
		return err
	}

	a.Zero()
	for _, part := range parts {
		term := array.Over(part, a.Size())
		for i := range a.Len() {
			a.Set(i, a.At(i)+term.At(i))
		}
	}
	return nil
}

// sumLast adds up the results of a pass, unless the attempt is to fail.
func (m *member) sumLast(arrays []array.Array) error {
	if m.failsAt > 0 {
		return ErrBroken
	}

	for _, a := range arrays {
		if err := m.Sum(a); err != nil {
			return err
		}
	}
	return nil
}

// StartGather fills the parts of the others with NaN until the caller has waited.
func (m *member) StartGather(all []byte, sizes []int) func() error {
	parts := make([][]byte, len(sizes))
	for rank, size := range sizes {
		parts[rank], all = all[:size], all[size:]
		m.gathered += size
		if rank != m.rank {
			copy(parts[rank], bytes.Repeat([]byte{0xff}, size))
		}
	}

	m.started++
	m.running++
	number := m.started
	r := m.arrive(&m.startedRounds, number, fmt.Sprint("StartGather of ", sizes), parts[m.rank])
	return func() error {
		if m.failsAt > 0 && number >= m.failsAt {
			return ErrBroken
		}

		given, err := m.await(r)
		if err == nil && !bytes.Equal(given[m.rank], parts[m.rank]) {
			return errors.New("a peer has changed its part while that was gathered")
		}
		for rank, part := range given {
			copy(parts[rank], part)
		}
		m.running--
		return err
	}
}

func (m *member) BeginCommonPass() func() { return func() {} }

func (m *member) exchange(name string, mine []byte) ([][]byte, error) {
	m.calls++
	if m.failsAt > 0 && m.calls >= m.failsAt {
		return nil, ErrBroken
	}
	return m.await(m.arrive(&m.rounds, m.calls, name, mine))
}

// arrive gives this peer's part to the collective with a number, which counts from 1.
func (m *member) arrive(rounds *[]*round, number int, name string, mine []byte) *round {
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(*rounds) < number {
		*rounds = append(*rounds, &round{names: make([]string, m.size), parts: make([][]byte, m.size)})
	}

	r := (*rounds)[number-1]
	r.names[m.rank], r.parts[m.rank] = name, slices.Clone(mine)
	r.arrived++
	m.changed.Broadcast()
	return r
}

func (m *member) await(r *round) ([][]byte, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for r.arrived < m.size && !m.hasLeft {
		m.changed.Wait()
	}

	switch {
	case r.arrived < m.size && m.failsAt > 0: // the peer that has left was further
		return nil, ErrBroken
	case r.arrived < m.size:
		return nil, errLeft
	case slices.ContainsFunc(r.names, func(other string) bool { return other != r.names[0] }):
		return nil, fmt.Errorf("a collective differs among the ranks: %q", r.names)
	}
	return r.parts, nil
}
