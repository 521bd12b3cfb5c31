// Package readable has the rule for which nodes have a value after a pass, and the stand-in that the others get.
//
// A pass that trains leaves these nodes readable: the variables and their gradients, all scalars, what gorgonia.Read names, and
// the predictions. Any other pass leaves every node readable that the program has built.
//
//	readable.go     the rule
//	predictions.go  which nodes are predictions
//	standin.go      the value of a node that is not readable
package readable

import (
	"slices"

	"gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/unexported"
)

// A Rule has the answers for the nodes of one machine.
type Rule struct {
	// Trains is set if the machine computes the gradient of a variable.
	Trains bool

	facts map[*gorgonia.Node]*facts
}

type facts struct {
	kind       string
	isReadable bool
	// isBackward is set if the node belongs to the backward pass, or is computed from that.
	isBackward bool
	// isDifferentiated is set if the machine computes the node's gradient.
	isDifferentiated bool
	// isTerm is set if the node is a scalar term that Gorgonia has added for a gradient.
	isTerm bool

	predictionFacts
}

// For applies the rule to the nodes of a machine. Operands must come before their readers.
func For(nodes gorgonia.Nodes) Rule {
	r := Rule{facts: make(map[*gorgonia.Node]*facts, len(nodes))}
	all := make([]facts, len(nodes))
	for i, n := range nodes {
		all[i].kind = unexported.Kind(n.Op())
		r.facts[n] = &all[i]
	}
	for i, n := range nodes {
		all[i].isDifferentiated = r.facts[n.Deriv()] != nil
		r.Trains = r.Trains || (n.IsVar() && all[i].isDifferentiated)
	}

	if r.Trains {
		r.markResultsOfTraining(nodes)
		r.markPredictions(nodes)
	} else {
		r.markAllBuilt(nodes)
	}
	for i, n := range nodes {
		if all[i].kind == "readOp" {
			r.facts[unexported.Operands(n)[0]].isReadable = true
		}
	}
	return r
}

// IsReadable reports whether a node has a value after a pass.
func (r Rule) IsReadable(n *gorgonia.Node) bool { return r.facts[n].isReadable }

// IsBackward reports whether a node belongs to the backward pass, or is computed from that.
func (r Rule) IsBackward(n *gorgonia.Node) bool { return r.facts[n].isBackward }

// markResultsOfTraining marks the variables, their gradients and the scalars.
func (r Rule) markResultsOfTraining(nodes gorgonia.Nodes) {
	for _, n := range nodes {
		f := r.facts[n]
		if n.IsVar() && f.isDifferentiated {
			r.facts[n.Deriv()].isReadable = true
		}

		operands := unexported.Operands(n)
		if len(operands) > 0 && !f.isDifferentiated {
			f.isBackward = len(n.DerivOf()) > 0 || unexported.IsMarkedAsGradient(n) || r.any(operands, func(x *facts) bool { return x.isBackward })
		}

		// Gorgonia also differentiates by each constant factor. That takes a sum over a whole tensor, which no program can reach.
		if unexported.IsMarkedAsGradient(n) && len(n.DerivOf()) == 0 && !f.isDifferentiated {
			f.isTerm = f.kind == "sumOp" || r.any(operands, func(x *facts) bool { return x.isTerm })
		}
		f.isReadable = f.isReadable || n.IsVar() || (n.IsScalar() && !f.isTerm)
	}
}

// markAllBuilt leaves out only the large nodes within gorgonia.Conv2d, which a faster op replaces.
func (r Rule) markAllBuilt(nodes gorgonia.Nodes) {
	isInner := make(map[*gorgonia.Node]bool)
	for _, n := range nodes {
		kind := r.facts[n].kind
		isLarge := kind == "im2colOp" || kind == "linAlgBinOp" || (kind == "reshapeOp" && isInner[unexported.Operands(n)[0]])
		isInner[n] = isLarge && unexported.IsOfConvolution(n)
		r.facts[n].isReadable = !isInner[n]

		// Gorgonia has only one node for equal expressions, so the program may have built the same.
		for _, operand := range unexported.Operands(n) {
			if isInner[operand] && !unexported.IsOfConvolution(n) {
				r.facts[operand].isReadable = true
			}
		}
	}
}

func (r Rule) any(nodes gorgonia.Nodes, holds func(*facts) bool) bool {
	return slices.ContainsFunc(nodes, func(n *gorgonia.Node) bool { return holds(r.facts[n]) })
}
