package bridge

import (
	"reflect"
	"slices"
	"strings"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/elastic/safetensors/weights"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/array"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/graph"
)

// This file describes the layers of batch norm in a graph to package weights, and keeps the statistics that it has loaded.

// A normLayer is a batch norm op and its place in a graph.
type normLayer struct {
	op statistics
	// scale is nil if the layer does not multiply by a variable.
	scale *gorgonia.Node
	// isInLaterNetwork is the field of weights.Norm.
	isInLaterNetwork bool
}

// statisticsOf returns the op of a node if it is batch norm. The op of its gradient has the method Stats too.
func statisticsOf(n *gorgonia.Node) (_ statistics, ok bool) {
	switch op := n.Op().(type) {
	case *gorgonia.BatchNormOp:
		return op, true
	case *SyncNormOp:
		return op, true
	}
	return nil, false
}

// normLayersOf returns the layers of some graphs in the order of their nodes, as a checkpoint has them. An op that has
// several nodes is one layer.
func normLayersOf(graphs []*gorgonia.ExprGraph, params []graph.Param) (layers []normLayer) {
	for _, g := range graphs {
		if g == nil { // the program has released its nodes
			continue
		}

		nodes := g.AllNodes()
		var isLater map[*gorgonia.Node]bool

		for i, n := range nodes {
			op, isNorm := statisticsOf(n)
			if !isNorm || slices.ContainsFunc(layers, func(l normLayer) bool { return l.op == op }) {
				continue
			}
			if isLater == nil {
				isLater = laterNetworks(nodes, params)
			}
			layers = append(layers, normLayer{op: op, scale: scaleOf(n, nodes[i+1:]), isInLaterNetwork: isLater[n]})
		}
	}
	return layers
}

// laterNetworks returns the nodes that depend on the parameters, but only through matrix products with other weights.
func laterNetworks(nodes gorgonia.Nodes, params []graph.Param) map[*gorgonia.Node]bool {
	isParam := make(map[*gorgonia.Node]bool)
	for _, p := range params {
		isParam[p.Node] = true
	}

	isOurs, isLater := make(map[*gorgonia.Node]bool), make(map[*gorgonia.Node]bool)
	for _, n := range nodes { // a node comes after its operands
		depends := isParam[n]
		isOurs[n] = isParam[n]
		for _, operand := range operandsOf(n) {
			depends = depends || isOurs[operand] || isLater[operand]
			if opName(n) == "linAlgBinOp" {
				isOurs[n] = isOurs[n] || isParam[variableIn(operand)]
			} else {
				isOurs[n] = isOurs[n] || isOurs[operand]
			}
		}
		isLater[n] = depends && !isOurs[n]
	}
	return isLater
}

// scaleOf returns the variable by which one of the following nodes multiplies the result of a batch norm, or nil.
func scaleOf(norm *gorgonia.Node, following gorgonia.Nodes) *gorgonia.Node {
	for _, n := range following {
		operands := operandsOf(n)
		if len(operands) == 2 && operands[1] == norm && strings.HasPrefix(n.Op().String(), "⊙") {
			return variableIn(operands[0])
		}
	}
	return nil
}

// variableIn returns the only variable from which a node is computed, as by reshaping and broadcasting, or nil.
func variableIn(n *gorgonia.Node) *gorgonia.Node {
	for !n.IsVar() {
		operands := operandsOf(n)
		if len(operands) != 1 && opName(n) != "repeatOp" { // its other operand is a size
			return nil
		}
		n = operands[0]
	}
	return n
}

// operandsOf reads the field of the node, because ExprGraph.From writes to the graph, which another goroutine may use.
func operandsOf(n *gorgonia.Node) gorgonia.Nodes {
	return *(*gorgonia.Nodes)(reflect.ValueOf(n).Elem().FieldByName("children").Addr().UnsafePointer())
}

// opName returns the name of the type of a node's op, which Gorgonia does not export.
func opName(n *gorgonia.Node) string {
	if n.Op() == nil {
		return ""
	}
	return reflect.Indirect(reflect.ValueOf(n.Op())).Type().Name()
}

// memory returns the op's own statistics.
func (l normLayer) memory() (mean, variance array.Array) {
	m, v := l.op.Stats()
	return statisticOf(m), statisticOf(v)
}

// weights returns these values of the layer's statistics as tensors of a model file.
func (l normLayer) weights(number int, mean, variance array.Array) []weights.Tensor {
	norm := &weights.Norm{IsInLaterNetwork: l.isInLaterNetwork, Loaded: l.preventReset, WasLoaded: l.preventsReset}
	if l.scale != nil {
		if a, err := graph.ElementsOf(l.scale.Value()); err == nil { // an input may have no value yet
			norm.Scale = new(graph.WeightsOf(graph.NameOf(l.scale, 0), a, []int{a.Len()}))
		}
	}

	shape := []int{mean.Len()}
	return norm.Statistics(number, graph.WeightsOf("", mean, shape), graph.WeightsOf("", variance, shape))
}

// preventReset keeps the statistics that were loaded from a file. Otherwise each machine that is created without
// gorgonia.EvalMode would reset them, by calling SetTraining(true) on the op.
//
// A plain machine has no hook for that. But the Reset of Gorgonia 0.9.18 begins with a Memset of the variance and returns if
// that fails, and SetTraining ignores the error. Memset fails for a tensor that is marked as inaccessible, while the ops
// and Data do not look at the mark.
func (l normLayer) preventReset() {
	if _, variance := l.memory(); graph.IsZero(variance) {
		return // the file was written before any machine existed, and the first one must still set the variance to 1
	}

	if op, isOurs := l.op.(*SyncNormOp); isOurs {
		op.isLoaded = true
		return
	}
	_, variance := l.op.Stats()
	engine := variance.Engine()
	tensor.WithEngine(inaccessibleEngine{})(variance)
	tensor.WithEngine(engine)(variance) // the mark stays
}

// preventsReset reports whether preventReset has taken effect.
func (l normLayer) preventsReset() bool {
	if op, isOurs := l.op.(*SyncNormOp); isOurs {
		return op.isLoaded
	}
	_, variance := l.op.Stats()
	return !variance.IsNativelyAccessible()
}

// An inaccessibleEngine marks the tensors that it is given to.
type inaccessibleEngine struct{ tensor.StdEng }

func (inaccessibleEngine) AllocAccessible() bool { return false }
