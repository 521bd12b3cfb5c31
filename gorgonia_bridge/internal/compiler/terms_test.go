package compiler

import (
	"fmt"
	"slices"
	"testing"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/kernels/kernelstest"
)

// recurrent unrolls a network whose step is given, with a loss at each step.
func recurrent(r *trial, state *gorgonia.Node, step func(i int, state *gorgonia.Node) *gorgonia.Node) *gorgonia.Node {
	var losses gorgonia.Nodes
	for i := range 4 {
		state = must(gorgonia.SoftMax(step(i, state)))
		losses = append(losses, r.weighted(r.watch(state)))
	}
	return must(gorgonia.ReduceAdd(losses))
}

func onVectors(r *trial) *gorgonia.Node {
	table, u, v, bias := r.input(9, 5), r.input(11, 5), r.input(16, 11), r.input(11)
	return recurrent(r, r.input(11), func(i int, state *gorgonia.Node) *gorgonia.Node {
		x := must(gorgonia.Slice(table, gorgonia.S(i%3)))
		gate := must(gorgonia.Sigmoid(must(gorgonia.Sub(must(gorgonia.Mul(u, x)), bias))))
		update := must(gorgonia.Mul(must(gorgonia.Concat(0, x, state)), v))
		return must(gorgonia.HadamardProd(gate, update))
	})
}

func TestSharedWeights(t *testing.T) {
	likeGorgonia(t, "vectors", onVectors)

	for _, batch := range []int{1, 2, 9} {
		likeGorgonia(t, fmt.Sprint(batch, " rows"), func(r *trial) *gorgonia.Node {
			w := r.input(7, 14)
			return recurrent(r, r.input(batch, 7), func(_ int, state *gorgonia.Node) *gorgonia.Node {
				z := must(gorgonia.Mul(state, w))
				return must(gorgonia.HadamardProd(must(gorgonia.Slice(z, nil, gorgonia.S(0, 7))), must(gorgonia.Slice(z, nil, gorgonia.S(7, 14)))))
			})
		})
		likeGorgonia(t, fmt.Sprint(batch, " columns"), func(r *trial) *gorgonia.Node {
			w := r.input(7, 7)
			return recurrent(r, r.input(7, batch), func(_ int, state *gorgonia.Node) *gorgonia.Node { return must(gorgonia.Mul(w, state)) })
		})
	}

	likeGorgonia(t, "a penalty, and elements as losses", func(r *trial) *gorgonia.Node {
		w := r.input(6, 5)
		p := must(gorgonia.SoftMax(must(gorgonia.Add(must(gorgonia.Mul(w, r.input(5))), must(gorgonia.Mul(w, r.input(5)))))))
		likelihood := must(gorgonia.Mul(must(gorgonia.Slice(p, gorgonia.S(1))), must(gorgonia.Slice(p, gorgonia.S(4)))))
		return must(gorgonia.Sub(must(gorgonia.Mean(must(gorgonia.Square(w)))), likelihood))
	})
	likeGorgonia(t, "slices with steps, which Gorgonia's ops compute", func(r *trial) *gorgonia.Node {
		x := r.input(6, 5)
		return must(gorgonia.HadamardProd(must(gorgonia.Slice(x, gorgonia.S(0, 6, 2))), must(gorgonia.Slice(x, gorgonia.S(1, 4)))))
	})
	likeGorgonia(t, "inner and outer products", func(r *trial) *gorgonia.Node {
		x, y := r.input(37), r.input(37)
		r.watch(must(gorgonia.OuterProd(x, y))) // its gradient is refused
		return must(gorgonia.Mul(x, y))
	})
}

func TestGradientsOfSharedWeightsAreMerged(t *testing.T) {
	ops := newTrial(t, tensor.Float32, onVectors, true).ops(t)
	if ops["sliceIncrOp"] > 0 || ops["linAlgBinOp"] > 15 {
		t.Errorf("the program has %v, want only the products that yield vectors", ops)
	}
}

// The second slice has a step, so the sum falls back to Gorgonia's ops, in whichever order it takes its terms.
func TestFallbackLeavesTheHomeZero(t *testing.T) {
	r := newTrial(t, tensor.Float64, func(r *trial) *gorgonia.Node {
		x := r.input(6, 5)
		var parts gorgonia.Nodes
		for _, rows := range []tensor.Slice{gorgonia.S(0, 3), gorgonia.S(0, 6, 2), gorgonia.S(1, 4)} {
			parts = append(parts, must(gorgonia.Slice(x, rows)))
		}
		return must(gorgonia.ReduceAdd(parts))
	}, false)

	home := tensor.New(tensor.Of(tensor.Float64), tensor.WithShape(6, 5))
	if err := Refit(r.vm, func(*gorgonia.Node) func() *tensor.Dense { return func() *tensor.Dense { return home } }); err != nil {
		t.Fatal(err)
	}
	r.pass(t)
	if slices.ContainsFunc(home.Float64s(), func(x float64) bool { return x != 0 }) {
		t.Errorf("the home has\n%v", home)
	}
}

// A node that Read names keeps its value, also if it is only a term of a sum.
func TestTermsThatTheUserCanRead(t *testing.T) {
	likeGorgonia(t, "products", func(r *trial) *gorgonia.Node {
		w := r.input(6, 5)
		return must(gorgonia.Add(must(gorgonia.Mul(w, r.input(5))), r.watch(must(gorgonia.Mul(w, r.input(5))))))
	})
}

func TestGradientIsWrittenToItsHome(t *testing.T) {
	build := func(r *trial) *gorgonia.Node { return must(gorgonia.Mul(r.input(4, 6), r.input(6, 5))) }
	r := newTrial(t, tensor.Float64, build, false)

	// The home fits only the second gradient.
	home := tensor.New(tensor.Of(tensor.Float64), tensor.WithShape(6, 5))
	noError(t, Refit(r.vm, func(*gorgonia.Node) func() *tensor.Dense { return func() *tensor.Dense { return home } }))
	want := newTrial(t, tensor.Float64, build, false).pass(t)
	kernelstest.CheckClose(t, "the loss and the gradients", r.pass(t), want, 16)
	kernelstest.CheckClose(t, "the home", home.Float64s(), want[len(want)-30:], 16)
}
