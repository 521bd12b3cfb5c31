package divide_test

import (
	"fmt"
	"slices"
	"testing"

	G "gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/gorgonia_bridge/blas"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/divide"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/divide/dividetest"
)

func betweenHosts(weights ...int) dividetest.Attempt {
	return dividetest.Attempt{Share: divide.Share{Weights: weights, Links: divide.BetweenHosts}}
}

// travelling returns the elements that the peers have gathered in their last pass, and those that they have summed.
func (g *group) travelling() (gathered, summed int) {
	peer := &g.models[0].peer
	for _, gradient := range peer.Part.Summed() {
		summed += gradient.Node.DataSize()
	}
	return peer.Gathered / 8, summed
}

// twoLayers has layers that are too wide to be computed again.
func twoLayers(rows int) builder {
	return func(m *model) *G.Node { return m.classify(m.layer(m.layer(m.input(rows, 592), 608), 608)) }
}

func lookup(rows int) builder {
	return func(m *model) *G.Node {
		return m.classify(G.Must(G.ByIndices(m.weight(5000, 16), m.indices(5000, rows), 0)))
	}
}

func wideRecurrence(m *model) *G.Node {
	const rows, width = 8, 608
	w, state := m.weight(width, width), m.input(rows, width)
	for range 4 {
		state = G.Must(G.Tanh(G.Must(G.Add(G.Must(G.Mul(state, w)), m.input(rows, width)))))
	}
	return m.fit(state)
}

// tiedAndDecayed uses one weight in two layers, and in the loss.
func tiedAndDecayed(m *model) *G.Node {
	x, w := m.input(8, 608), m.weight(608, 608)
	y := G.Must(G.Mul(G.Must(G.Tanh(G.Must(G.Mul(x, w)))), G.Must(G.Transpose(w))))
	return G.Must(G.Add(squaredError(y, x), G.Must(G.Mean(G.Must(G.Square(w))))))
}

func TestGradientsTravelInTheirSmallestForm(t *testing.T) {
	gorgoniaUses(t, blas.Implementation{})
	for name, tt := range map[string]struct {
		build            builder
		gathered, summed int
	}{
		// The inputs are on every peer, and the gradient of the second layer's output follows from that of the scores.
		"dense layers": {twoLayers(16), 3*16*608 + 16*10, 0},
		// Only the small results travel, with the sums.
		"a large batch": {twoLayers(1024), 1024 * 10, 593*608 + 609*608 + 609*10},
		// The rows' gradients follow from the indices for less than their transfer. The small layer is summed.
		"an embedding": {lookup(32), 0, 17 * 10},
		// The first state is an input, and the last gradient follows from the last state.
		"the steps of a recurrent layer": {wideRecurrence, (4 + 3) * 8 * 608, 0},
		"a tied weight with decay":       {tiedAndDecayed, 3 * 8 * 608, 0},
	} {
		t.Run(name, func(t *testing.T) {
			g := newGroup(tt.build, 2)
			g.pass(t, betweenHosts(1, 1))
			if gathered, summed := g.travelling(); gathered != tt.gathered || summed != tt.summed {
				t.Errorf("the peers gather %d elements and sum %d, want %d and %d", gathered, summed, tt.gathered, tt.summed)
			}
		})
	}
}

func TestFactorsGiveTheGradientsOfOneProcess(t *testing.T) {
	gorgoniaUses(t, blas.Implementation{})
	for name, build := range map[string]builder{
		"dense layers": twoLayers(16), "an embedding": lookup(32), "a recurrent layer": wideRecurrence, "a tied weight": tiedAndDecayed,
		"an autoencoder": func(m *model) *G.Node { return autoencoder(m, 20) },
		"batch norm":     func(m *model) *G.Node { return m.classify(m.layer(m.normalize(m.layer(m.input(12, 500), 400)), 400)) },
	} {
		for _, weights := range [][]int{{1, 1}, {3, 0, 1, 2}} {
			t.Run(fmt.Sprint(name, weights), func(t *testing.T) {
				alone, g := newModel(build).start(), newGroup(build, len(weights))

				// The ring breaks in the first gather, or when all factors have been multiplied.
				for pass, failsAt := range []int{0, 1, 100, 0} {
					attempts := []dividetest.Attempt{betweenHosts(weights...)}
					if failsAt > 0 {
						attempts = slices.Insert(attempts, 0, betweenHosts(slices.Repeat([]int{1}, len(weights))...))
						attempts[0].FailsAt = failsAt
					}
					alone.pass(t)
					g.pass(t, attempts...)

					first := g.models[0].visible()
					checkClose(t, fmt.Sprintf("pass %d, against one process", pass), first, alone.visible(), 1e-10)
					for rank, m := range g.models[1:] {
						checkClose(t, fmt.Sprintf("pass %d, rank %d against rank 0", pass, rank+1), m.visible(), first, 0)
					}
				}
				if summed := g.models[0].peer.Part.Summed(); len(summed) == len(g.plan().Gradients) {
					t.Error("all gradients were summed")
				}
			})
		}
	}
}
