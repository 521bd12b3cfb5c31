package divide

import (
	"iter"
	"maps"
	"slices"
	"strings"

	"gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/unexported"
)

// A Plan describes how the pass of a machine is divided. The caller must not change it.
type Plan struct {
	// Rows is the number of rows that the peers share, or 0 if nothing is divided.
	Rows int

	// Undivided is for the user. It has a sentence for each kind of op that is computed whole although it has rows, or one that
	// says why nothing is divided.
	Undivided []string

	// Variables are all that the pass reads, in the order of the graph.
	Variables []Variable
	// Gradients are those of the variables that are tensors, in the order in which they become ready.
	Gradients []Gradient

	// Waits is set if Compute may call Ring.Sum or Ring.Gather. Gathers is set if it does so for anything but a sum of terms or batch norm.
	Waits, Gathers bool

	// ReadsRows is set if gorgonia.Read names a node that has rows.
	ReadsRows bool

	schedule *schedule
	// weights has the variable of each of the Gradients.
	weights []*node
}

// A Variable is a node without an op.
type Variable struct {
	Node *gorgonia.Node
	// IsCut is set if the variable has rows. Some op may still read all of it.
	IsCut bool
}

// A Gradient describes that of one variable.
type Gradient struct {
	// Node is the variable. Name is "" if it has none.
	Node  *gorgonia.Node
	Name  string
	Shape []int
	// Size is that of an element in bytes, 4 or 8.
	Size int
}

func newPlan(g *graph) *Plan {
	s := newSchedule(divisionOf(g))
	p := &Plan{Rows: s.rows, schedule: s}
	p.findVariables()

	for _, w := range g.weights {
		if len(w.shape) > 0 {
			p.weights = append(p.weights, w)
			p.Gradients = append(p.Gradients, Gradient{w.source, unexported.Name(w.source), w.source.Shape(), w.elementBytes()})
		}
	}

	for _, step := range s.steps {
		p.Gathers = p.Gathers || step.gathers()
		p.Waits = p.Waits || step.gathers() || step.sums() || step.isCutNorm()
		p.explain(step)
	}
	if s.rows == 0 {
		p.Undivided = []string{"one peer computes the whole batch, because " + s.why}
	}

	p.ReadsRows = slices.ContainsFunc(s.shown, func(x shownStep) bool { return len(x.node.targets) > 0 && x.step.as.isCut() })
	return p
}

// RuledOps returns the types of the ops that have a rule. It is for tests, like DividedOps.
func RuledOps() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(opKinds)), func(name string) bool { return opKinds[name].ruleFor == nil })
}

// DividedOps yields the type of each op that the plan computes from a peer's rows or terms, or takes only some rows of.
func (p *Plan) DividedOps() iter.Seq[string] {
	return func(yield func(string) bool) {
		for _, s := range p.schedule.steps {
			isDivided := s.as != whole && (s.action == compute || s.action == load)
			if isDivided && !yield(s.node.kind) {
				return
			}
		}
	}
}

func (p *Plan) findVariables() {
	s := p.schedule
	isRead := make([]bool, len(s.graph.nodes))
	hasRows := make([]bool, len(s.graph.nodes))
	for _, step := range s.steps {
		isRead[step.node.index] = true
	}
	for _, n := range s.known {
		isRead[n.index] = true
	}

	// The rows may also be a slice of the variable, which each peer takes whole.
	for _, step := range s.steps {
		if base := step.node.viewOf; base != nil && step.as.isCut() {
			hasRows[base.index] = true
		}
	}

	for _, n := range s.graph.nodes {
		if n.isVariable() && isRead[n.index] {
			p.Variables = append(p.Variables, Variable{n.source, hasRows[n.index]})
		}
	}
}

// explain adds a sentence for a step that needs all rows.
func (p *Plan) explain(s *step) {
	if s.action != compute {
		return
	}

	n := s.node
	needsRows := slices.ContainsFunc(s.operands, func(x *step) bool { return x.gathers() && x.operands[0].as.isCut() })
	var sentence string
	switch {
	case s.as == whole && p.schedule.blocked[n] && (needsRows || !n.isFree):
		sentence = n.title() + " is computed whole, because " + n.rule.why
	case needsRows:
		sentence = n.title() + " needs all rows of an operand, because it combines different rows"
	default:
		return
	}

	// A gradient needs no sentence if its op has one.
	op, isGradient := strings.CutPrefix(n.title(), gradientOf)
	isSaid := func(said string) bool { return said == sentence || (isGradient && strings.HasPrefix(said, op+" ")) }
	if !slices.ContainsFunc(p.Undivided, isSaid) {
		p.Undivided = append(p.Undivided, sentence)
	}
}
