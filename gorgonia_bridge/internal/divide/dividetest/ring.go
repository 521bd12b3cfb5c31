package dividetest

import (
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
	rounds  []*round
	hasLeft bool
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

func (m *member) exchange(name string, mine []byte) ([][]byte, error) {
	m.calls++
	if m.failsAt > 0 && m.calls >= m.failsAt {
		return nil, ErrBroken
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.rounds) < m.calls {
		m.rounds = append(m.rounds, &round{names: make([]string, m.size), parts: make([][]byte, m.size)})
	}
	r := m.rounds[m.calls-1]
	r.names[m.rank], r.parts[m.rank] = name, slices.Clone(mine)
	r.arrived++
	m.changed.Broadcast()

	for r.arrived < m.size && !m.hasLeft {
		m.changed.Wait()
	}
	switch {
	case r.arrived < m.size:
		return nil, errLeft
	case slices.ContainsFunc(r.names, func(other string) bool { return other != name }):
		return nil, fmt.Errorf("collective %d differs among the ranks: %q", m.calls, r.names)
	}
	return r.parts, nil
}
