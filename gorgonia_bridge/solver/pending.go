package solver

import "gorgonia.org/gorgonia"

// A deprecated API that splits Step into phases, so that a caller can shard the update: Open, Look
// (check the gradients), Decide (skip or clip), Update (ranges of elements), End. Nothing in this
// module uses the phases.

// Stepper is for package gorgonia_bridge: it is an optimizer whose Step this package computes; see
// [StepperOf].
type Stepper interface {
	gorgonia.Solver

	// Begin is Open, Look and Decide for complete gradients. It changes no parameter.
	//
	// Deprecated: Use Step.
	Begin(model []gorgonia.ValueGrad) (*Pending, error)

	// Open starts a step that is sharded among peers. Before Update, each peer calls Look on its
	// shard, the peers combine the results with Seen.And, and each calls Decide.
	//
	// Deprecated: Use Step.
	Open(model []gorgonia.ValueGrad) (*Pending, error)
}

// Begin implements [Stepper].
//
// Deprecated: Use Step.
func (s *Solver) Begin(model []gorgonia.ValueGrad) (*Pending, error) {
	p, err := s.Open(model)
	if err != nil {
		return nil, err
	}
	if err := p.Decide(s.checkGradients()); err != nil {
		p.End()
		return nil, err
	}
	return p, nil
}

// Open implements [Stepper].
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

// A Pending is a step in progress. After Decide, Update changes ranges of elements in any order, and
// End completes the step. The result is bit-identical however the ranges are cut.
//
// A solver runs one step at a time. Parameters are indexed as in the model, elements in memory
// order. Distinct ranges may be updated concurrently, unless Whole.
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

// Whole reports whether Update takes only whole parameters, as for LARS, LAMB and SparseAdam.
func (p *Pending) Whole() bool {
	return p.solver != nil && (p.solver.algorithm.scratch || p.solver.algorithm.zeros == skipped)
}

// Look examines the gradient of elements lo to hi of a parameter.
func (p *Pending) Look(i, lo, hi int) Seen {
	switch g := p.work[i].g.Part(lo, hi); {
	case p.solver == nil: // Gorgonia's solvers take any gradient
	case !usableArray(g):
		return Seen{Unsound: i + 1}
	case p.solver.hyper.norm > 0:
		return Seen{Squares: sumOfSquares(g)}
	}
	return Seen{}
}

// And combines the results for two shards. All peers must combine them in the same order.
func (s Seen) And(t Seen) Seen {
	if s.Unsound == 0 || t.Unsound != 0 && t.Unsound < s.Unsound {
		s.Unsound = t.Unsound
	}
	s.Squares += t.Squares
	return s
}

// Decide determines from the combined Seen of all gradients whether the step is skipped, and how it
// is clipped. It fails if too many steps were skipped.
func (p *Pending) Decide(seen Seen) error {
	p.decided, p.skipped = true, seen.Unsound > 0
	if p.solver == nil {
		return nil
	}
	return p.solver.decide(seen)
}

// Skipped reports whether Decide has skipped the step. Update then does nothing.
func (p *Pending) Skipped() bool { return p.skipped }

// Update updates elements lo to hi of parameter i. Each element must be updated once per step.
func (p *Pending) Update(i, lo, hi int) {
	switch it := &p.work[i]; {
	case !p.decided:
		panic("solver: Update was called before Decide")
	case p.Whole() && (lo != 0 || hi != it.w.Len()):
		panic("solver: Update was called for a part of a parameter, but this optimizer needs whole parameters")
	case p.skipped || lo >= hi:
	case p.Whole():
		p.solver.updateWhole(it)
	case p.solver != nil:
		p.solver.update(it, lo, hi)
	default:
		p.adapter.update(it, lo, hi)
	}
}

// End counts the step and zeroes the gradients. Call it after all updates.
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

// Drop abandons the step: it is not counted, gradients are kept, and updates are not undone.
func (p *Pending) Drop() {
	clear(p.work)
	p.work, p.decided, p.skipped = nil, false, false
}
