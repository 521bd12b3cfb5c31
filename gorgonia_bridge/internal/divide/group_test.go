package divide_test

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	G "gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/divide"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/divide/dividetest"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/readable"
)

// A model is the graph and the machine of one process. Those that one function builds have the same numbers.
type model struct {
	graph  *G.ExprGraph
	dtype  tensor.Dtype
	random *rand.Rand

	weights G.Nodes
	cost    *G.Node
	scores  *G.Node
	norms   []*G.BatchNormOp
	targets []*G.Value

	// beforePass has what the program does before each pass, and options what it gives to its machine.
	beforePass []func()
	options    []G.VMOpt

	peer dividetest.Peer
	vm   G.VM
}

// A builder adds the nodes to a model. It returns the cost, or nil for a model that does not train.
type builder func(m *model) *G.Node

func newModel(build builder) *model { return newModelOf(tensor.Float64, build) }

func newModelOf(dt tensor.Dtype, build builder) *model {
	m := &model{graph: G.NewGraph(), dtype: dt, random: newRandom()}
	if m.cost = build(m); m.cost != nil {
		_, err := G.Grad(m.cost, m.weights...)
		check(err)
	}
	return m
}

// start creates a machine that has the option.
func (m *model) start() *model {
	m.vm = G.NewTapeMachine(m.graph, append([]G.VMOpt{m.peer.Option(m.weights...)}, m.options...)...)
	return m
}

// startPlain creates one that is Gorgonia's alone.
func (m *model) startPlain() *model {
	m.vm = G.NewTapeMachine(m.graph, append([]G.VMOpt{G.BindDualValues(m.weights...)}, m.options...)...)
	return m
}

func (m *model) read(n *G.Node) *G.Value {
	target := new(G.Value)
	G.Read(n, target)
	m.targets = append(m.targets, target)
	return target
}

func (m *model) prepare() {
	m.peer.Seed++
	m.vm.Reset()
	for _, f := range m.beforePass {
		f()
	}
}

// pass runs the machine alone.
func (m *model) pass(t testing.TB) {
	t.Helper()
	m.prepare()
	if err := m.vm.RunAll(); err != nil {
		t.Fatal(err)
	}
}

// visible returns copies of all that the program can read, by name.
func (m *model) visible() map[string][]float64 {
	all := m.results()
	for _, n := range m.graph.AllNodes() {
		if v := n.Value(); v != nil && !readable.IsStandIn(v) {
			all[fmt.Sprintf("node %d, %s", n.ID(), n.Name())] = elementsOf(v)
		}
	}
	return all
}

// results is like visible, for what Gorgonia's machine never overwrites.
func (m *model) results() map[string][]float64 {
	all := make(map[string][]float64)
	for _, w := range m.weights {
		if gradient, _ := w.Grad(); gradient != nil {
			all["the gradient of "+w.Name()] = elementsOf(gradient)
		}
	}
	for i, op := range m.norms {
		mean, variance := op.Stats()
		all[fmt.Sprint("the statistics of norm ", i)] = slices.Concat(elementsOf(mean), elementsOf(variance))
	}
	for i, target := range m.targets {
		if *target != nil {
			all[fmt.Sprint("Read ", i)] = elementsOf(*target)
		}
	}
	if m.cost != nil && m.cost.Value() != nil {
		all["the cost"] = elementsOf(m.cost.Value())
	}
	return all
}

func elementsOf(v G.Value) []float64 {
	if t, isTensor := v.(tensor.Tensor); isTensor {
		v = tensor.Materialize(t)
	}

	var all []float64
	switch data := v.Data().(type) {
	case []float64:
		return slices.Clone(data)
	case []float32:
		for _, x := range data {
			all = append(all, float64(x))
		}
	case []int:
		for _, x := range data {
			all = append(all, float64(x))
		}
	case []bool:
		for _, x := range data {
			all = append(all, map[bool]float64{true: 1}[x])
		}
	case float64:
		return []float64{data}
	case float32:
		return []float64{float64(data)}
	case int:
		return []float64{float64(data)}
	default:
		panic(fmt.Sprintf("a value with %T", data))
	}
	return all
}

// A group is the models of several peers.
type group struct{ models []*model }

func newGroup(build builder, peers int) *group {
	g := new(group)
	for range peers {
		g.models = append(g.models, newModel(build).start())
	}
	return g
}

func (g *group) run(attempts ...dividetest.Attempt) error {
	var peers []*dividetest.Peer
	var vms []G.VM
	for _, m := range g.models {
		peers, vms = append(peers, &m.peer), append(vms, m.vm)
	}
	return dividetest.Run(peers, vms, attempts...)
}

func (g *group) prepare() {
	for _, m := range g.models {
		m.prepare()
	}
}

func (g *group) pass(t testing.TB, attempts ...dividetest.Attempt) {
	t.Helper()
	g.prepare()
	if err := g.run(attempts...); err != nil {
		t.Fatal(err)
	}
}

func (g *group) plan() *divide.Plan { return g.models[0].peer.Machine.Plan() }

func weighted(weights ...int) dividetest.Attempt {
	return dividetest.Attempt{Share: divide.Share{Weights: weights}}
}

// checkDivided makes three passes on peers with these weights. They must share this number of rows, agree in all bits, and have the
// results of a process that computes alone. The second pass follows an attempt that fails.
func checkDivided(t *testing.T, build builder, rows int, weights ...int) *group {
	t.Helper()
	alone, g := newModel(build).start(), newGroup(build, len(weights))
	failing := weighted(slices.Repeat([]int{1}, len(weights))...)
	failing.FailsAt = 2

	for pass, attempts := range [][]dividetest.Attempt{{weighted(weights...)}, {failing, weighted(weights...)}, {weighted(weights...)}} {
		alone.pass(t)
		g.pass(t, attempts...)
		if plan := g.plan(); plan.Rows != rows {
			t.Fatalf("the plan has %d rows, want %d; it leaves out %q", plan.Rows, rows, plan.Undivided)
		}

		first := g.models[0].visible()
		checkClose(t, fmt.Sprintf("pass %d, against one process", pass), first, alone.visible(), 1e-10)
		for rank, m := range g.models[1:] {
			checkClose(t, fmt.Sprintf("pass %d, rank %d against rank 0", pass, rank+1), m.visible(), first, 0)
		}
	}
	return g
}

// checkLikePlain compares three passes of a process that computes alone with Gorgonia's.
func checkLikePlain(t *testing.T, build builder) {
	t.Helper()
	alone, plain := newModel(build).start(), newModel(build).startPlain()
	for pass := range 3 {
		alone.pass(t)
		plain.pass(t)
		checkClose(t, fmt.Sprintf("pass %d, against Gorgonia", pass), alone.results(), plain.results(), 1e-10)
	}
}

func checkClose(t testing.TB, when string, got, want map[string][]float64, tolerance float64) {
	t.Helper()
	if len(got) != len(want) {
		t.Fatalf("%s: there are %d values, want %d", when, len(got), len(want))
	}

	for name, elements := range want {
		if len(got[name]) != len(elements) {
			t.Fatalf("%s: %s has %d elements, want %d", when, name, len(got[name]), len(elements))
		}
		for i, x := range elements {
			if y := got[name][i]; y != x && !(math.Abs(y-x) <= tolerance*(1+math.Abs(x))) {
				t.Fatalf("%s: element %d of %s is %v, want %v", when, i, name, y, x)
			}
		}
	}
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}
