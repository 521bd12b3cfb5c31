package bridge

import (
	"errors"
	"fmt"
	"slices"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/array"
)

// This file inspects Gorgonia's nodes, and their gradients.

// nodesIn returns the nodes that were given to Step.
func nodesIn(model []gorgonia.ValueGrad) (gorgonia.Nodes, error) {
	if len(model) == 0 {
		return nil, errors.New("bridge: Step got no parameters")
	}

	nodes := make(gorgonia.Nodes, len(model))
	for i, given := range model {
		nodes[i], _ = given.(*gorgonia.Node)
		if nodes[i] == nil {
			return nil, fmt.Errorf("bridge: Step got a %T as parameter %d, expected a node: use gorgonia.NodesToValueGrads", given, i)
		}
	}
	return nodes, nil
}

// noName is what Gorgonia returns as the name of a variable that has none.
const noName = "%!s(<nil>)()"

func isNamed(n *gorgonia.Node) bool { return n.Name() != noName }

// nameOf returns the name of a node, or makes one from its position in a list.
func nameOf(n *gorgonia.Node, position int) string {
	if isNamed(n) {
		return n.Name()
	}
	return fmt.Sprint("unnamed", position)
}

// A nodeRef refers to a node that the program may release with gorgonia.ReturnNode. Gorgonia then reuses it for another.
type nodeRef struct {
	node  *gorgonia.Node
	graph *gorgonia.ExprGraph
}

func refTo(n *gorgonia.Node) nodeRef { return nodeRef{n, n.Graph()} }

// get returns nil if the node was released.
func (r nodeRef) get() *gorgonia.Node {
	if r.node == nil || r.node.Graph() != r.graph {
		return nil
	}
	return r.node
}

func graphsOf(params []param) (graphs []*gorgonia.ExprGraph) {
	for _, p := range params {
		if g := p.node.Graph(); !slices.Contains(graphs, g) {
			graphs = append(graphs, g)
		}
	}
	return graphs
}

func isTapeMachine(m gorgonia.VM) bool { return fmt.Sprintf("%T", m) == "*gorgonia.tapeMachine" }

// nodeOver returns a node like that of p in a new graph, with this memory as its value and a gradient of zero.
func (p param) nodeOver(memory array.Array) *gorgonia.Node {
	var value gorgonia.Value
	switch {
	case p.scalar() && memory.F32 != nil:
		value = (*gorgonia.F32)(&memory.F32[0])
	case p.scalar():
		value = (*gorgonia.F64)(&memory.F64[0])
	default:
		value = tensor.New(tensor.WithShape(p.shape...), tensor.WithBacking(memory.Backing()))
	}

	node := gorgonia.NodeFromAny(gorgonia.NewGraph(), value, gorgonia.WithName(p.name))
	gorgonia.WithGrad(p.newValue(p.shape, false))(node)
	return node
}

func sameMemory(a, b array.Array) bool {
	x, y := a.Bytes(), b.Bytes()
	return len(x) > 0 && len(x) == len(y) && &x[0] == &y[0]
}

func isZero(a array.Array) bool {
	return !slices.ContainsFunc(a.F32, func(x float32) bool { return x != 0 }) &&
		!slices.ContainsFunc(a.F64, func(x float64) bool { return x != 0 })
}

// anyGradient reports whether any element of a gradient is not zero. It begins with the last parameter, since the first
// may be a large embedding with a few such elements.
func anyGradient(params []param) bool {
	for _, p := range slices.Backward(params) {
		if _, gradient, err := p.grad(); err == nil && !isZero(gradient) {
			return true
		}
	}
	return false
}

func zeroGradients(params []param) {
	for _, p := range params {
		if _, gradient, err := p.grad(); err == nil {
			gradient.Zero()
		}
	}
}

// accumulates reports whether a pass adds to the gradient of a node, as with BindDualValues, instead of replacing it.
func accumulates(n *gorgonia.Node) bool {
	gradient, err := n.Grad()
	return err == nil && (n.Deriv() == nil || gradient != n.Deriv().Value())
}

// hasLeftoverGradient reports whether the next pass would add to a gradient that is not zero.
func hasLeftoverGradient(n *gorgonia.Node) bool {
	if !accumulates(n) {
		return false
	}
	gradient, _ := n.Grad()
	a, err := elementsOf(gradient)
	return err == nil && !isZero(a)
}
