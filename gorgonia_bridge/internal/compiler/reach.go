package compiler

import (
	"cmp"
	"reflect"
	"slices"

	"gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/unexported"
)

// Which results the user can reach: the value of each node that the user has built, and the gradient of such a node.
// Nothing tells a machine which of them the program will read, so it keeps them all.

// Bits of a tape machine's runFlags and logFlags.
const (
	watchesNaN      = 1 << 2
	watchesInf      = 1 << 3
	watchesPointers = 1 << 4
	traces          = 1 << 6
	bindsGradients  = 1 << 7
)

// readOptions notes the options of a machine that make it look at results.
func (t *tape) readOptions(machine reflect.Value) {
	flags := machine.FieldByName("runFlags").Uint() | machine.FieldByName("logFlags").Uint()
	t.inspects = flags&(watchesNaN|watchesInf|watchesPointers|traces) != 0
	t.weights = expose(machine.FieldByName("bindNodesDV")).Interface().(gorgonia.Nodes)
	t.bindsGradients = flags&bindsGradients != 0
}

// isBound reports whether the machine adds up the gradient of a node. Without a list of weights, it does so for all.
func (t *tape) isBound(n *gorgonia.Node) bool {
	return t.bindsGradients && (len(t.weights) == 0 || slices.Contains(t.weights, n))
}

// addsToGradient reports whether the machine adds the value of a node to a gradient, just after its instruction.
func (t *tape) addsToGradient(n *gorgonia.Node) bool {
	return slices.ContainsFunc(n.DerivOf(), t.isBound)
}

// private reports whether the user could get at the result of an op only by searching the graph.
// That holds for inner nodes, for gradients without a name, and for the size of an axis that is
// repeated. It never holds for the gradient of one of the user's nodes, which can also be an inner node of a broadcast.
// In a Program it holds for all that its caller does not take.
func (t *tape) private(in *instruction) bool {
	if in.request != nil {
		return in.request.Take == nil
	}
	if in.node.Deriv() != nil && t.isBound(in.node) {
		return false
	}
	for _, of := range in.node.DerivOf() {
		if !t.inner[of] || t.isBound(of) {
			return false
		}
	}
	if t.inner[in.node] || unexported.Kind(in.op) == "sizeOp" {
		return true
	}
	return in.fast != nil && t.terms[in.node]
}

// isUnreachable is private, for a result that is computed.
func (t *tape) isUnreachable(in *instruction) bool {
	return t.private(in) && !t.inspects && !t.isMisplaced(in.node)
}

// findTerms finds the nodes that gorgonia.Grad has added.
//
// Gorgonia has only one node for equal expressions. So the user's 1-z in a gated unit is also a term of the gradient of z,
// and is marked like one. But it is older than the gradient by which it is multiplied; IDs grow with each node.
func (t *tape) findTerms() {
	var nodes gorgonia.Nodes
	t.terms = make(map[*gorgonia.Node]bool)
	for _, in := range t.program {
		if in.op == nil {
			continue
		}

		nodes = append(nodes, in.node)
		t.terms[in.node] = reflect.ValueOf(in.node).Elem().FieldByName("group").String() == "gradients"
		for _, term := range termsOfPower(in.node) {
			t.terms[term] = true
		}
	}

	t.usersTerms = make(map[*gorgonia.Node]bool)
	for n, gradient := range t.gradientsMet(nodes) {
		if t.terms[n] && n.ID() < gradient.ID() {
			t.terms[n], t.usersTerms[n] = false, true
		}
	}
}

// gradientsMet returns, for each factor that follows from the forward pass alone, the oldest gradient with which the terms
// combine it. The nodes are in the order of the program.
func (t *tape) gradientsMet(nodes gorgonia.Nodes) map[*gorgonia.Node]*gorgonia.Node {
	// origin has the gradient that a node is, or from which it is computed. That of the cost does not count: it is the
	// constant 1, which the forward pass may use too.
	origin := make(map[*gorgonia.Node]*gorgonia.Node)
	originOfOperands := func(n *gorgonia.Node) (gradient *gorgonia.Node) {
		for _, operand := range unexported.Operands(n) {
			gradient = cmp.Or(gradient, origin[operand])
		}
		return gradient
	}
	for _, n := range nodes {
		origin[n] = originOfOperands(n)
		if len(n.DerivOf()) > 0 && len(unexported.Operands(n)) > 0 {
			origin[n] = n
		}
	}

	met := make(map[*gorgonia.Node]*gorgonia.Node)
	for _, n := range slices.Backward(nodes) {
		gradient := cmp.Or(originOfOperands(n), met[n])
		if gradient == nil || !t.terms[n] {
			continue
		}

		for _, factor := range unexported.Operands(n) {
			if origin[factor] == nil && (met[factor] == nil || gradient.ID() < met[factor].ID()) {
				met[factor] = gradient
			}
		}
	}
	return met
}

// termsOfPower matches the gradients (dz·y)·x^(y-1) and (dz·z)·log(x) of z = Pow(x, y), and returns their nodes. Gorgonia
// does not mark them, and computes the second one even if y is a constant.
func termsOfPower(n *gorgonia.Node) gorgonia.Nodes {
	if !isTensorOp(n.Op(), times) || !isTensorOp(unexported.Operands(n)[0].Op(), times) {
		return nil
	}

	left, right := unexported.Operands(n)[0], unexported.Operands(n)[1]
	dz, factor := unexported.Operands(left)[0], unexported.Operands(left)[1]
	for _, z := range dz.DerivOf() {
		if !isTensorOp(z.Op(), power) || len(unexported.Operands(right)) == 0 || unexported.Operands(right)[0] != unexported.Operands(z)[0] {
			continue
		}

		isOfBase := factor == unexported.Operands(z)[1] && isTensorOp(right.Op(), power)
		isOfExponent := factor == z && unexported.Kind(right.Op()) == "elemUnaryOp" && right.Op().String() == "ln"
		if isOfBase || isOfExponent {
			return gorgonia.Nodes{n, left, right}
		}
	}
	return nil
}
