package bridge

import (
	"bytes"
	"io"
	"math"
	"slices"

	"github.com/ringrun/ringrun/elastic/local"
	"github.com/ringrun/ringrun/elastic/loop/array"
)

// A roundState is what local steps add to a ringState. A peer's weights and solver are then its own, but another peer
// may fetch the state at any time. So the state has these in their place:
//
//	weights, running statistics, schedule   as after the last round
//	the solver's moments                    as after the last whole round, or at the start of the call
//
// It has its zero value without local steps.
type roundState struct {
	// turn is that of the last call, and outer belongs to its Adapter.
	turn     *turn
	outer    *local.Outer
	schedule schedule

	// isInCall is set while the turn's solver may differ between peers.
	isInCall bool
	// agreed has the values that the round in progress has begun with. It is nil between rounds.
	agreed map[*knownTensor]array.Array
}

// beginCall starts from the weights and the solver as the program has left them.
func (s *roundState) beginCall(t *turn) error {
	if t != s.turn { // the state has had no velocity for this loop
		return s.open(t, nil)
	}
	s.outer.Rebase()
	return s.noteSolver()
}

// open starts from the present weights and solver, and from the saved state of an outer optimizer, which may be empty.
func (s *roundState) open(t *turn, savedOuter []byte) error {
	outer, err := t.adapter.Outer()
	if err != nil {
		return refusal{err}
	}
	if err := outer.Load(bytes.NewReader(savedOuter), func() error { return nil }); err != nil {
		return refusal{err}
	}

	s.turn = t
	s.outer = outer
	return s.noteSolver()
}

func (s *roundState) noteSolver() error {
	s.isInCall = true
	s.schedule = scheduleOf(s.turn.solver)
	s.schedule.applyTo(s.turn.solver) // the probe of another batch may have set other options
	return s.turn.adapter.Kept()
}

// install continues from a state whose tensors and solvers are loaded. It may be of a run without local steps.
func (s *roundState) install(t *turn, saved *savedState) error {
	if err := s.open(t, saved.outer); err != nil || saved.Schedule == nil {
		return err
	}

	// A resumed program may have other initial options, which then hold; see ringSolver.load.
	hasSameOptions := func(record solverRecord) bool {
		return record.ID == t.solver.id && slices.Equal(record.Options, t.solver.inner.options)
	}
	if slices.ContainsFunc(saved.Solvers, hasSameOptions) && len(saved.Schedule.Options) == len(s.schedule.Options) {
		s.schedule.Options = saved.Schedule.Options
	}
	s.schedule.Steps = saved.Schedule.Steps
	s.schedule.applyTo(t.solver)
	return nil
}

func (s *roundState) beginRound(norms normStatistics) {
	s.agreed = map[*knownTensor]array.Array{}
	for i, t := range s.turn.weights {
		s.agreed[t] = array.Over(s.outer.Anchor(i).Bytes(), t.memory.Size())
	}
	for _, t := range norms {
		s.agreed[t] = cloneArray(t.elements())
	}
}

func (s *roundState) commitRound(next schedule) {
	s.schedule = next
	s.agreed = nil
}

// abandonRound returns to the start of the round, unless that was committed. The solver keeps its moments.
func (s *roundState) abandonRound() {
	for t, value := range s.agreed {
		t.elements().CopyFrom(value)
	}
	s.schedule.applyTo(s.turn.solver)
	s.agreed = nil
}

// restoreNorms returns to the running statistics from the start of the round.
func (s *roundState) restoreNorms() {
	for t, value := range s.agreed {
		if t.kind == statisticTensor {
			t.elements().CopyFrom(value)
		}
	}
}

// withAgreedModel calls f while the tensors have the values from the start of the round.
func (s *roundState) withAgreedModel(f func() error) error {
	for t, value := range s.agreed {
		defer preserve([]*knownTensor{t})()
		t.elements().CopyFrom(value)
	}
	return f()
}

// tensorWriter returns the function that writes a tensor into the state.
func (s *roundState) tensorWriter(t *knownTensor) func(io.Writer) error {
	if value, isOwn := s.agreed[t]; isOwn {
		return value.Write
	}
	return t.saved().Write
}

// solverWriter returns the function that writes a solver into the state.
func (s *roundState) solverWriter(solver *ringSolver) func(io.Writer) error {
	if !s.isInCall || solver != s.turn.solver {
		return solver.save
	}
	return func(w io.Writer) error { return encodeAlone(w, s.turn.adapter.KeepShared) }
}

// A schedule is the part of a solver that sets its learning rate. The peers agree on it in every round.
type schedule struct {
	// Options has the bits of the float options of one of Gorgonia's solvers.
	Options []uint64 `json:"options,omitempty"`
	// Steps is the count of a steppedSolver.
	Steps int `json:"steps"`
}

// A steppedSolver computes its learning rate from the number of its steps, as those of package solver do.
type steppedSolver interface {
	Steps() int
	SetSteps(n int)
}

func scheduleOf(solver *ringSolver) schedule {
	s := schedule{Options: bitsOfAll(solver.agreed)}
	if stepped, ok := solver.inner.solver.(steppedSolver); ok {
		s.Steps = stepped.Steps()
	}
	return s
}

func (s schedule) applyTo(solver *ringSolver) {
	for i, bits := range s.Options {
		solver.agreed[i] = math.Float64frombits(bits)
	}
	solver.inner.tuning.set(solver.agreed)

	if stepped, ok := solver.inner.solver.(steppedSolver); ok {
		stepped.SetSteps(s.Steps)
	}
}

func bitsOfAll(values []float64) (bits []uint64) {
	for _, value := range values {
		bits = append(bits, math.Float64bits(value))
	}
	return bits
}
