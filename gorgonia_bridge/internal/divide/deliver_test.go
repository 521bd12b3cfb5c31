package divide_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	G "gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/readable"
)

// inBothWays runs a test on a model that computes alone, and on one of two peers. pass makes a pass of that model.
func inBothWays(t *testing.T, build builder, test func(t *testing.T, m *model, pass func())) {
	t.Run("alone", func(t *testing.T) {
		m := newModel(build).start()
		test(t, m, func() { m.pass(t) })
	})
	t.Run("divided", func(t *testing.T) {
		g := newGroup(build, 2)
		test(t, g.models[1], func() { g.pass(t, weighted(1, 1)) })
	})
}

func TestGradientStaysInItsTensor(t *testing.T) {
	withGradient := func(m *model) *G.Node {
		cost := smallPerceptron(m)
		G.WithGrad(m.numbers(1, m.weights[0].Shape()...))(m.weights[0])

		// This one is transposed only by its strides.
		shape := m.weights[2].Shape()
		transposed := m.numbers(1, shape[1], shape[0]).(*tensor.Dense)
		check(transposed.T())
		G.WithGrad(transposed)(m.weights[2])
		return cost
	}

	inBothWays(t, withGradient, func(t *testing.T, m *model, pass func()) {
		plain := newModel(withGradient).startPlain()
		var fetched []G.Value
		for i := range 4 {
			pass()
			plain.pass(t)
			checkClose(t, fmt.Sprint("pass ", i), m.results(), plain.results(), 1e-12)

			for k, w := range m.weights {
				gradient, _ := w.Grad()
				if fetched = append(fetched, gradient); gradient != fetched[k] {
					t.Fatalf("pass %d: the gradient of %v is in another tensor", i, w)
				}
				if theirs, _ := plain.weights[k].Grad(); i == 1 {
					G.ZeroValue(gradient)
					G.ZeroValue(theirs)
				}
			}
		}
	})
}

func TestTwoWeightsMayShareAGradient(t *testing.T) {
	tied := func(m *model) *G.Node {
		cost := m.fit(m.layer(m.layer(m.input(batch, batch), batch), batch))
		shared := m.numbers(0, batch, batch)
		G.WithGrad(shared)(m.weights[0])
		G.WithGrad(shared)(m.weights[2])
		return cost
	}
	checkLikePlain(t, tied)
	checkDivided(t, tied, batch, 1, 1)

	// Here they share the node.
	summed := func(m *model) *G.Node {
		return m.fit(G.Must(G.Mul(m.hidden(), G.Must(G.Add(m.weight(batch, 2), m.weight(batch, 2))))))
	}
	checkLikePlain(t, summed)
	checkDivided(t, summed, batch, 1, 1)
}

func TestWithoutWeightsEachPassReplacesTheGradients(t *testing.T) {
	plain, g := newModel(smallPerceptron), newGroup(smallPerceptron, 2)
	plain.vm = G.NewTapeMachine(plain.graph)
	for _, m := range g.models {
		m.vm = G.NewTapeMachine(m.graph, m.peer.Option())
	}

	for range 3 {
		plain.pass(t)
		g.pass(t, weighted(1, 2))
		checkClose(t, "against Gorgonia", g.models[0].results(), plain.results(), 1e-12)
	}
}

func TestNoHeldValueIsOverwritten(t *testing.T) {
	inBothWays(t, small, func(t *testing.T, m *model, pass func()) {
		pass() // the next passes add to the gradients, so their nodes have memory of their own

		held := make(map[G.Value][]float64)
		for range 4 {
			pass()
			for _, n := range m.graph.AllNodes() {
				if v := n.Value(); !n.IsVar() && !readable.IsStandIn(v) {
					held[v] = elementsOf(v)
				}
			}
		}

		for v, elements := range held {
			if !slices.Equal(elementsOf(v), elements) {
				t.Fatalf("a value of the shape %v has changed", v.Shape())
			}
		}
		if len(held) < 4*len(m.weights) {
			t.Errorf("the passes have yielded only %d values", len(held))
		}
	})
}

func TestReadWritesInPlace(t *testing.T) {
	build := func(m *model) *G.Node {
		x := m.layer(m.input(batch, 5), 1000) // too large for the numbers
		for _, n := range []*G.Node{x, m.weights[0], m.graph.AllNodes()[0], G.Must(G.Sum(x, 0)), G.Must(G.Mul(m.weights[0], m.constant(2)))} {
			m.read(n)
		}
		m.read(G.Must(G.Mul(G.Must(G.Transpose(m.input(batch, 5))), x)))
		return m.classify(x)
	}
	checkLikePlain(t, build)
	if plan := checkDivided(t, build, batch, 1, 0, 2).plan(); !plan.ReadsRows || plan.Waits {
		t.Errorf("the plan reads rows: %t, and waits: %t", plan.ReadsRows, plan.Waits)
	}

	inBothWays(t, build, func(t *testing.T, m *model, pass func()) {
		pass()
		first := *m.targets[0]
		pass()
		if *m.targets[0] != first {
			t.Error("the second pass has given Read another tensor")
		}
	})
}

// A recurrent network carries its state from one batch to the next.
func TestReadMayFeedTheNextPass(t *testing.T) {
	carrying := func(copies bool) builder {
		return func(m *model) *G.Node {
			before := m.frozen(batch, batch)
			after := m.layer(G.Must(G.Add(m.layer(before, batch), m.hidden())), batch)
			state := m.read(after)
			m.beforePass = append(m.beforePass, func() {
				if v := *state; v != nil && copies {
					check(G.Let(before, v.(*tensor.Dense).Clone()))
				} else if v != nil {
					check(G.Let(before, v))
				}
			})
			return m.classify(after)
		}
	}

	inBothWays(t, carrying(false), func(t *testing.T, m *model, pass func()) {
		plain := newModel(carrying(true)).startPlain()
		for range 3 {
			pass()
			plain.pass(t)
			checkClose(t, "against Gorgonia", m.results(), plain.results(), 1e-12)
		}
	})
}

func TestMachineThatDoesNotTrainKeepsEveryNode(t *testing.T) {
	build := func(m *model) *G.Node {
		x := m.normalize(convolve(m, m.images(), 3))
		G.Must(G.Neg(G.Must(G.Im2Col(m.images(), twos, ones, ones, ones))))
		m.classify(flatten(halve(x)))
		m.weights = nil
		return nil
	}
	plain, m := newModel(build), newModel(build).start()
	plain.vm = G.NewTapeMachine(plain.graph, G.TraceExec())

	var held []map[string][]float64
	var values [][]G.Value
	for range 3 {
		plain.pass(t)
		m.pass(t)
		got, want := m.visible(), plain.visible()
		for _, n := range m.graph.AllNodes() {
			if readable.IsStandIn(n.Value()) {
				delete(want, fmt.Sprintf("node %d, %s", n.ID(), n.Name()))
			}
		}
		if missing := len(plain.visible()) - len(got); missing != 4 {
			t.Fatalf("%d nodes have no value, want the 4 large ones within Conv2d", missing)
		}
		checkClose(t, "against Gorgonia", got, want, 1e-12)

		held, values = append(held, got), append(values, nil)
		for _, n := range m.graph.AllNodes() {
			values[len(values)-1] = append(values[len(values)-1], n.Value())
		}
	}

	for pass := range held {
		for i, n := range m.graph.AllNodes() {
			if want, isKept := held[pass][fmt.Sprintf("node %d, %s", n.ID(), n.Name())]; isKept && !slices.Equal(elementsOf(values[pass][i]), want) {
				t.Errorf("the value that %v had after pass %d has changed", n, pass)
			}
		}
	}
}

func TestLaterMachinesWorkOnHiddenNodes(t *testing.T) {
	var unused *G.Node
	build := func(m *model) *G.Node {
		x := m.hidden()
		unused = G.Must(G.Exp(x))
		return m.classify(x)
	}

	for name, create := range map[string]func(m *model) G.VM{
		"tape":      func(m *model) G.VM { return G.NewTapeMachine(m.graph) },
		"TraceExec": func(m *model) G.VM { return G.NewTapeMachine(m.graph, G.TraceExec()) },
		"Lisp": func(m *model) G.VM {
			return G.NewLispMachine(m.graph.SubgraphRoots(m.cost, unused), G.ExecuteFwdOnly())
		},
		"a clone": func(m *model) G.VM { return G.NewTapeMachine(m.graph.Clone().(*G.ExprGraph)) },
		"UnbindAll": func(m *model) G.VM {
			m.graph.UnbindAllNonInputs()
			return G.NewTapeMachine(m.graph)
		},
	} {
		t.Run(name, func(t *testing.T) {
			want := newModel(build).startPlain()
			want.pass(t)
			wantUnused := elementsOf(unused.Value())
			m := newModel(build).start()
			m.pass(t)

			if err := create(m).RunAll(); err != nil {
				t.Fatal(err)
			}
			if name != "a clone" {
				checkClose(t, "after the later machine", map[string][]float64{"": elementsOf(unused.Value())}, map[string][]float64{"": wantUnused}, 1e-12)
			}

			want.pass(t)
			m.pass(t)
			checkClose(t, "in the next pass", m.results(), want.results(), 1e-12)
			if !readable.IsStandIn(unused.Value()) || !strings.Contains(fmt.Sprint(unused.Value()), "gorgonia.Read") {
				t.Errorf("the node is not hidden again: %v", unused.Value())
			}
		})
	}
}

func TestVariableWithoutItsValueIsAnError(t *testing.T) {
	var x, hidden *G.Node
	build := func(m *model) *G.Node {
		x = m.frozen(batch, batch)
		hidden = m.layer(x, batch)
		return m.classify(hidden)
	}

	m := newModel(build).start()
	m.pass(t)
	check(G.Let(x, hidden.Value()))
	m.prepare()
	if err := m.vm.RunAll(); err == nil || !strings.Contains(err.Error(), "gorgonia.Read") {
		t.Errorf("with the value of a hidden node as its input, RunAll returned %v", err)
	}

	m.graph.UnbindAll()
	if err := m.vm.RunAll(); err == nil || !strings.Contains(err.Error(), "no value bound to node "+x.Name()) {
		t.Errorf("without values, RunAll returned %v", err)
	}
}
