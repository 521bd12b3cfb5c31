package divide

import (
	"errors"
	"reflect"
	"slices"

	"gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/unexported"
)

// A Machine stands for one of Gorgonia's machines that has the Option. Only one goroutine at a time may use it, and the machines
// that have adopted it.
type Machine struct {
	source    *gorgonia.ExprGraph
	evaluates bool

	// receivers is nil unless the machine has the hooks of Whole.
	receivers *receivers

	// These are set only for a Lisp machine.
	lisp        gorgonia.VM
	lispWeights gorgonia.Nodes

	*derived
}

// derived has all that follows from the graph and the options of a tape machine. Its parts are computed on first use.
type derived struct {
	graph *graph
	alone *wholePass
	plan  *Plan
	part  *Part
}

// Bits of a machine's runFlags and logFlags.
const (
	runsBackward    = 1 << 1
	watchesNaN      = 1 << 2
	watchesInf      = 1 << 3
	watchesPointers = 1 << 4
	traces          = 1 << 6
	bindsGradients  = 1 << 7
)

// newMachine reads a tape machine that has compiled its program. It keeps no reference to that.
func newMachine(vm reflect.Value) *Machine {
	program := unexported.Field(vm, "p").Elem()
	g := newGraph(unexported.Field(program, "sorted").Interface().(gorgonia.Nodes))
	g.findInPlace(program)
	g.inspector = newInspector(vm)
	if vm.FieldByName("runFlags").Uint()&bindsGradients != 0 {
		g.accumulate(unexported.Field(vm, "bindNodesDV").Interface().(gorgonia.Nodes))
	}

	return &Machine{
		source:    unexported.Field(program, "g").Interface().(*gorgonia.ExprGraph),
		evaluates: vm.FieldByName("evalMode").Bool(),
		derived:   &derived{graph: g},
	}
}

func newLispMachine(vm gorgonia.VM, weights gorgonia.Nodes) *Machine {
	source := unexported.Field(reflect.ValueOf(vm).Elem(), "g").Interface().(*gorgonia.ExprGraph)
	return &Machine{source: source, lisp: vm, lispWeights: weights}
}

// Graph returns the graph, or the subgraph, that the machine computes.
func (m *Machine) Graph() *gorgonia.ExprGraph { return m.source }

// IsLisp reports whether it is a Lisp machine.
func (m *Machine) IsLisp() bool { return m.lisp != nil }

// Evaluates reports whether the machine has the option gorgonia.EvalMode.
func (m *Machine) Evaluates() bool {
	if m.IsLisp() {
		return reflect.ValueOf(m.lisp).Elem().FieldByName("evalMode").Bool()
	}
	return m.evaluates
}

// Trains reports whether the machine computes the gradient of a variable.
func (m *Machine) Trains() bool {
	if m.IsLisp() {
		return reflect.ValueOf(m.lisp).Elem().FieldByName("runFlags").Uint()&runsBackward != 0
	}
	return len(m.graph.weights) > 0
}

// Accumulated returns the variables to whose gradients a pass adds, in the order of the graph. For a Lisp machine, which adds to
// all, they are the weights of Option. The caller must not change the list.
func (m *Machine) Accumulated() gorgonia.Nodes {
	if m.IsLisp() {
		return m.lispWeights
	}
	return m.graph.accumulated
}

// RunAlone makes the whole pass in this process, and delivers it. A Lisp machine ignores the seed.
func (m *Machine) RunAlone(seed uint64) error {
	if m.IsLisp() {
		return m.lisp.RunAll()
	}

	if isDynamic := m.graph.hasResizedSlice(); m.alone == nil || m.alone.schedule.isDynamic != isDynamic {
		m.alone = newWholePass(m.graph, isDynamic, m.receivers)
	}
	return m.alone.run(seed)
}

// Plan returns how the pass of a tape machine that trains is divided, and nil for any other machine.
//
// It is the same on all peers that have the same Fingerprint, whatever their number. It changes only if the program moves a slice
// in a way that the plan cannot follow; its Gradients stay the same even then.
func (m *Machine) Plan() *Plan {
	if m.IsLisp() || !m.Trains() {
		return nil
	}

	if m.plan == nil || !m.plan.schedule.holds() {
		m.plan = newPlan(m.graph)
		m.part = nil
	}
	return m.plan
}

// Part returns this peer's part of the pass. It is the same as before while the peers keep their rows. Otherwise the machine drops
// the old one.
func (m *Machine) Part(s Share) (*Part, error) {
	plan := m.Plan()
	if plan == nil {
		return nil, errors.New("divide: only a tape machine that trains has parts")
	}
	if m.part != nil && m.part.share.equals(s) {
		return m.part, nil
	}

	place, err := placeOf(s, plan)
	if err != nil {
		return nil, err
	}
	if m.part == nil || !m.part.place.equals(place) {
		m.part = nil // its memory can be collected while the next one gets its own
		if m.part, err = newPart(plan, place); err != nil {
			return nil, err
		}
	}

	m.part.share = s
	m.part.share.Weights = slices.Clone(s.Weights)
	return m.part, nil
}

// Fingerprint returns a hash of what a pass takes from the graph besides its variables: the structure, the constants, and the present
// bounds of slices and modes of ops. It is equal in all processes, and 0 for a Lisp machine.
func (m *Machine) Fingerprint() uint64 {
	if m.IsLisp() {
		return 0
	}
	return m.graph.fingerprint()
}

// Adopt makes m use the plan and the compiled passes of an earlier machine, if that has the same unchanged graph and the same
// options. Otherwise it does nothing.
func (m *Machine) Adopt(earlier *Machine) {
	if earlier != nil && !m.IsLisp() && !earlier.IsLisp() && m.graph.equals(earlier.graph) {
		m.derived = earlier.derived
	}
}
