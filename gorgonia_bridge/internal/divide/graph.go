package divide

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/readable"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/unexported"
)

// A graph has what is known of the nodes of one machine. It does not depend on any division.
type graph struct {
	// owner is the graph of the nodes. Gorgonia may reuse a node for another graph.
	owner *gorgonia.ExprGraph

	// nodes are in the order of Gorgonia's program, without its statements.
	nodes    []*node
	bySource map[*gorgonia.Node]*node

	// weights are the variables whose gradients the machine computes, in the order in which it does.
	weights     []*node
	accumulated gorgonia.Nodes

	slices []*node
	norms  []*gorgonia.BatchNormOp
	// standIns are the values of the nodes that are not readable.
	standIns []*readable.OnlyThroughGorgoniaRead

	// inspector is nil unless an option makes the machine look at each result.
	inspector *inspector

	// refusal is the error of each pass, if the graph cannot be run.
	refusal error

	// structure is the part of the fingerprint that never changes.
	structure uint64
	changing  changingParts

	hasRules bool
}

// A node describes one of the program's.
type node struct {
	source *gorgonia.Node
	index  int
	op     gorgonia.Op
	kind   string // see unexported.Kind

	shape tensor.Shape
	size  int
	dtype tensor.Dtype

	// along is the axis of a slice or its gradient.
	along int
	// stream counts the random nodes and dropouts that the program has built before this one.
	stream uint64

	operands []*node
	// gradient is set for a variable whose gradient the machine computes. gradientOf has the variables of such a gradient.
	gradient   *node
	gradientOf []*node

	// targets are where gorgonia.Read copies the node.
	targets []*gorgonia.Value

	isReadable, isBackward bool
	// accumulates is set for a variable to whose gradient each pass adds.
	accumulates bool
	// wasInPlace is set for a division by which Gorgonia's machine would overwrite an operand.
	wasInPlace bool

	// rightDivisor is set for a division in a gradient that Gorgonia has got wrong. It maps each element of the divisor.
	rightDivisor func(float64) float64
	// isCorrected is set for the function whose gradient has such a division.
	isCorrected bool
	// gradientOfMax is set for the product that passes on the gradient of a Max. It is the node of that Max.
	gradientOfMax *node

	ruleFacts
}

func newGraph(sorted gorgonia.Nodes) *graph {
	g := &graph{owner: sorted[0].Graph(), bySource: make(map[*gorgonia.Node]*node, len(sorted))}
	rule := readable.For(sorted)
	all := make([]node, len(sorted))

	for i, source := range sorted {
		kind := unexported.Kind(source.Op())
		switch kind {
		case "devTrans": // it does nothing without CUDA
			continue
		case "letOp":
			g.refusal = cmp.Or(g.refusal, setError(source))
			continue
		case "readOp":
			read := g.bySource[unexported.Operands(source)[0]]
			read.targets = append(read.targets, (*gorgonia.Value)(unexported.Fields(source.Op()).Field(0).UnsafePointer()))
			continue
		}

		n := &all[i]
		*n = node{source: source, index: len(g.nodes), op: source.Op(), kind: kind, shape: source.Shape(), dtype: source.Dtype()}
		n.size = n.shape.TotalSize()
		n.isReadable, n.isBackward = rule.IsReadable(source), rule.IsBackward(source)
		g.add(n)
	}

	g.correctDivisors()
	g.findMaxGradients()
	g.refusal = cmp.Or(g.refusal, g.checkOps())
	g.findWeights()
	g.numberStreams()
	g.structure = g.hashStructure()
	return g
}

// setError refuses a node of gorgonia.Set, which has no meaning that a pass could follow. Gorgonia's machine skips the statement.
// It only lets an elementwise op that yields the right side overwrite its own operand, whichever node that is and whatever still
// reads it. So Set(w, w-step) changes w, Set(w, -step+w) changes nothing, and Set(w, 2*v) doubles v.
func setError(set *gorgonia.Node) error {
	return fmt.Errorf("gorgonia.Set of %v is not supported, because Gorgonia does not assign: it only lets the last operation overwrite one of its operands. "+
		"Update weights with a solver, or name the new value with gorgonia.Read and copy it after RunAll", unexported.Operands(set)[0].Name())
}

func (g *graph) add(n *node) {
	for _, operand := range unexported.Operands(n.source) {
		n.operands = append(n.operands, g.bySource[operand])
	}
	g.nodes = append(g.nodes, n)
	g.bySource[n.source] = n

	if n.kind == "sliceOp" || n.kind == "sliceIncrOp" {
		n.along = n.number("along")
	}
	if n.kind == "sliceOp" {
		g.slices = append(g.slices, n)
	}
	if op, isNorm := n.op.(*gorgonia.BatchNormOp); isNorm {
		g.norms = append(g.norms, op)
	}
	if !n.isReadable && !n.isGiven() {
		g.standIns = append(g.standIns, readable.StandIn(n.source))
	}
	g.changing.add(n)
}

func (g *graph) findWeights() {
	for _, n := range g.nodes {
		if gradient := g.bySource[n.source.Deriv()]; n.isVariable() && gradient != nil {
			n.gradient = gradient
			gradient.gradientOf = append(gradient.gradientOf, n)
		}
	}
	for _, n := range g.nodes {
		g.weights = append(g.weights, n.gradientOf...)
	}
}

// numberStreams does not use the IDs of the nodes, so that another Read or metric does not change the random numbers.
func (g *graph) numberStreams() {
	random := slices.DeleteFunc(slices.Clone(g.nodes), func(n *node) bool { return n.kind != "randomOp" && n.kind != "dropoutOp" })
	slices.SortFunc(random, func(a, b *node) int { return cmp.Compare(a.source.ID(), b.source.ID()) })
	for i, n := range random {
		n.stream = uint64(i)
	}
}

// findInPlace reads from Gorgonia's program which divisions overwrite an operand.
func (g *graph) findInPlace(program reflect.Value) {
	fragments := program.FieldByName("m")
	for _, n := range g.nodes {
		if n.kind != "elemBinOp" || n.operator() != divideOperator {
			continue
		}

		// A node has no fragment if Gorgonia has taken it for another with the same hash.
		fragment := fragments.MapIndex(reflect.ValueOf(n.source))
		for i := 0; fragment.IsValid() && i < fragment.Len(); i++ {
			if instruction := reflect.Indirect(fragment.Index(i).Elem()); instruction.Type().Name() == "execOp" {
				n.wasInPlace = instruction.FieldByName("useUnsafe").Bool()
			}
		}
	}
}

// accumulate applies gorgonia.BindDualValues, which without a list is for all nodes.
func (g *graph) accumulate(bound gorgonia.Nodes) {
	for _, source := range bound {
		if n := g.bySource[source]; n != nil {
			n.accumulates = n.gradient != nil
		}
	}
	for _, n := range g.nodes {
		n.accumulates = n.accumulates || (len(bound) == 0 && n.gradient != nil)
		if n.accumulates {
			g.accumulated = append(g.accumulated, n.source)
		}
	}
}

// hasUnusedGradient reports whether a pass would add to a gradient that no solver has zeroed.
func (g *graph) hasUnusedGradient() bool {
	return slices.ContainsFunc(g.accumulated, func(weight *gorgonia.Node) bool {
		gradient, err := weight.Grad()
		return err == nil && slices.ContainsFunc(memoryOf(gradient), func(b byte) bool { return b != 0 })
	})
}

// equals reports whether two machines would compute and deliver the same.
func (g *graph) equals(other *graph) bool {
	isSame := func(a, b *node) bool {
		return a.source == b.source && a.accumulates == b.accumulates && slices.Equal(a.targets, b.targets)
	}
	if g.inspector != nil || other.inspector != nil { // it belongs to one machine
		return false
	}
	return g.owner == other.owner && g.structure == other.structure && slices.EqualFunc(g.nodes, other.nodes, isSame)
}

func (n *node) isVariable() bool { return n.op == nil }
func (n *node) isConstant() bool { return n.kind == "constantScalar" || n.kind == "constantTensor" }

// isGiven reports whether the node has its value before a pass.
func (n *node) isGiven() bool { return n.isVariable() || n.isConstant() }

// isShown reports whether a pass must yield the value of the node.
func (n *node) isShown() bool {
	return (n.isReadable && !n.isGiven()) || len(n.targets) > 0 || len(n.gradientOf) > 0
}

func (n *node) isFloat() bool     { return n.dtype == tensor.Float32 || n.dtype == tensor.Float64 }
func (n *node) elementBytes() int { return int(n.dtype.Size()) }
func (n *node) bytes() int        { return n.size * n.elementBytes() }

// fields returns the struct of the node's op.
func (n *node) fields() reflect.Value { return unexported.Fields(n.op) }

// field returns a field of that, or of an op that it embeds.
func (n *node) field(name string) reflect.Value { return n.fields().FieldByName(name) }

func (n *node) number(name string) int { return int(n.field(name).Int()) }

func (n *node) numbers(name string) []int {
	list := n.field(name)
	all := make([]int, list.Len())
	for i := range all {
		all[i] = int(list.Index(i).Int())
	}
	return all
}

// Binary operators, as Gorgonia numbers them.
const (
	plusOperator = iota
	minusOperator
	timesOperator
	divideOperator

	equalOperator = 9 // Gorgonia numbers Pow and four other comparisons before it
)

// operator returns that of an elemBinOp.
func (n *node) operator() uint64 { return n.fields().Field(0).Elem().Field(0).Uint() }
