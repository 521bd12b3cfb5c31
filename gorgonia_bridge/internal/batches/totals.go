package batches

import (
	"maps"
	"math"
	"slices"
)

// A total is a variable to which the body of a loop adds. Each run of the body gets it with the sum of the call so far,
// and what the run adds before its last Step is summed with the gradients. So it counts exactly if its batch does.
// Between runs the variable has its value from before the call, and at the end of the call it gets the sum.

// A variable is a number of the program, of any type that Total accepts.
type variable struct {
	at  any // the pointer
	get func() float64
	set func(float64)
}

func variableOf[T int | int64 | float32 | float64](at *T) variable {
	return variable{at, func() float64 { return float64(*at) }, func(x float64) { *at = T(x) }}
}

// Total implements the method of bridge.Ring.
func (r *Ring) Total(name string, number any) {
	if r.call != nil {
		r.Fail(refuse("Total(%q) was called inside a loop over Batches: call it before that loop", name))
		return
	}

	// Under two names, each addition would count twice.
	maps.DeleteFunc(r.totals, func(_ string, v variable) bool { return v.at == number })

	switch at := number.(type) {
	case *int:
		r.totals[name] = variableOf(at)
	case *int64:
		r.totals[name] = variableOf(at)
	case *float32:
		r.totals[name] = variableOf(at)
	case *float64:
		r.totals[name] = variableOf(at)
	default:
		r.Fail(refuse("Total(%q) got a %T: pass a pointer to an int, an int64, a float32 or a float64", name, number))
	}
}

// callTotals has the sum of each total over the committed steps of a call, by its name. The sums are stored as their
// bits, because they may be NaN.
type callTotals map[string]uint64

func zeroTotals(variables map[string]variable) callTotals {
	zeros := callTotals{}
	for name := range variables {
		zeros[name] = 0
	}
	return zeros
}

// names returns the names in the order of a ballot.
func (ts callTotals) names() []string { return slices.Sorted(maps.Keys(ts)) }

func (ts callTotals) of(name string) float64 { return math.Float64frombits(ts[name]) }

// add adds the totals of a ballot.
func (ts callTotals) add(terms []float64) {
	for i, name := range ts.names() {
		ts[name] = math.Float64bits(ts.of(name) + terms[i])
	}
}

// A loan is a total during one run of the body.
type loan struct {
	variable
	// before is its value outside of the body, and counted its value when its additions were last counted.
	before, counted float64
}

// lendTotals gives each total the sum of the call so far, for one run of the body.
func (c *call) lendTotals() (takeBack func()) {
	r := c.ring
	c.loans = map[string]*loan{}
	for name, v := range r.totals {
		l := &loan{variable: v, before: v.get()}
		if c.step != nil { // during a probe, the state may be that of the last call
			v.set(l.before + r.state.Totals.of(name))
		}
		l.counted = v.get()
		c.loans[name] = l
	}

	return func() {
		for _, l := range c.loans {
			l.set(l.before)
		}
	}
}

// countTotals adds what the body has added since the last count to the totals of a ballot.
func (c *call) countTotals(terms []float64) {
	for i, name := range c.ring.state.Totals.names() {
		if l := c.loans[name]; l != nil && l.hasChanged() {
			terms[i] += l.get() - l.counted
			l.counted = l.get()
		}
	}
}

func (l *loan) hasChanged() bool { return math.Float64bits(l.get()) != math.Float64bits(l.counted) }

// checkLateTotals refuses an addition after the step has been committed. If this peer died, no other could repeat it.
func (c *call) checkLateTotals() error {
	for name, l := range c.loans {
		if l.hasChanged() {
			return refuse("the total %q has changed after Step (%s): add to it between RunAll and the last Step of the body", name, c.site)
		}
	}
	return nil
}

// adoptTotals is called when a state has been installed, which may lack totals of this program.
func (c *call) adoptTotals(isStarting bool) error {
	state := &c.ring.state
	if state.Totals == nil {
		state.Totals = callTotals{}
	}

	for name := range c.ring.totals {
		if _, isKnown := state.Totals[name]; isKnown {
			continue
		}
		if !isStarting {
			return refuse("this program has called Total(%q), which has not happened %s", name, elsewhere)
		}

		state.Totals[name] = 0
		if state.Next > 0 {
			c.ring.warnOfProgram("the checkpoint has no total %q, so in this call of Batches that leaves out the first %d batches", name, state.Next)
		}
	}
	return nil
}

// deliverTotals gives the program the sums of a finished call.
func (c *call) deliverTotals() {
	for name, v := range c.ring.totals {
		v.set(v.get() + c.ring.state.Totals.of(name))
	}
}
