package divide_test

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"

	G "gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/divide"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/divide/dividetest"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/readable"
)

func TestRowsFollowTheWeights(t *testing.T) {
	for _, tt := range []struct {
		rows          int
		weights, want []int
	}{
		{100, []int{1, 1, 1}, []int{34, 33, 33}},
		{100, []int{10, 0, 30}, []int{25, 0, 75}},
		{100, []int{1, 1000}, []int{2, 98}},
		{7, []int{1, 3, 1, 2, 1}, []int{2, 3, 0, 2, 0}},
		{3, []int{1, 2}, []int{0, 3}},
		{2, []int{1, 1}, []int{2, 0}},
	} {
		machine := newModel(func(m *model) *G.Node { return m.classify(m.input(tt.rows, 5)) }).start().peer.Machine
		var got []int
		fractions := 0.0
		for rank := range tt.weights {
			part, err := machine.Part(divide.Share{Weights: tt.weights, Rank: rank})
			check(err)
			got, fractions = append(got, part.Rows()), fractions+part.Fraction()
		}
		if !slices.Equal(got, tt.want) || math.Abs(fractions-1) > 1e-15 {
			t.Errorf("%d rows for the weights %v: %v with fractions of %v in all, want %v", tt.rows, tt.weights, got, fractions, tt.want)
		}
	}
}

func TestBadSharesAreRefused(t *testing.T) {
	machine := newModel(ruleCases["rows times rows"].build).start().peer.Machine
	for _, s := range []divide.Share{{}, {Weights: []int{0, 0}}, {Weights: []int{2, -1}}, {Weights: []int{1}, Rank: 1}, {Weights: []int{1}, IsLocal: true}} {
		if _, err := machine.Part(s); err == nil {
			t.Errorf("the share %+v was accepted", s)
		}
	}
}

func TestFailedAttemptChangesNothing(t *testing.T) {
	build := func(m *model) *G.Node {
		x := m.normalize(m.layer(m.input(batch, 5), 1000))
		m.read(x)
		return m.classify(m.normalize(m.dense(G.Must(G.SoftMax(x, 0)), 4)))
	}
	g := newGroup(build, 3)
	g.pass(t, weighted(1, 1, 0))
	g.prepare()
	before := g.models[0].visible()

	// The last two fail in Collect and after it.
	for at := 1; at <= g.models[0].peer.Calls+2 || at < 9; at++ {
		failing := weighted(1, 0, 2)
		failing.FailsAt = at
		if err := g.run(failing); !errors.Is(err, dividetest.ErrBroken) {
			t.Fatalf("RunAll returned %v, want the error of collective %d", err, at)
		}
		checkClose(t, fmt.Sprint("after a failure in collective ", at), g.models[0].visible(), before, 0)
	}
}

func TestPeersWithDifferentInputsAgree(t *testing.T) {
	build := func(m *model) *G.Node {
		x := m.input(batch, 5)
		m.read(x)
		m.read(G.Must(G.Exp(m.input(3, 3))))
		whole := m.normalize(m.layer(m.input(5, 5), 2)) // of another batch, so it is not divided
		return G.Must(G.Add(m.classify(m.normalize(m.layer(x, 100))), m.fit(whole)))
	}

	g := newGroup(build, 3)
	for rank, m := range g.models {
		for range rank {
			m.random.Uint64()
		}
	}
	for range 2 {
		g.pass(t, weighted(0, 1, 1))
		for _, m := range g.models[1:] {
			got, want := m.visible(), g.models[0].visible()
			for name := range want {
				if strings.Contains(name, ", x") {
					delete(got, name)
					delete(want, name)
				}
			}
			checkClose(t, "against rank 0", got, want, 0)
		}
	}
}

func TestModesMayChangeBetweenPasses(t *testing.T) {
	for _, dt := range []tensor.Dtype{tensor.Float32, tensor.Float64} {
		build := func(m *model) *G.Node {
			m.beforePass = append(m.beforePass, func() {
				if pass := m.peer.Seed; pass == 3 || pass == 5 {
					check(m.norms[0].SetTraining(pass == 5))
				}
			})
			return m.fit(m.normalize(m.hidden())) // in evaluation mode, Gorgonia's gradient of images is wrong
		}

		plain := newModelOf(dt, build).startPlain()
		g := &group{[]*model{newModelOf(dt, build).start(), newModelOf(dt, build).start(), newModelOf(dt, build).start()}}
		for pass := range 6 {
			plain.pass(t)
			g.pass(t, weighted(1, 0, 2))
			checkClose(t, fmt.Sprintf("%v, pass %d", dt, pass), g.models[1].results(), plain.results(), 1e-4)
		}
	}
}

// onRows returns a model whose inputs are some rows of a batch of 12.
func onRows(lo, hi int) builder {
	return func(m *model) *G.Node {
		input := func(width int) *G.Node {
			rows, err := m.numbers(1, 12, width).(*tensor.Dense).Slice(G.S(lo, hi))
			check(err)
			return G.NodeFromAny(m.graph, rows, G.WithName(fmt.Sprint("x", width)))
		}
		m.scores = m.dense(m.normalize(m.layer(input(5), 4)), 2)
		m.read(m.scores)
		return G.Must(G.Sqrt(squaredError(m.scores, input(2))))
	}
}

func TestOwnNormsHaveTheStatisticsOfTheirRows(t *testing.T) {
	g := newGroup(onRows(0, 12), 3)
	attempt := weighted(1, 0, 2)
	attempt.OwnNorms = true
	g.pass(t, attempt)

	first, second := newModel(onRows(0, 4)).startPlain(), newModel(onRows(4, 12)).startPlain()
	first.pass(t)
	second.pass(t)
	const scores, statistics = "Read 0", "the statistics of norm 0"
	want := map[string][]float64{scores: slices.Concat(first.results()[scores], second.results()[scores])}
	for i, x := range first.results()[statistics] {
		want[statistics] = append(want[statistics], (x+2*second.results()[statistics][i])/3)
	}

	for _, m := range g.models {
		checkClose(t, "against two plain parts", map[string][]float64{scores: m.results()[scores], statistics: m.results()[statistics]}, want, 1e-12)
		checkClose(t, "against rank 0", m.results(), g.models[0].results(), 0)
		if m.peer.Calls != 1 {
			t.Errorf("Compute has called the ring %d times, want once for the root", m.peer.Calls)
		}
	}
}

func TestLocalStepIsThePlainPassOfItsRows(t *testing.T) {
	g := newGroup(onRows(0, 12), 3)
	attempt := weighted(1, 0, 2)
	attempt.IsLocal = true
	g.pass(t, attempt)

	for rank, rows := range [][2]int{{0, 4}, {4, 8}, {4, 12}} {
		m, plain := g.models[rank], newModel(onRows(rows[0], rows[1])).startPlain()
		plain.pass(t)
		for _, v := range []G.Value{m.scores.Value(), *m.targets[0]} {
			if !readable.IsStandIn(v) || !strings.Contains(fmt.Sprint(v), "local steps") {
				t.Errorf("rank %d shows the scores as %v", rank, v)
			}
		}

		m.targets, plain.targets = nil, nil
		checkClose(t, fmt.Sprint("rank ", rank), m.results(), plain.results(), 1e-12)
	}
}

func TestReadIsFilledAgainAfterALocalStep(t *testing.T) {
	g, want := newGroup(onRows(0, 12), 2), newModel(onRows(0, 12)).startPlain()
	attempt := weighted(1, 1)
	attempt.IsLocal = true
	g.pass(t, attempt)

	want.pass(t)
	g.models[0].pass(t)
	g.models[1].startPlain().pass(t)
	for _, m := range g.models {
		checkClose(t, "against Gorgonia", map[string][]float64{"": elementsOf(*m.targets[0])}, map[string][]float64{"": elementsOf(*want.targets[0])}, 1e-12)
	}
}

func TestInputsOfAnyLayoutAreDivided(t *testing.T) {
	slice := func(v G.Value, ranges ...tensor.Slice) G.Value {
		view, err := v.(*tensor.Dense).Slice(ranges...)
		check(err)
		return view
	}
	build := func(m *model) *G.Node {
		x := m.frozen(batch, 5)
		cost := m.classify(m.layer(x, 4))
		m.beforePass = append(m.beforePass, func() {
			transposed := m.numbers(1, 5, batch).(*tensor.Dense)
			check(transposed.T())
			views := []G.Value{slice(m.numbers(1, 20, 5), G.S(3, 3+batch)), slice(m.numbers(1, batch, 9), nil, G.S(2, 7)), transposed}
			check(G.Let(x, views[m.peer.Seed%3]))
			check(G.Let(m.weights[0], m.numbers(1, 5, 4)))
		})
		return cost
	}
	checkDivided(t, build, batch, 1, 2)
}

func TestGradientsAreListedAsTheyBecomeReady(t *testing.T) {
	m := newModel(func(m *model) *G.Node { return G.Must(G.Mul(smallPerceptron(m), m.weight())) }).start()
	var got []string
	for _, g := range m.peer.Machine.Plan().Gradients {
		got = append(got, fmt.Sprint(slices.Index(m.weights, g.Node), g.Shape, g.Size, g.Name == g.Node.Name()))
	}
	if want := []string{"3 [1 10] 8 true", "2 [6 10] 8 true", "1 [1 6] 8 true", "0 [5 6] 8 true"}; !slices.Equal(got, want) {
		t.Errorf("the gradients are %q, want %q", got, want)
	}
}
