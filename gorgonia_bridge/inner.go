package bridge

import (
	"fmt"
	"math"
	"slices"
	"strings"

	"gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/native"
	ours "github.com/ringrun/ringrun/gorgonia_bridge/solver"
)

// inner wraps the solver (optimizer) that the program has given to Bridge.Solver. It is either one of
// Gorgonia's, whose unexported options and state the bridge reaches through package native, or one that
// saves its own state. This file also keeps the solver's options equal on all peers: see tuning.
type inner struct {
	solver  gorgonia.Solver // nil before Bridge.Solver
	stepper gorgonia.Solver // computes its steps: see solver.StepperOf
	err     error           // why it cannot be used
	zeroes  bool            // it zeroes the gradients that it has used

	// Only for one of Gorgonia's solvers.
	native  *native.Solver
	options []string // its options when it was wrapped
	tuning  tuning
}

func newInner(s gorgonia.Solver) inner {
	in := inner{solver: s, stepper: s, zeroes: true} // as Gorgonia's do
	if _, own := s.(elastic.State); own {
		_, in.zeroes = s.(*ours.Solver)
	} else if n, err := native.Open(s); err != nil {
		in.err = fmt.Errorf("bridge: %w", err)
	} else {
		in.native, in.options, in.tuning = n, optionsOf(n.Numbers()), tuningOf(n)
	}
	if fast := ours.StepperOf(s); fast != nil {
		in.stepper = fast
	}
	return in
}

// state returns the solver if it saves its state itself, or nil.
func (in *inner) state() elastic.State {
	s, _ := in.solver.(elastic.State)
	return s
}

// name returns the description that peers compare.
func (in *inner) name() string {
	if s, ok := in.solver.(fmt.Stringer); ok && in.state() != nil {
		return s.String()
	}
	return in.typeName()
}

// typeName returns "" for no solver.
func (in *inner) typeName() string {
	if in.solver == nil {
		return ""
	}
	return fmt.Sprintf("%T", in.solver)
}

// setOptions sets the options of a Gorgonia solver after a checkpoint was loaded. then lists the
// initial options of the program that wrote the checkpoint. An option with the same initial value in
// this program keeps its saved value, which a schedule may have set. Any other option gets its value
// in mine, from before the load.
func (in *inner) setOptions(mine, saved []native.Number, then []string) {
	numbers := slices.Clone(saved)
	for _, option := range in.options {
		at := slices.IndexFunc(numbers, func(n native.Number) bool { return strings.HasPrefix(option, n.Name+" ") })
		if !slices.Contains(then, option) {
			numbers[at] = mine[at]
		}
	}
	in.native.SetNumbers(numbers)
	in.tuning.resumed = in.tuning.rate()
}

// optionsOf returns the options among the numbers of a solver of Gorgonia, each as "eta 0.001".
func optionsOf(numbers []native.Number) []string {
	out := []string{}
	for _, n := range numbers {
		if n.Name != "iter" { // the step counter
			out = append(out, n.String())
		}
	}
	return out
}

// A tuning keeps the float options of one of Gorgonia's solvers equal on all peers. Many loops set
// the learning rate in every step from their own counter, which starts at 0 in a peer that joins
// later. So all peers use the options of one peer: see adapter.Tuned.
type tuning struct {
	names []string
	at    []*float64 // the solver's fields

	follows bool    // the last step used another peer's values, which differed from this peer's
	warned  bool    // the user has been warned of that
	resumed float64 // the rate at which a checkpoint was written, until the first step after it; 0: none
}

const rateName = "eta"

func tuningOf(s *native.Solver) (t tuning) {
	t.names, t.at = s.Floats()
	return t
}

// rate returns the learning rate, or 0.
func (t *tuning) rate() float64 {
	if i := slices.Index(t.names, rateName); i >= 0 {
		return *t.at[i]
	}
	return 0
}

// Numbers returns the float options of the solver.
func (gs *gradients) Numbers() []float64 { return gs.inner.tuning.values() }

// set is the reverse of values.
func (t *tuning) set(values []float64) {
	for i, at := range t.at {
		*at = values[i]
	}
}

func (t *tuning) values() []float64 {
	all := make([]float64, len(t.at))
	for i, at := range t.at {
		all[i] = *at
	}
	return all
}

// Use sets the float options to the values that all peers use in this step.
func (gs *gradients) Use(numbers []float64, mine bool) {
	if text := gs.inner.tuning.use(numbers, mine); text != "" {
		gs.warn("bridge: " + text + ". If the program counts steps itself, for example for a learning rate schedule, its counter has restarted at 0: take the number of steps from Group.Steps")
	}
}

// use sets the options, and returns a warning or "".
func (t *tuning) use(numbers []float64, mine bool) (warning string) {
	own, before := t.rate(), t.resumed
	if t.resumed = 0; before > 0 && own > 0 && math.Abs(math.Log(own/before)) > math.Log(1.5) {
		warning = fmt.Sprintf("the learning rate is %v in the first step after resuming, but was %v when the checkpoint was written", own, before)
	}
	if mine && t.follows {
		warning = fmt.Sprintf("the learning rate is %v from now on, which is this peer's value, because the peer that set it for the group has left", own)
	}
	t.follows = false
	for i, at := range t.at {
		if *at == numbers[i] || math.IsNaN(numbers[i]) {
			continue
		}
		if t.follows = true; !t.warned {
			t.warned = true
			name := t.names[i]
			if name == rateName {
				name = "learning rate"
			}
			warning = fmt.Sprintf("the %s is %v here but %v on the peer that joined first, whose value all peers use", name, *at, numbers[i])
		}
		*at = numbers[i]
	}
	return warning
}
