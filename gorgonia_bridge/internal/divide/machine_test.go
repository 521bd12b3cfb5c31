package divide_test

import (
	"bytes"
	"errors"
	"fmt"
	"log"
	"math"
	"runtime"
	"slices"
	"strings"
	"testing"
	"weak"

	G "gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/blas"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/divide"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/readable"
)

// small has batch norm, dropout, a slice and a constant.
func small(m *model) *G.Node {
	x := G.Must(G.Dropout(m.normalize(m.hidden()), 0.25))
	return m.classify(G.Must(G.Mul(G.Must(G.Slice(x, nil, G.S(0, 4))), m.constant(3))))
}

func smallPerceptron(m *model) *G.Node { return m.classify(m.hidden()) }

// countingHooks compute alone, and count their calls.
type countingHooks struct {
	created, runs int
	err           error
	machine       *divide.Machine
}

func (c *countingHooks) option(weights ...*G.Node) G.VMOpt {
	return divide.Option(weights, divide.Hooks{
		Created: func(m *divide.Machine) { c.created, c.machine = c.created+1, m },
		Run: func(m *divide.Machine) error {
			if c.runs++; c.err != nil {
				return c.err
			}
			return m.RunAlone(0)
		},
	})
}

func TestRunTakesThePlaceOfTheProgram(t *testing.T) {
	m, hooks := newModel(smallPerceptron), new(countingHooks)
	vm := G.NewTapeMachine(m.graph, hooks.option(m.weights...))
	if hooks.created != 1 || hooks.machine.Graph() != m.graph {
		t.Fatalf("NewTapeMachine has called Created %d times", hooks.created)
	}

	hooks.err = errors.New("the peers have left")
	if err := vm.RunAll(); err != hooks.err || m.cost.Value() != nil {
		t.Fatalf("RunAll returned %v and computed %v, want only the error of Run", err, m.cost.Value())
	}

	hooks.err = nil
	for i, wantRuns := range []int{2, 2, 3} {
		if i == 2 {
			vm.Reset()
		}
		lacksReset := i == 1
		if err := vm.RunAll(); (err != nil) != lacksReset || hooks.runs != wantRuns {
			t.Fatalf("call %d after the error: RunAll returned %v after %d runs, want %d", i, err, hooks.runs, wantRuns)
		}
	}
}

// TestTakeoverWithoutTensors has machines that never give their engine to a tensor.
func TestTakeoverWithoutTensors(t *testing.T) {
	logger := G.WithLogger(log.New(new(bytes.Buffer), "", 0))
	for name, tt := range map[string]struct {
		before, after []G.VMOpt
		resetsFirst   bool
		isRefused     bool
	}{
		"plain":                     {},
		"Reset first":               {resetsFirst: true},
		"a later engine":            {after: []G.VMOpt{G.WithEngine(G.StandardEngine{})}, resetsFirst: true},
		"an earlier logger":         {before: []G.VMOpt{logger}, resetsFirst: true},
		"a later logger":            {after: []G.VMOpt{logger}},
		"a later logger, and Reset": {after: []G.VMOpt{logger}, resetsFirst: true, isRefused: true},
	} {
		m := newModel(func(m *model) *G.Node { return G.Must(G.Mul(m.weight(), m.frozen())) })
		hooks := new(countingHooks)
		vm := G.NewTapeMachine(m.graph, slices.Concat(tt.before, []G.VMOpt{hooks.option(m.weights...)}, tt.after)...)
		if tt.resetsFirst {
			vm.Reset()
		}

		err := vm.RunAll()
		if tt.isRefused {
			if err == nil || !strings.Contains(err.Error(), "last option") {
				t.Errorf("%s: RunAll returned %v, want the remedy", name, err)
			}
			continue
		}

		gradient, _ := m.weights[0].Grad()
		factor := m.graph.AllNodes()[1].Value()
		if err != nil || hooks.created != 1 || hooks.runs != 1 || !G.ValueEq(gradient, factor) {
			t.Errorf("%s: error %v, %+v, gradient %v; want one pass with the gradient %v", name, err, *hooks, gradient, factor)
		}
	}
}

func TestOptionMayBeGivenTwice(t *testing.T) {
	m, hooks := newModel(smallPerceptron), new(countingHooks)
	check(G.NewTapeMachine(m.graph, hooks.option(m.weights[0]), hooks.option(m.weights[1:]...)).RunAll())
	if hooks.created != 1 || hooks.runs != 1 || !slices.Equal(hooks.machine.Accumulated(), m.weights) {
		t.Errorf("%+v, and %v accumulate; want one machine and one pass for all weights", *hooks, hooks.machine.Accumulated())
	}
}

func TestMachineDescribesItself(t *testing.T) {
	m := newModel(smallPerceptron)
	forward := m.graph.SubgraphRoots(m.scores)
	for name, tt := range map[string]struct {
		create                    func(option G.VMOpt)
		trains, evaluates, isLisp bool
		accumulated               int
	}{
		"no weights":     {create: func(o G.VMOpt) { G.NewTapeMachine(m.graph, o) }, trains: true},
		"all nodes":      {create: func(o G.VMOpt) { G.NewTapeMachine(m.graph, o, G.BindDualValues()) }, trains: true, accumulated: 4},
		"one weight":     {create: func(o G.VMOpt) { G.NewTapeMachine(m.graph, G.BindDualValues(m.weights[1]), o) }, trains: true, accumulated: 1},
		"a subgraph":     {create: func(o G.VMOpt) { G.NewTapeMachine(forward, o, G.EvalMode(), G.BindDualValues()) }, evaluates: true},
		"a Lisp machine": {create: func(o G.VMOpt) { G.NewLispMachine(m.graph, o) }, trains: true, isLisp: true},
		"only forwards":  {create: func(o G.VMOpt) { G.NewLispMachine(m.graph, o, G.ExecuteFwdOnly(), G.EvalMode()) }, evaluates: true, isLisp: true},
	} {
		hooks := new(countingHooks)
		tt.create(hooks.option())
		got := hooks.machine
		if got.Trains() != tt.trains || got.Evaluates() != tt.evaluates || got.IsLisp() != tt.isLisp || len(got.Accumulated()) != tt.accumulated {
			t.Errorf("%s: trains %t, evaluates %t, is Lisp %t, accumulates %v", name, got.Trains(), got.Evaluates(), got.IsLisp(), got.Accumulated())
		}
		if _, err := got.Part(divide.Share{Weights: []int{1}}); (err == nil) != (tt.trains && !tt.isLisp) {
			t.Errorf("%s: Part returned the error %v", name, err)
		}
	}
}

func TestPrecompiledProgramServesOtherMachinesToo(t *testing.T) {
	m := newModel(smallPerceptron)
	program, registers, err := G.Compile(m.graph)
	check(err)
	m.options = []G.VMOpt{G.WithPrecompiled(program, registers)}

	want := newModel(smallPerceptron).startPlain()
	for _, start := range []func() *model{m.start, m.startPlain} {
		start().pass(t)
		want.pass(t)
		checkClose(t, "against Gorgonia", m.results(), want.results(), 1e-12)
	}
}

func TestFingerprint(t *testing.T) {
	var slice *G.Node
	var constant *tensor.Dense
	build := func(probability, factor float64, softMax func(*G.Node, ...int) (*G.Node, error)) *model {
		return newModel(func(m *model) *G.Node {
			constant = m.numbers(1, 2000, 4).(*tensor.Dense)
			slice = G.Must(G.Slice(m.graph.AddNode(G.NewConstant(constant, G.WithName("data"))), G.S(0, batch)))
			x := G.Must(G.Dropout(m.normalize(m.dense(slice, 3)), probability))
			m.read(x)
			return m.fit(G.Must(softMax(G.Must(G.Mul(x, m.constant(factor))))))
		}).start()
	}

	seen := make(map[uint64]string)
	note := func(change string, m *model) {
		t.Helper()
		if earlier, isSeen := seen[m.peer.Machine.Fingerprint()]; isSeen {
			t.Errorf("%s has the fingerprint of %s", change, earlier)
		}
		seen[m.peer.Machine.Fingerprint()] = change
	}
	note("another probability", build(0.2, 3, G.SoftMax))
	note("another factor", build(0.5, 4, G.SoftMax))
	note("another op", build(0.5, 3, G.LogSoftMax))

	twin, m := build(0.5, 3, G.SoftMax), build(0.5, 3, G.SoftMax)
	m.pass(t)
	if got, want := m.peer.Machine.Fingerprint(), twin.peer.Machine.Fingerprint(); got != want {
		t.Errorf("after a pass the fingerprint is %x, and that of a new graph %x", got, want)
	}

	note("the graph", m)
	check(G.UnsafeLet(slice, G.S(1, 1+batch)))
	note("a moved slice", m)
	check(m.norms[0].SetTraining(false))
	note("another mode", m)
	constant.Zero()
	note("a refilled constant", m)
}

func TestMachineAdoptsOnlyTheSameGraph(t *testing.T) {
	g := newGroup(smallPerceptron, 2)
	g.pass(t, weighted(1, 1))
	m := g.models[0]
	plan, part := m.peer.Machine.Plan(), m.peer.Part

	m.start()
	g.pass(t, weighted(100, 101))
	if m.peer.Machine.Plan() != plan || m.peer.Part != part {
		t.Error("a machine on the same graph, and a share with the same rows, have another plan or part")
	}

	for name, change := range map[string]func(){
		"another Read":  func() { m.read(m.scores) },
		"fewer weights": func() { m.weights = m.weights[1:] },
	} {
		change()
		if m.start(); m.peer.Machine.Plan() == plan {
			t.Errorf("%s: the machine has the earlier plan", name)
		}
		plan = m.peer.Machine.Plan()
	}
}

func TestOptionsThatInspectKeepGorgoniasBehaviour(t *testing.T) {
	t.Run("a log", func(t *testing.T) {
		logs := make([]bytes.Buffer, 2)
		var models []*model
		for i := range logs {
			m := newModel(smallPerceptron)
			m.options = []G.VMOpt{G.WithLogger(log.New(&logs[i], "", 0))}
			models = append(models, m)
		}
		models[0].start().pass(t)
		models[1].startPlain().pass(t)

		// The order of the last instructions, which free nothing, varies.
		lines := func(b *bytes.Buffer) []string { return slices.Sorted(strings.Lines(b.String())) }
		if got, want := lines(&logs[0]), lines(&logs[1]); !slices.Equal(got, want) {
			t.Errorf("the log has %d lines, which differ from Gorgonia's %d", len(got), len(want))
		}
	})

	for name, option := range map[string]G.VMOpt{"TraceExec": G.TraceExec(), "WithNaNWatch": G.WithNaNWatch()} {
		t.Run(name, func(t *testing.T) {
			inspected := func(m *model) *G.Node {
				m.options = []G.VMOpt{option}
				return small(m)
			}
			alone, g := newModel(small).start(), newGroup(inspected, 2)
			for range 2 {
				alone.pass(t)
				g.pass(t, weighted(1, 1))
				checkClose(t, "against a machine without the option", g.models[1].results(), alone.results(), 1e-12)
			}

			if plan := g.plan(); plan.Rows != 0 || !strings.Contains(plan.Undivided[0], "TraceExec, a logger or a watch option") {
				t.Errorf("the plan has %d rows, and says %q", plan.Rows, plan.Undivided)
			}
			for _, n := range g.models[1].graph.AllNodes() {
				if n.Value() == nil || readable.IsStandIn(n.Value()) {
					t.Errorf("node %v has no value", n)
				}
			}
		})
	}

	t.Run("a NaN", func(t *testing.T) {
		m := newModel(smallPerceptron)
		m.options = []G.VMOpt{G.WithNaNWatch()}
		m.start().pass(t)
		check(m.weights[2].Value().(*tensor.Dense).SetAt(math.NaN(), 0, 0))
		before := m.results()

		m.prepare()
		if err := m.vm.RunAll(); err == nil || !strings.HasPrefix(err.Error(), "NaN found in value") {
			t.Errorf("RunAll returned %v, want Gorgonia's error", err)
		}
		checkClose(t, "after the error", m.results(), before, 0)
	})
}

func TestNothingKeepsAGraphAlive(t *testing.T) {
	for _, passes := range []int{0, 2} {
		// The tensor has been given the machine's engine, and the hooks refer to the machine.
		kept, graph := func() (G.Value, weak.Pointer[G.ExprGraph]) {
			m := newModel(small)
			m.options = []G.VMOpt{G.WithInfWatch()}[:passes/2]
			if m.start(); passes == 0 {
				m.vm = nil
			}
			for range passes {
				m.pass(t)
			}
			return m.weights[0].Value(), weak.Make(m.graph)
		}()

		// A finalizer takes one collection, and a goroutine.
		for i := 0; i < 100 && graph.Value() != nil; i++ {
			runtime.GC()
			runtime.Gosched()
			runtime.GC()
		}
		if graph.Value() != nil {
			t.Errorf("the graph is alive after %d passes", passes)
		}
		runtime.KeepAlive(kept)
	}
}

func TestSolversGetTheFastEngine(t *testing.T) {
	for _, accumulates := range []bool{true, false} {
		m := newModel(smallPerceptron)
		m.vm = G.NewTapeMachine(m.graph, m.peer.Option(map[bool]G.Nodes{true: m.weights}[accumulates]...))
		m.pass(t)
		G.NewTapeMachine(m.graph) // replaces the engines
		m.pass(t)

		for _, w := range m.weights {
			gradient, _ := w.Grad()
			if got := fmt.Sprintf("%T %T", w.Value().(*tensor.Dense).Engine(), gradient.(*tensor.Dense).Engine()); got != fmt.Sprintf("%T %[1]T", blas.Engine{}) {
				t.Errorf("accumulates %t: %v and its gradient have the engines %s", accumulates, w, got)
			}
		}
	}
}
