package divide_test

import (
	"slices"
	"strings"
	"testing"

	G "gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

const steps = 4

// recurrent runs a layer over the inputs of some steps, and returns its states.
func recurrent(m *model, inputs ...*G.Node) (states G.Nodes) {
	in, again := m.weight(inputs[0].Shape()[1], batch), m.weight(batch, batch)
	h := m.frozen(batch, batch)
	for _, x := range inputs {
		h = G.Must(G.Tanh(G.Must(G.Add(G.Must(G.Mul(x, in)), G.Must(G.Mul(h, again))))))
		states = append(states, h)
	}
	return states
}

func eachStep(input func(step int) *G.Node) (all G.Nodes) {
	for step := range steps {
		all = append(all, input(step))
	}
	return all
}

// moving returns a slice of a node along an axis, which the program moves to these starts, one for each pass.
func (m *model) moving(x *G.Node, axis, length int, starts ...int) *G.Node {
	slice := G.Must(G.Slice(x, append(make([]tensor.Slice, axis), G.S(0, length))...))
	m.beforePass = append(m.beforePass, func() {
		start := starts[int(m.peer.Seed-1)%len(starts)]
		check(G.UnsafeLet(slice, G.S(start, start+length)))
	})
	return slice
}

// TestRowsAreFound has graphs in which every axis of a hidden layer is as long as the batch.
func TestRowsAreFound(t *testing.T) {
	for name, tt := range map[string]struct {
		build builder
		// cut is the number of variables that have rows.
		cut int
	}{
		"a square input and square weights":  {func(m *model) *G.Node { return m.fit(m.layer(m.layer(m.input(batch, batch), batch), batch)) }, 2},
		"one linear layer with many outputs": {func(m *model) *G.Node { return m.fit(m.dense(m.input(batch, batch), 500)) }, 2},
		"frozen weights": {func(m *model) *G.Node {
			x := m.input(batch, batch)
			for range 3 {
				x = G.Must(G.Add(x, G.Must(G.Tanh(G.Must(G.Mul(x, m.frozen(batch, batch)))))))
			}
			return m.fit(m.dense(x, batch))
		}, 2},
		"a pruned weight": {after(func(m *model, x *G.Node) (*G.Node, error) {
			return G.Mul(x, G.Must(G.HadamardProd(m.weight(batch, batch), m.frozen(batch, batch))))
		}), 2},
		"rows in columns": {func(m *model) *G.Node {
			x := G.Must(G.Tanh(G.Must(G.Mul(m.weight(batch, batch), m.input(batch, batch)))))
			return m.fit(G.Must(G.BroadcastAdd(G.Must(G.Mul(m.weight(3, batch), x)), m.weight(3, 1), nil, []byte{1})))
		}, 2},
		"a bias with the shape of the batch": {after(func(m *model, x *G.Node) (*G.Node, error) { return G.Add(x, m.weight(batch, batch)) }), 3},
		"an input with a gradient": {func(m *model) *G.Node {
			x := m.input(batch, batch)
			m.weights = append(m.weights, x)
			return m.classify(m.layer(x, batch))
		}, 2},
		"vectors and scalar weights": {func(m *model) *G.Node {
			return m.fit(G.Must(G.Add(G.Must(G.Mul(m.input(batch), m.weight())), m.weight())))
		}, 2},
		"only noise": {func(m *model) *G.Node {
			return G.Must(G.Mean(m.layer(m.layer(G.GaussianRandomNode(m.graph, m.dtype, 0, 1, batch, batch), batch), batch)))
		}, 0},

		"rows times time": {func(m *model) *G.Node {
			x := m.layer(m.input(batch*steps, batch), batch)
			return m.classify(G.Must(G.Mean(reshaped(x, batch, steps, batch), 1)))
		}, 2},
		"time, then rows": {func(m *model) *G.Node {
			x := m.input(steps, batch, batch)
			return m.fit(G.Must(G.Concat(0, recurrent(m, eachStep(func(step int) *G.Node { return G.Must(G.Slice(x, G.S(step))) })...)...)))
		}, 3},
		"rows, then time": {func(m *model) *G.Node {
			x := m.input(batch, steps, batch)
			return m.fit(recurrent(m, eachStep(func(step int) *G.Node { return G.Must(G.Slice(x, nil, G.S(step))) })...)[steps-1])
		}, 3},
		"time times rows, with a layer for all steps": {func(m *model) *G.Node {
			x := m.layer(m.input(steps*batch, 5), batch)
			ofStep := func(step int) *G.Node { return G.Must(G.Slice(x, G.S(step*batch, (step+1)*batch))) }
			return m.classify(G.Must(G.Concat(0, recurrent(m, eachStep(ofStep)...)...)))
		}, 3},
		"an input for each step": {func(m *model) *G.Node {
			return m.fit(recurrent(m, eachStep(func(int) *G.Node { return m.input(batch, batch) })...)[steps-1])
		}, steps + 2},
		"an input and a loss for each step, without a state": {func(m *model) *G.Node {
			w := m.weight(40, 40)
			var losses G.Nodes
			for range 20 {
				losses = append(losses, m.fit(G.Must(G.Mul(m.input(batch, 40), w))))
			}
			return G.Must(G.ReduceAdd(losses))
		}, 40},
		"two batches of different sizes": {func(m *model) *G.Node {
			w := m.weight(40, 40)
			return G.Must(G.Add(m.fit(m.layer(G.Must(G.Mul(m.input(batch, 40), w)), 200)), m.fit(G.Must(G.Mul(m.input(2*batch, 40), w)))))
		}, 4},

		"a data set and indices": {func(m *model) *G.Node {
			chosen := m.indices(10*batch, batch)
			x, y := G.Must(G.ByIndices(m.frozen(10*batch, batch), chosen, 0)), G.Must(G.ByIndices(m.frozen(10*batch, 2), chosen, 0))
			return squaredError(m.dense(m.layer(x, batch), 2), y)
		}, 1},
		"a data set and a slice": {func(m *model) *G.Node {
			x, y := m.moving(m.frozen(10*batch, batch), 0, batch, 6, 13, 0), m.moving(m.frozen(10*batch, 2), 0, batch, 6, 13, 0)
			return squaredError(m.dense(m.layer(x, batch), 2), y)
		}, 2},
		"a data set in columns and a slice": {func(m *model) *G.Node {
			return m.fit(G.Must(G.Mul(m.weight(batch, batch), m.moving(m.frozen(batch, 10*batch), 1, batch, 6, 13, 0))))
		}, 2},
		"a data set that is a constant": {func(m *model) *G.Node {
			x := m.graph.AddNode(G.NewConstant(m.numbers(1, batch, batch), G.WithName("data")))
			return G.Must(G.Mean(m.layer(m.layer(x, batch), batch)))
		}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			plan := checkDivided(t, tt.build, batch, 1, 2).plan()
			if plan.Waits || plan.Undivided != nil {
				t.Errorf("the plan waits: %t; it leaves out %q", plan.Waits, plan.Undivided)
			}

			var cut []string
			for _, v := range plan.Variables {
				if v.IsCut {
					cut = append(cut, v.Node.Name())
				}
			}
			if len(cut) != tt.cut {
				t.Errorf("the variables %q are cut, want %d", cut, tt.cut)
			}
		})
	}
}

func TestOneRowIsNotDivided(t *testing.T) {
	for name, build := range map[string]builder{
		"perceptron":         func(m *model) *G.Node { return perceptron(m, 1) },
		"softmax regression": func(m *model) *G.Node { return m.classify(m.input(1, 100)) },
		"linear regression":  func(m *model) *G.Node { return m.fit(G.Must(G.Mul(m.input(100), m.weight(100)))) },
		"vectors":            func(m *model) *G.Node { return m.fit(G.Must(G.Mul(m.weight(30, 20), m.input(20)))) },
		"frozen first layers": func(m *model) *G.Node {
			x := G.Must(G.Tanh(G.Must(G.Mul(m.input(1, 100), m.frozen(100, 100)))))
			return m.classify(G.Must(G.Mul(x, m.frozen(100, 20))))
		},
		"autoencoder": func(m *model) *G.Node { return autoencoder(m, 1) },
		"convnet":     func(m *model) *G.Node { return convnet(m, 1) },
		"LSTM":        lstm,
	} {
		plan := newModel(build).start().peer.Machine.Plan()
		if plan.Rows != 0 || len(plan.Undivided) != 1 || !strings.HasPrefix(plan.Undivided[0], "one peer computes the whole batch, because it has only one row") {
			t.Errorf("%s: the plan has %d rows, and says %q", name, plan.Rows, plan.Undivided)
		}
	}
}

func TestFirstPeerComputesWhatIsNotDivided(t *testing.T) {
	var fractions []float64
	for _, m := range checkDivided(t, func(m *model) *G.Node { return m.classify(m.layer(m.input(1, 5), 4)) }, 0, 0, 1, 5).models {
		fractions = append(fractions, m.peer.Part.Fraction())
	}
	if want := []float64{0, 1, 0}; !slices.Equal(fractions, want) {
		t.Errorf("the peers have the fractions %v, want %v", fractions, want)
	}
}

// TestPlanFollowsTheBoundsOfASlice moves a slice of two stacked batches off their bounds, and back. A peer that joins at any of
// these passes must find the plan of the others.
func TestPlanFollowsTheBoundsOfASlice(t *testing.T) {
	build := func(m *model) *G.Node {
		both := G.Must(G.Concat(0, m.layer(m.input(batch, 30), 2), m.layer(m.input(batch, 30), 2)))
		return m.fit(m.moving(both, 0, batch, batch, 0, 1, batch))
	}

	alone, g := newModel(build).startPlain(), newGroup(build, 2)
	for pass, gathers := range []bool{false, false, true, false} {
		alone.pass(t)
		g.pass(t, weighted(1, 2))
		checkClose(t, "against Gorgonia", g.models[0].results(), alone.results(), 1e-12)
		if plan := g.plan(); plan.Rows != batch || plan.Gathers != gathers {
			t.Errorf("pass %d: the plan has %d rows, and gathers: %t; want %d, %t", pass, plan.Rows, plan.Gathers, batch, gathers)
		}
	}
}

func TestSliceOfAnotherLengthIsNotDivided(t *testing.T) {
	build := func(m *model) *G.Node {
		x := G.Must(G.Slice(m.input(batch, 3), G.S(0, 4)))
		m.beforePass = append(m.beforePass, func() { check(G.UnsafeLet(x, G.S(0, 2+int(m.peer.Seed)))) })
		return G.Must(G.Mul(G.Must(G.Mean(G.Must(G.Square(x)))), m.weight()))
	}

	plain, alone, g := newModel(build).startPlain(), newModel(build).start(), newGroup(build, 2)
	for pass, rows := range []int{0, 4, 0} {
		plain.pass(t)
		alone.pass(t)
		g.pass(t, weighted(1, 1))
		checkClose(t, "alone", alone.results(), plain.results(), 1e-12)
		checkClose(t, "on two peers", g.models[1].results(), plain.results(), 1e-12)
		if got := g.plan().Rows; got != rows {
			t.Errorf("pass %d: the plan has %d rows, want %d", pass, got, rows)
		}
	}
}
