package solver

import "gorgonia.org/gorgonia"

// A Stepper is a solver with a fast Step; see StepperOf. It can also make a step in parts, which
// is the subject of this file. Nothing in this module does that.
type Stepper interface {
	gorgonia.Solver

	// Begin begins a step with complete gradients. Nothing has moved yet.
	//
	// Deprecated: Use Step.
	Begin(model []gorgonia.ValueGrad) (*Pending, error)

	// Open begins a step that peers share, each of which has a part of the gradients: before
	// Update each calls Look for its part, they add up what they have Seen, and call Decide.
	//
	// Deprecated: Use Step.
	Open(model []gorgonia.ValueGrad) (*Pending, error)
}

// Begin begins a Step that is made in parts.
//
// Deprecated: Use Step.
func (s *Solver) Begin(model []gorgonia.ValueGrad) (*Pending, error) {
	p, err := s.Open(model)
	if err != nil {
		return nil, err
	}
	if err := p.Decide(s.look()); err != nil {
		p.End()
		return nil, err
	}
	return p, nil
}

// Open begins a Step of which the caller decides what it does; see Stepper.
//
// Deprecated: Use Step.
func (s *Solver) Open(model []gorgonia.ValueGrad) (*Pending, error) {
	if err := s.open(model); err != nil {
		return nil, err
	}
	return &Pending{solver: s, work: s.work}, nil
}

func (s *adapter) Begin(model []gorgonia.ValueGrad) (*Pending, error) {
	p, err := s.Open(model)
	if err != nil {
		return nil, err
	}
	return p, p.Decide(Seen{})
}

func (s *adapter) Open(model []gorgonia.ValueGrad) (*Pending, error) {
	if err := s.open(model); err != nil {
		return nil, err
	}
	return &Pending{adapter: s, work: s.work}, nil
}

// A Pending is a step in progress. After Decide, Update moves any ranges of elements, in any order,
// and End ends the step. However it is cut into ranges, it ends with the same bits.
//
// A solver makes one step at a time. Parameters are counted as in the model, elements in the order
// of memory. Different ranges may be updated at the same time, but not if Whole.
//
// Deprecated: Use Step.
type Pending struct {
	solver  *Solver // one of these two is nil
	adapter *adapter

	work             []item
	decided, skipped bool
}

// Len returns how many parameters there are.
func (p *Pending) Len() int { return len(p.work) }

// Elements returns how many elements a parameter has.
func (p *Pending) Elements(i int) int { return p.work[i].w.Len() }

// Kept returns the memory of the solver's state for a parameter: nothing, a velocity or a mean
// square, or a mean and a mean square. Update changes the same range there as in the parameter.
func (p *Pending) Kept(i int) [2]Elements {
	return [2]Elements{Elements(p.work[i].kept[0]), Elements(p.work[i].kept[1])}
}

// Whole reports whether Update takes only whole parameters, as for LARS and LAMB.
func (p *Pending) Whole() bool { return p.solver != nil && p.solver.algorithm.scratch }

// Look examines the gradient of elements lo to hi of a parameter.
func (p *Pending) Look(i, lo, hi int) Seen {
	switch g := p.work[i].g.Part(lo, hi); {
	case p.solver == nil: // Gorgonia's solvers take any gradient
	case !sound(g):
		return Seen{Unsound: i + 1}
	case p.solver.hyper.norm > 0:
		return Seen{Squares: sumOfSquares(g)}
	}
	return Seen{}
}

// And returns what has been seen of two parts. All peers must add them in the same order.
func (s Seen) And(t Seen) Seen {
	if s.Unsound == 0 || t.Unsound != 0 && t.Unsound < s.Unsound {
		s.Unsound = t.Unsound
	}
	s.Squares += t.Squares
	return s
}

// Decide settles what the step does, by what has been seen of all gradients. It fails if too many
// steps were skipped.
func (p *Pending) Decide(seen Seen) error {
	p.decided, p.skipped = true, seen.Unsound > 0
	if p.solver == nil {
		return nil
	}
	return p.solver.decide(seen)
}

// Skipped reports whether it was decided that nothing moves. Update then does nothing.
func (p *Pending) Skipped() bool { return p.skipped }

// Update moves elements lo to hi of a parameter, each once in a step.
func (p *Pending) Update(i, lo, hi int) {
	switch it := &p.work[i]; {
	case !p.decided:
		panic("solver: Update before Decide")
	case p.Whole() && (lo != 0 || hi != it.w.Len()):
		panic("solver: Update of a part, where the solver needs whole parameters")
	case p.skipped || lo >= hi:
	case p.solver != nil:
		p.solver.update(it, lo, hi)
	default:
		p.adapter.update(it, lo, hi)
	}
}

// End counts the step and zeroes the gradients. It is called when all parameters have moved.
func (p *Pending) End() {
	switch {
	case !p.decided:
	case p.solver != nil:
		p.solver.count(p.skipped)
	default:
		p.adapter.native.Count()
	}
	for _, it := range p.work {
		it.g.Zero()
	}
	p.Drop()
}

// Drop abandons the step: it is not counted, and gradients stay. What was updated remains so.
func (p *Pending) Drop() {
	clear(p.work)
	p.work, p.decided, p.skipped = nil, false, false
}
