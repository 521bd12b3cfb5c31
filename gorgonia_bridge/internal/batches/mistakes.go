package batches

import (
	"bytes"
	"maps"
	"reflect"
	"slices"
	"sync"
	"weak"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/blas"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/array"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/graph"
)

// This file refuses three mistakes after which Gorgonia goes on with a wrong model. It does so without a launcher too.

// outsideGradients has the weights to whose gradients a pass has added that belongs to no step, such as one that validates.
type outsideGradients map[weak.Pointer[gorgonia.Node]]bool

const outsideAdvice = "Evaluate with a graph of its own, which has no gradients; or create the machine with ring.VM() and no weights, " +
	"so that each pass replaces the gradients; or zero them after such passes"

// add is called before such a pass. isInBody is set in a function of Once, Save or Sum inside the loop.
func (o *outsideGradients) add(m *machine, isInBody bool) error {
	if *o == nil {
		*o = outsideGradients{}
	}

	for i, node := range m.Accumulated() {
		if isInBody && !o.has(node) && graph.HasLeftoverGradient(node) {
			return refuse("a pass in Once, Save or Sum would add to the gradient of %q, which the step has yet to use. %s", graph.NameOf(node, i), outsideAdvice)
		}
		(*o)[weak.Make(node)] = true
	}
	return nil
}

func (o outsideGradients) has(node *gorgonia.Node) bool { return len(o) > 0 && o[weak.Make(node)] }

// check is called before a pass of a step.
func (o outsideGradients) check(m *machine) error {
	for i, node := range m.Accumulated() {
		if !o.has(node) {
			continue
		}
		if graph.HasLeftoverGradient(node) {
			return refuse("%q has a gradient from passes outside of the loop over Batches, or in Once, Save or Sum. This step would add to it, and so train on "+
				"the rows of those passes, as of a validation. %s", graph.NameOf(node, i), outsideAdvice)
		}
		delete(o, weak.Make(node))
	}
	return nil
}

// prune forgets the graphs that the program has dropped.
func (o outsideGradients) prune() {
	maps.DeleteFunc(o, func(node weak.Pointer[gorgonia.Node], _ bool) bool { return node.Value() == nil })
}

// A modeWatch notices that a training graph has got a second machine. Gorgonia keeps the mode in the ops of a graph, so the
// machine that was created last decides for all whether Dropout drops, and which statistics batch norm uses.
type modeWatch struct {
	// modes has the flag of each such op, which is true for training. dropouts are some of them.
	modes, dropouts []*bool

	// A new machine gives its engine to each tensor that is bound to a node. So marker is bound to one that does not use it.
	// It shows the machines without the option VM, and Ring.evaluatedGraph those with it.
	marker *tensor.Dense
}

func (w *modeWatch) begin(m *machine) {
	var holder *gorgonia.Node
	for _, node := range m.Graph().AllNodes() {
		switch op := node.Op().(type) {
		case *gorgonia.BatchNormOp:
			w.modes = append(w.modes, graph.TrainingFlag(op))
		case gorgonia.TrainModeOp:
			if flag := graph.DropoutFlag(op); flag != nil {
				w.modes, w.dropouts = append(w.modes, flag), append(w.dropouts, flag)
			}
		default:
			if op != nil && reflect.TypeOf(op).Name() == "constantScalar" { // such as the 1 from which gorgonia.Grad starts
				holder = node
			}
		}
	}
	if len(w.modes) > 0 && holder != nil {
		w.marker = graph.Marker(holder, blas.Engine{})
	}

	if r, g := m.ring, weak.Make(m.Graph()); m.Evaluates() {
		r.evaluatedGraph = g
	} else if r.evaluatedGraph == g {
		r.evaluatedGraph = weak.Pointer[gorgonia.ExprGraph]{}
	}
}

// check is called before a pass of a machine with gradients. trains is set in a step.
func (w *modeWatch) check(m *machine, trains bool) error {
	isOn := func(flag *bool) bool { return *flag }
	isOff := func(flag *bool) bool { return !*flag }

	const advice = "All machines of a graph have the mode of the one that was created last. Build the model again in a second graph, on the same tensors, and use EvalMode only there"
	if m.Evaluates() && len(w.modes) > 0 && !slices.ContainsFunc(w.modes, isOff) {
		return refuse("a machine with gorgonia.EvalMode is on the training graph, and would evaluate with Dropout and the statistics of its own rows. %s", advice)
	}

	// The program may switch a batch norm off itself, to freeze it.
	hasOtherMachine := w.marker != nil && (m.ring.evaluatedGraph.Value() == m.Graph() || w.marker.Engine() != tensor.Engine(blas.Engine{}))
	isSwitchedOff := slices.ContainsFunc(w.dropouts, isOff) || !slices.ContainsFunc(w.modes, isOn)
	if trains && !m.Evaluates() && hasOtherMachine && isSwitchedOff {
		return refuse("a machine with gorgonia.EvalMode was created on the training graph, so the training would go on without Dropout and with frozen batch norm. %s", advice)
	}
	return nil
}

// trainedNorms are the graphs with batch norm and gradients.
type trainedNorms struct {
	// mu guards graphs, since a machine that evaluates may run on any goroutine.
	mu     sync.Mutex
	graphs []weak.Pointer[gorgonia.ExprGraph]
}

func (t *trainedNorms) add(m *machine) {
	if len(m.norms) == 0 {
		return
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	if g := weak.Make(m.Graph()); !slices.Contains(t.graphs, g) {
		t.graphs = slices.DeleteFunc(t.graphs, func(g weak.Pointer[gorgonia.ExprGraph]) bool { return g.Value() == nil })
		t.graphs = append(t.graphs, g)
	}
}

// checkCopied is called before a pass of a machine without gradients. Running statistics are not among the weights, so a graph
// that shares the tensors of the training graph does not get them.
func (t *trainedNorms) checkCopied(m *machine) error {
	if len(m.norms) == 0 || *graph.TrainingFlag(m.norms[0]) {
		return nil
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	own := statisticsOf(m.norms)
	isUntrained := !slices.ContainsFunc(own, func(a array.Array) bool { return !isConstant(a) })
	isSame := func(a, b array.Array) bool { return bytes.Equal(a.Bytes(), b.Bytes()) }

	lacksCopy := false
	for _, ref := range t.graphs {
		trained := ref.Value()
		if trained == nil {
			continue
		}

		theirs := statisticsOf(normsOf(trained))
		if slices.EqualFunc(own, theirs, isSame) {
			return nil
		}
		lacksCopy = lacksCopy || isUntrained || (len(own) == len(theirs) && sharesWeights(m.Graph(), trained))
	}

	if lacksCopy {
		return refuse("a machine with gorgonia.EvalMode would evaluate without the running statistics that batch norm has learned: " +
			"call bridge.CopyNorms(evaluationGraph, trainingGraph) before each evaluation, and after that machine is created")
	}
	return nil
}

// isConstant is true for the statistics of a new or reset batch norm.
func isConstant(a array.Array) bool {
	for i := range a.Len() {
		if x := a.At(i); x != a.At(0) || (x != 0 && x != 1) {
			return false
		}
	}
	return true
}

func normsOf(g *gorgonia.ExprGraph) (all []*gorgonia.BatchNormOp) {
	for _, node := range g.AllNodes() {
		if op, isNorm := node.Op().(*gorgonia.BatchNormOp); isNorm {
			all = append(all, op)
		}
	}
	return all
}

// sharesWeights reports whether a graph computes with the memory of all weights of a trained one.
func sharesWeights(g, trained *gorgonia.ExprGraph) bool {
	addresses := map[uintptr]bool{}
	for _, node := range g.AllNodes() {
		if node.IsVar() {
			addresses[addressOf(node.Value())] = true
		}
	}

	return !slices.ContainsFunc(trained.AllNodes(), func(node *gorgonia.Node) bool {
		return node.IsVar() && node.Deriv() != nil && !addresses[addressOf(node.Value())]
	})
}
