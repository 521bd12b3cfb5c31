package batches

import (
	"fmt"
	"slices"
	"weak"

	"github.com/zeebo/xxh3"
	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/graph"
)

// This file registers the variables of a graph when the program creates its machine.

// A graphRoles says what the variables of a new machine's graph are for.
type graphRoles struct {
	trains  bool
	weights gorgonia.Nodes
	// own has the variables that hold a peer's own rows.
	own map[*gorgonia.Node]bool
}

// addGraph registers the variables of a new machine, and returns those of its weights.
func (vs *variables) addGraph(g *gorgonia.ExprGraph, roles graphRoles) (weights []*variable) {
	vs.mu.Lock()
	defer vs.mu.Unlock()
	if vs.now.isSolo {
		return nil
	}

	keys := hashOfKeys(g)
	form, isNewModel := vs.formOf(keys, roles.weights)
	vs.forms[form]++

	known := len(vs.all)
	for i, node := range roles.weights {
		v := vs.addNode(node, weightRole, form)
		v.isFrozen = false
		v.name = fmt.Sprintf("%q", graph.NameOf(node, i))
		weights = append(weights, v)
	}
	if isNewModel {
		vs.models[keys] = append(vs.models[keys], weak.Make(weights[0]))
	}

	rest, statistics := copyRole, copyRole
	if roles.trains {
		rest, statistics = otherRole, statisticRole
	}
	for _, node := range g.AllNodes() {
		if node.IsVar() {
			v := vs.addNode(node, rest, form)
			v.isOwn = v.isOwn || roles.own[node]
		}
		if op, isNorm := node.Op().(*gorgonia.BatchNormOp); isNorm {
			vs.addStatistics(op, statistics, form)
		}
	}

	if vs.now.InBody {
		vs.decide(false)
		vs.hasNewWeights = vs.hasNewWeights || slices.ContainsFunc(vs.all[known:], func(v *variable) bool { return v.Role == weightRole })
	}
	return weights
}

func hashOfKeys(g *gorgonia.ExprGraph) (hash uint64) {
	for _, node := range g.AllNodes() {
		if node.IsVar() {
			hash += xxh3.HashString(keyOf(node))
		}
	}
	return hash
}

// formOf returns the Form of the variables in a graph. That is the hash of their keys, plus the number of the model if a
// program builds several alike, as for the folds of a cross-validation. A graph on the weights of an earlier one has its Form.
// Graphs without gradients are not counted, since a process may leave one out. Their Form has their place in the program.
func (vs *variables) formOf(keys uint64, weights gorgonia.Nodes) (form uint64, isNewModel bool) {
	switch {
	case vs.now.InBody:
		return keys, false
	case len(weights) == 0:
		return mix(keys, uint64(vs.loops), uint64(vs.now.Epoch.Loop), uint64(vs.now.Epoch.Number)), false
	}

	first := vs.find(weights[0].Value())
	if at := slices.Index(vs.models[keys], weak.Make(first)); at >= 0 {
		return keys + uint64(at), false
	}
	return keys + uint64(len(vs.models[keys])), true
}

// addFrozen registers weights that need be in no graph with a machine.
func (vs *variables) addFrozen(nodes gorgonia.Nodes) {
	vs.mu.Lock()
	defer vs.mu.Unlock()
	for i, node := range nodes {
		v := vs.addNode(node, weightRole, 0)
		v.name = fmt.Sprintf("%q", graph.NameOf(node, i))
		v.held = node.Value()
		v.isFrozen = true
	}
}

func (vs *variables) addNode(node *gorgonia.Node, r role, form uint64) *variable {
	ref := weak.Make(node)
	v := vs.byNode[ref]
	if v == nil || v.liveNode() != node {
		v = vs.find(node.Value())
	}

	// A variable follows the node of the graph that trains it, and else the first one.
	isNew := v == nil
	if isNew {
		v = &variable{variableRecord: variableRecord{Role: r, Created: vs.now, IsLate: vs.loops > 0}, isNew: true}
	}
	isPromoted := (r == weightRole && v.Role != weightRole) || (r == otherRole && v.Role == copyRole)
	if isPromoted && r == weightRole {
		v.Promoted = vs.now
	}
	if isNew || isPromoted {
		v.Key, v.Role, v.Form, v.Graph = keyOf(node), r, form, max(vs.forms[form]-1, 0)
		v.name, v.shape, v.dtype = graph.NameInKey(node), node.Shape().Clone(), node.Dtype()
	}
	if r == v.Role && (isNew || r != copyRole) {
		delete(vs.byNode, v.node)
		v.node, v.graph = ref, weak.Make(node.Graph())
		vs.byNode[ref] = v
	}
	if r == weightRole {
		vs.weightTraits[fmt.Sprint(v.shape)] = true
		vs.weightTraits[graph.NameInKey(node)] = graph.NameInKey(node) != graph.Nameless
	}
	if floats := floatsOf(node.Value()); r == otherRole && !vs.now.InBody && floats.Len() > 0 && !graph.IsZero(floats) { // no input yet
		vs.weightTraits[keyOf(node)] = true
	}

	v.seenIn = vs.steps
	if vs.follow(v, v.value()) && !isNew {
		v.hasMoved = true
	}
	switch {
	case isNew && r == copyRole:
		vs.undecided = append(vs.undecided, v)
	case isNew:
		vs.add(v)
	case isPromoted && slices.Contains(vs.undecided, v):
		vs.undecided = slices.DeleteFunc(vs.undecided, func(other *variable) bool { return other == v })
		vs.add(v)
	}
	return v
}

func (vs *variables) addStatistics(op *gorgonia.BatchNormOp, r role, form uint64) {
	mean, variance := op.Stats()
	for i, value := range []tensor.Tensor{mean, variance} {
		if vs.find(value) != nil {
			continue
		}

		name := []string{"a running mean", "a running variance"}[i]
		v := &variable{name: name, shape: tensor.Shape{value.Size()}, dtype: value.Dtype(), isStatistic: true, isNew: true, seenIn: vs.steps}
		v.variableRecord = variableRecord{Key: statisticKey(name, value.Size(), v.dtype.String()), Role: r, Form: form, Graph: vs.forms[form] - 1, Created: vs.now}
		if i == 0 {
			v.norm = weak.Make(op)
		}
		vs.follow(v, value)
		vs.add(v)
	}
}

func statisticKey(name string, length int, dtype string) string {
	return fmt.Sprintf("%s (%d) of %s", name, length, dtype)
}

func (vs *variables) add(v *variable) {
	v.held = v.value() // until the next step, so that all peers have it then
	vs.all = append(vs.all, v)
}

// find returns the variable that has the memory of a value, or nil.
func (vs *variables) find(value gorgonia.Value) *variable {
	address := addressOf(value)
	v := vs.byAddress[address]
	if v == nil || addressOf(v.value()) != address || sizeOf(v.dtype, v.shape) != sizeOf(value.Dtype(), value.Shape()) {
		return nil
	}
	return v
}

// decide lists the variables of other graphs that resemble a weight. It forgets the rest after a step that has computed
// gradients: until then the body may have yet to show the weights.
func (vs *variables) decide(isAfterStep bool) {
	isFinal := isAfterStep && len(vs.undecided) > 0 && slices.ContainsFunc(vs.all, func(v *variable) bool { return v.Role == weightRole && v.seenIn == vs.steps })
	vs.undecided = slices.DeleteFunc(vs.undecided, func(v *variable) bool {
		switch {
		case vs.resemblesWeight(v) || vs.weightTraits[v.Key]:
			vs.add(v)
		case isFinal || v.isDropped():
			vs.forget(v)
		default:
			return false
		}
		return true
	})
}

func (vs *variables) resemblesWeight(v *variable) bool {
	return vs.weightTraits[fmt.Sprint(v.shape)] || vs.weightTraits[v.name]
}
