package solver

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"slices"

	"github.com/ringrun/ringrun/elastic/loop/state"
)

// Save serializes the optimizer state, without the options, for checkpoints and for peers that join
// a run. After the same steps it writes the same bytes on all peers:
//
//	+--------+---------+-----------+-------+---------+--------+-------+
//	| "RRSO" | version | algorithm | steps | skipped | in row | count |
//	+--------+---------+-----------+-------+---------+--------+-------+
//	| count × (name, steps, size of an element, length, elements)     |
//	+----------------------------------------+------------------------+
//	| CRC-32C of all the above               |
//	+----------------------------------------+
//
// The parameters are in the order of their names; of each there are as many
// arrays of elements, one after another, as the algorithm keeps. Integers are
// little-endian: version uint16, CRC and count uint32, size uint8 (4: float32,
// 8: float64), the others uint64; algorithm and names are uint16 length, bytes.
// Readers refuse any version but their own.
func (s *Solver) Save(w io.Writer) error {
	if s.err != nil {
		return s.err
	}
	e := state.NewEncoder(w, stateMagic, stateVersion)
	e.Name(s.algorithm.name)
	e.Uint(8, uint64(s.steps))
	e.Uint(8, uint64(s.skipped))
	e.Uint(8, uint64(s.inARow))
	e.Uint(4, uint64(len(s.slots)))
	for _, name := range slices.Sorted(maps.Keys(s.slots)) {
		sl := s.slots[name]
		e.Name(name)
		e.Uint(8, uint64(sl.steps))
		e.Uint(1, uint64(sl.size))
		e.Uint(8, uint64(sl.len))
		for _, a := range sl.kept {
			e.Array(a)
		}
	}
	if err := e.Close(); err != nil {
		return fmt.Errorf("solver: save state: %w", err)
	}
	return nil
}

// Load replaces the state by one that Save wrote, in this process or another. Only the next Step
// checks the sizes against the model. Errors about the content wrap ErrState, and change nothing.
func (s *Solver) Load(r io.Reader) error {
	if s.err != nil {
		return s.err
	}
	d := state.NewDecoder(r, "solver", ErrState)
	d.Begin(stateMagic, stateVersion, "")
	if name := d.Name(); name != s.algorithm.name {
		d.Fail("it was saved by %q, but this optimizer is %q", name, s.algorithm.name)
	}
	steps, skipped, inARow := readCount(d), readCount(d), readCount(d)
	slots := readSlots(d, len(s.algorithm.keeps))
	if err := d.Close(); err != nil {
		return err
	}
	s.steps, s.skipped, s.inARow, s.slots = steps, skipped, inARow, slots
	return nil
}

const (
	stateMagic   = "RRSO"
	stateVersion = 1
)

// ErrState reports a saved state that is damaged or does not match this optimizer.
var ErrState = errors.New("solver: the saved state is damaged or does not match this optimizer")

// A Record is the optimizer state of one parameter, as [Solver.State] returns it.
type Record struct {
	// Steps is the number of steps that have updated the parameter.
	Steps int

	// Values holds the state arrays, each in the parameter's memory order. Depending on the algorithm, the
	// keys are "velocity", "mean" and "square".
	Values map[string][]float64
}

// State returns a copy of the state, by the names of the parameters.
func (s *Solver) State() map[string]Record {
	out := make(map[string]Record, len(s.slots))
	for name, sl := range s.slots {
		r := Record{Steps: sl.steps, Values: make(map[string][]float64)}
		for i, what := range s.algorithm.keeps {
			values := make([]float64, sl.len)
			for k := range values {
				values[k] = sl.kept[i].At(k)
			}
			r.Values[what] = values
		}
		out[name] = r
	}
	return out
}

// readSlots reads the slots, each with that many state arrays.
func readSlots(d *state.Decoder, arrays int) map[string]*slot {
	slots := make(map[string]*slot)
	last := ""
	for range d.Uint(4) {
		sl := &slot{name: d.Name(), steps: readCount(d), size: int(d.Uint(1)), len: readCount(d)}
		switch {
		case d.Err() != nil:
		case sl.name <= last:
			d.Fail("parameter %q comes after %q, but the names must be sorted", sl.name, last)
		case sl.size != 4 && sl.size != 8:
			d.Fail("parameter %q has elements of %d bytes", sl.name, sl.size)
		case sl.len == 0:
			d.Fail("parameter %q has no elements", sl.name)
		}
		for range arrays {
			sl.kept = append(sl.kept, d.Array(sl.size, sl.len))
		}
		if d.Err() != nil {
			return nil
		}
		slots[sl.name] = sl
		last = sl.name
	}
	return slots
}

// readCount reads a number that an int can hold.
func readCount(d *state.Decoder) int {
	n := d.Uint(8)
	if n > math.MaxInt {
		d.Fail("a count of %d is too large", n)
		return 0
	}
	return int(n)
}
