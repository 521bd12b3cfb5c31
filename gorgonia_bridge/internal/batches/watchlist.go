package batches

import (
	"fmt"
	"slices"
	"sync"
	"weak"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/array"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/graph"
)

// The body may write to the model, as weight decay, a moving average or a target network does. The plain program runs the
// body once for a step, and a peer runs it any number of times. So each run begins with the model as the step has found
// it, and only the writes of the run in which the update happens stay.
//
//	watchlist.go     finds the parts of the model; watched.go has one of them
//	probe_writes.go  undoes the writes of probes
//	step_writes.go   undoes those of a step's other runs
//	writes.go        lets the peers compare theirs
//	write_state.go   saves and loads them

// A watchlist has the parts of the model that the program has shown so far.
type watchlist []*watched

// machineGraphs are the graphs of the machines with the option VM that were created outside of the body. A machine that
// evaluates may be created on any goroutine.
type machineGraphs struct {
	mu    sync.Mutex
	all   []*machineGraph
	count int
}

// A machineGraph does not keep its graph alive, since a program may build one for each epoch.
type machineGraph struct {
	graph weak.Pointer[gorgonia.ExprGraph]
	// number counts the graphs from 1 on.
	number int
	// shapes are those of the parameters of its machines.
	shapes []tensor.Shape
}

func (gs *machineGraphs) add(g *gorgonia.ExprGraph, params gorgonia.Nodes) {
	gs.mu.Lock()
	defer gs.mu.Unlock()

	gs.all = slices.DeleteFunc(gs.all, func(m *machineGraph) bool { return m.graph.Value() == nil })
	at := slices.IndexFunc(gs.all, func(m *machineGraph) bool { return m.graph.Value() == g })
	if at < 0 {
		at = len(gs.all)
		gs.count++
		gs.all = append(gs.all, &machineGraph{graph: weak.Make(g), number: gs.count})
	}

	for _, node := range params {
		gs.all[at].shapes = append(gs.all[at].shapes, node.Shape())
	}
}

func (gs *machineGraphs) list() (all []machineGraph) {
	gs.mu.Lock()
	defer gs.mu.Unlock()
	for _, m := range gs.all {
		all = append(all, *m)
	}
	return all
}

// find returns the entry for a node, which may be nil, or for its memory.
func (l watchlist) find(node *gorgonia.Node, memory array.Array) *watched {
	for _, w := range l {
		if (node != nil && w.currentNode() == node) || graph.SameMemory(w.elements(), memory) {
			return w
		}
	}
	return nil
}

func (l watchlist) withID(id string) *watched {
	if at := slices.IndexFunc(l, func(w *watched) bool { return w.id == id }); at >= 0 {
		return l[at]
	}
	return nil
}

// addVariable returns the entry of a node, which may be new.
func (l *watchlist) addVariable(node *gorgonia.Node, id, name string) *watched {
	memory := ownElements(node.Value())
	w := l.find(node, memory)
	if w == nil {
		w = &watched{id: id, name: name, node: graph.RefTo(node), memory: memory}
		*l = append(*l, w)
	}
	return w
}

// addTensors adds the weights and the constants of the state, or links them with their entries.
func (l *watchlist) addTensors(tensors knownTensors) {
	for _, t := range tensors {
		if t.kind == statisticTensor {
			continue
		}

		w := t.watched
		if w == nil {
			w = l.find(t.node.Get(), t.elements())
		}
		if w == nil {
			w = &watched{node: t.node, memory: t.memory}
			*l = append(*l, w)
		}

		// A node may have had a constant before it got the tensor of a weight.
		if w.tensor == nil || t.kind == weightTensor {
			w.tensor = t
			w.id = t.id()
			w.name = t.name
		}
		t.watched = w
		if w.isWeight() {
			w.isInput = false
			w.mustAgree = true
		}
	}
}

// watchModel is called before the probe of each call. It completes the list, and takes the start of each entry.
//
// A graph that trains has any number of inputs among its variables, which the probes sort out. Another graph matters
// only for its copies of weights, such as a target network.
func (r *Ring) watchModel() {
	l := &r.state.watchlist
	l.addTensors(r.state.tensors)

	shapes := r.weightShapes()
	for _, m := range r.graphs.list() {
		g := m.graph.Value()
		if g == nil {
			continue
		}

		for _, node := range g.AllNodes() {
			isOfModel := node.IsVar() && (len(m.shapes) > 0 || hasShape(shapes, node.Shape()))
			if isOfModel && ownElements(node.Value()).Len() > 0 {
				id := fmt.Sprintf("node %d of graph %d", node.ID(), m.number)
				l.addVariable(node, id, nameOfVariable(fmt.Sprint(graph.KeyOf(node), " in graph ", m.number), node.Value()))
			}
		}
	}

	r.watchKeptSlices()
	for w := range l.all {
		w.lateIn = 0
		w.isTrained = false
		w.takeStart()

		// The state's constant is the tensor that the node had at first.
		if t := w.tensor; t != nil && t.kind == constantTensor && w.mustAgree && !graph.SameMemory(t.memory, w.elements()) {
			w.isSaved = true
			w.isRebound = true
		}
	}
}

func nameOfVariable(key string, value gorgonia.Value) string {
	return tensorName("the variable "+key, value)
}

// weightShapes returns the shapes of the parameters of VM, and of the weights that Step has been given.
func (r *Ring) weightShapes() (shapes []tensor.Shape) {
	for _, m := range r.graphs.list() {
		shapes = append(shapes, m.shapes...)
	}
	for _, t := range r.state.tensors {
		if node := t.node.Get(); node != nil && t.kind == weightTensor {
			shapes = append(shapes, node.Shape())
		}
	}
	return shapes
}

func hasShape(shapes []tensor.Shape, shape tensor.Shape) bool {
	return slices.ContainsFunc(shapes, func(s tensor.Shape) bool { return slices.Equal(s, shape) })
}

// watchKeptSlices adds the slices of floats that were given to Keep, which may hold a moving average. Any other kept
// variable must not change in the body: a count of rows would grow by those of one batch in each step.
func (r *Ring) watchKeptSlices() {
	l := &r.state.watchlist
	for _, name := range r.state.variables.names() {
		id := keptID(name)
		memory := r.state.variables.all[name].floats()
		if old := l.withID(id); old != nil && !graph.SameMemory(old.memory, memory) {
			*l = slices.DeleteFunc(*l, func(w *watched) bool { return w == old })
		}
		if memory.Len() > 0 && l.find(nil, memory) == nil {
			*l = append(*l, &watched{id: id, name: fmt.Sprintf("the kept variable %q", name), memory: memory, mustAgree: true})
		}
	}
}

func keptID(name string) string { return "kept " + name }

// watchOptions adds the options of the solvers in the state, and removes those of retired ones.
func (l *watchlist) watchOptions(solvers ringSolvers) {
	*l = slices.DeleteFunc(*l, func(w *watched) bool { return w.solver != nil && !slices.Contains(solvers, w.solver) })
	for _, s := range solvers {
		if !slices.ContainsFunc(*l, func(w *watched) bool { return w.solver == s }) {
			*l = append(*l, &watched{id: optionsID(s), name: "the options of a solver", solver: s})
		}
	}
}

func optionsID(s *ringSolver) string { return "options of " + s.id }

// forgetIdle is called at the end of a call. It removes the inputs and the variables that have played no part, whose graphs
// the program may drop. The next call finds them again.
func (l *watchlist) forgetIdle() {
	*l = slices.DeleteFunc(*l, func(w *watched) bool {
		return w.tensor == nil && w.solver == nil && !w.isWritten && !w.mustAgree && !w.isRead
	})
	for _, w := range *l {
		switch t := w.tensor; {
		case w.isWeight():
			w.dropStart()
		case t != nil && w.start.has(t.atStart): // one copy is enough
			w.start.elements = t.atStart
			w.start.isShared = true
		}
	}
}

// hasWrites reports whether the body is known to write to the model.
func (l watchlist) hasWrites() bool {
	return slices.ContainsFunc(l, func(w *watched) bool { return w.isWritten && !w.isInput })
}

// all returns the entries that are not inputs.
func (l watchlist) all(yield func(*watched) bool) {
	for _, w := range l {
		if !w.isInput && !yield(w) {
			return
		}
	}
}

func (w *watched) becomeInput() {
	w.isInput = true
	w.isWritten = false
	w.isSaved = false
	w.isRead = false
	w.mustAgree = false
	w.dropStart()
}
