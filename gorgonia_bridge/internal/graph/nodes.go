package graph

import (
	"errors"
	"fmt"
	"slices"
	"strconv"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/array"
)

// This file inspects Gorgonia's nodes, and their gradients.

// NodesIn returns the nodes that were given to Step.
func NodesIn(model []gorgonia.ValueGrad) (gorgonia.Nodes, error) {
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

// NameOf returns the name of a node, or makes one from its position in a list.
func NameOf(n *gorgonia.Node, position int) string {
	if isNamed(n) {
		return n.Name()
	}
	return fmt.Sprint("unnamed", position)
}

// A NodeRef refers to a node that the program may release with gorgonia.ReturnNode. Gorgonia then reuses it for another.
type NodeRef struct {
	node  *gorgonia.Node
	graph *gorgonia.ExprGraph
}

// RefTo refers to a node that has not been released.
func RefTo(n *gorgonia.Node) NodeRef { return NodeRef{n, n.Graph()} }

// Get returns nil if the node was released.
func (r NodeRef) Get() *gorgonia.Node {
	if r.node == nil || r.node.Graph() != r.graph {
		return nil
	}
	return r.node
}

// GraphsOf returns each graph of the parameters once.
func GraphsOf(params []Param) (graphs []*gorgonia.ExprGraph) {
	for _, p := range params {
		if g := p.Node.Graph(); !slices.Contains(graphs, g) {
			graphs = append(graphs, g)
		}
	}
	return graphs
}

// IsTapeMachine is false for the Lisp machine.
func IsTapeMachine(m gorgonia.VM) bool { return fmt.Sprintf("%T", m) == "*gorgonia.tapeMachine" }

// NodeOver returns a node like that of p in a new graph, with this memory as its value and a gradient of zero.
func (p Param) NodeOver(memory array.Array) *gorgonia.Node {
	var value gorgonia.Value
	switch {
	case p.Scalar() && memory.F32 != nil:
		value = (*gorgonia.F32)(&memory.F32[0])
	case p.Scalar():
		value = (*gorgonia.F64)(&memory.F64[0])
	default:
		value = tensor.New(tensor.WithShape(p.Shape...), tensor.WithBacking(memory.Backing()))
	}

	node := gorgonia.NodeFromAny(gorgonia.NewGraph(), value, gorgonia.WithName(p.Name))
	gorgonia.WithGrad(p.newValue(p.Shape, false))(node)
	return node
}

// SameMemory reports whether two arrays are one, and not empty.
func SameMemory(a, b array.Array) bool {
	x, y := a.Bytes(), b.Bytes()
	return len(x) > 0 && len(x) == len(y) && &x[0] == &y[0]
}

// IsZero reports whether all elements are 0 or -0.
func IsZero(a array.Array) bool {
	return !slices.ContainsFunc(a.F32, func(x float32) bool { return x != 0 }) &&
		!slices.ContainsFunc(a.F64, func(x float64) bool { return x != 0 })
}

// AnyGradient reports whether any element of a gradient is not zero. It begins with the last parameter, since the first
// may be a large embedding with a few such elements.
func AnyGradient(params []Param) bool {
	for _, p := range slices.Backward(params) {
		if _, gradient, err := p.Grad(); err == nil && !IsZero(gradient) {
			return true
		}
	}
	return false
}

// Accumulates reports whether a pass adds to the gradient of a node, as with BindDualValues, instead of replacing it.
func Accumulates(n *gorgonia.Node) bool {
	gradient, err := n.Grad()
	return err == nil && (n.Deriv() == nil || gradient != n.Deriv().Value())
}

// HasLeftoverGradient reports whether the next pass would add to a gradient that is not zero.
func HasLeftoverGradient(n *gorgonia.Node) bool {
	if !Accumulates(n) {
		return false
	}
	gradient, _ := n.Grad()
	a, err := ElementsOf(gradient)
	return err == nil && !IsZero(a)
}

// ReadyOrder returns the indices of the parameters in the order in which their gradients become
// ready. The tape machine runs nodes in the order of their creation, so it sorts by the IDs of the
// gradient nodes. Until these exist, it returns the reverse order of the parameters. Scalars, which
// have no home, are omitted.
func ReadyOrder(params []Param) []int {
	var order []int
	known := true
	for i, p := range params {
		if p.Scalar() {
			continue
		}
		order = append(order, i)
		known = known && p.Node.Deriv() != nil
	}
	slices.Reverse(order)
	if known {
		slices.SortStableFunc(order, func(i, j int) int {
			return int(params[i].Node.Deriv().ID() - params[j].Node.Deriv().ID())
		})
	}
	return order
}

// ErrNotRun reports a Step without a pass before it.
var ErrNotRun = fmt.Errorf("bridge: no parameter has a new gradient: did the Gorgonia machine run, and was it Reset after the previous pass?")

// A Variable is a node without an operation, and its value at one moment.
type Variable struct {
	// Key identifies it on all peers, and in messages.
	Key   string
	Node  NodeRef
	Value gorgonia.Value
}

// VariablesOf returns the variables that have a value in the graphs of the parameters, without the parameters.
func VariablesOf(params []Param) (all []Variable) {
	nodes := NodesOf(params)
	for i, graph := range GraphsOf(params) {
		for _, node := range graph.AllNodes() {
			if !node.IsVar() || node.Value() == nil || slices.Contains(nodes, node) {
				continue
			}

			key := KeyOf(node)
			if i > 0 {
				key += fmt.Sprint(" in graph ", i+1)
			}
			all = append(all, Variable{Key: key, Node: RefTo(node), Value: node.Value()})
		}
	}
	return all
}

// KeyOf returns the key of a variable in the first graph.
func KeyOf(node *gorgonia.Node) string { return fmt.Sprintf("%s %v", NameInKey(node), node.Shape()) }

// NameInKey returns the part of a key before the shape.
func NameInKey(node *gorgonia.Node) string {
	if !isNamed(node) {
		return Nameless
	}
	return strconv.Quote(node.Name())
}

// Nameless is the NameInKey of a node that has no name.
const Nameless = "of shape"

// BytesOf returns the elements of a value of any type.
func BytesOf(v gorgonia.Value) []byte {
	d, isDense := v.(*tensor.Dense)
	if !isDense {
		return fmt.Append(nil, v.Data())
	}
	if d.RequiresIterator() {
		d = d.Materialize().(*tensor.Dense)
	}
	return d.Raw
}
