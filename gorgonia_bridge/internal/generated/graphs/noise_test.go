package graphs

import (
	"fmt"
	"slices"

	"gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/divide/dividetest"
)

// The ops that draw random numbers. With divide.Option these follow from the pass, and from how many such ops come earlier. So a tiny
// graph shows them in advance, and the other machines and the reference get them as an input.

// countsAsRandom also holds for a dropout that only evaluates.
func countsAsRandom(v *value) bool { return v.isRandom || v.function == "Dropout" }

// noiseOf adds an input with the numbers that the next random op will have in each pass.
func (g *generator) noiseOf(build func(*gorgonia.ExprGraph) *gorgonia.Node) *value {
	probe := gorgonia.NewGraph()
	for i := range where(g.values, countsAsRandom) {
		earlier := gorgonia.NodeFromAny(probe, denseOf(g.dtype, zeros([]int{2})), gorgonia.WithName(fmt.Sprint("earlier", i)))
		gorgonia.Must(gorgonia.Dropout(earlier, 0.5))
	}
	n := build(probe)

	var peer dividetest.Peer
	vm := gorgonia.NewTapeMachine(probe, peer.Option())
	var want []array
	for pass := range g.passes {
		peer.Seed = uint64(pass)
		check(vm.RunAll())
		want = append(want, arrayOf(n.Value()))
		vm.Reset()
	}
	return g.leafWith(input, want)
}

// trainingDropout switches to evaluation mode for some passes.
func trainingDropout(g *generator, x *value) {
	g.requireNoReader(x, "Dropout")
	probability := oneOf(g, 0, 0.25, 0.5, 0.75)
	ones := zeros(x.shape).each(func(float64) float64 { return 1 })
	factors := g.noiseOf(func(probe *gorgonia.ExprGraph) *gorgonia.Node {
		return gorgonia.Must(gorgonia.Dropout(gorgonia.NodeFromAny(probe, denseOf(g.dtype, ones), gorgonia.WithName("ones")), probability))
	})

	evaluating := g.IntN(2 * len(g.passes))
	if evaluating < len(g.passes) {
		factors.want[evaluating] = ones
	}

	g.apply(call{
		function:      "Dropout",
		isRandom:      true,
		isElementwise: true,
		operands:      []*value{x, factors},
		options:       []any{probability},
		build: func(m *machine, in gorgonia.Nodes) (*gorgonia.Node, error) {
			if m.kind != takenOver {
				return gorgonia.HadamardProd(in[0], in[1])
			}

			n, err := gorgonia.Dropout(in[0], probability)
			m.beforePasses = append(m.beforePasses, func(pass int) error { return n.Op().(gorgonia.TrainModeOp).SetTraining(pass != evaluating) })
			return n, err
		},
		eval: func(in []array) array { return in[0].with(in[1], multiply) },
	})
}

// randomNode adds noise to x.
func randomNode(g *generator, x *value) {
	// Gorgonia takes two random nodes of one shape for the same.
	require(!slices.ContainsFunc(g.values, func(v *value) bool { return v.function == "RandomNode" && slices.Equal(v.shape, x.shape) }))

	distribution := g.IntN(3)
	build := func(in *gorgonia.ExprGraph) *gorgonia.Node {
		switch distribution {
		case 0:
			return gorgonia.UniformRandomNode(in, g.dtype, -1, 1, slices.Clone(x.shape)...)
		case 1:
			return gorgonia.GaussianRandomNode(in, g.dtype, 0, 0.5, slices.Clone(x.shape)...)
		}
		return gorgonia.BinomialRandomNode(in, g.dtype, 2, 0.5, slices.Clone(x.shape)...)
	}

	noise := g.apply(call{
		function: "RandomNode",
		isRandom: true,
		operands: []*value{g.noiseOf(build)},
		options:  []any{distribution},
		build: func(m *machine, in gorgonia.Nodes) (*gorgonia.Node, error) {
			if m.kind != takenOver {
				return gorgonia.HadamardProd(in[0], gorgonia.NewConstant(scalarOf(g.dtype, 1).Data()))
			}
			return build(in[0].Graph()), nil
		},
		eval: func(in []array) array { return in[0] },
	})
	g.binary(plus, x, noise)
}
