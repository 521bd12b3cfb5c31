package compiler

import (
	"math"
	"strings"
	"testing"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/kernels/kernelstest"
)

// A machine can add up the gradients of all nodes, or of none.
func TestMachinesThatNameNoWeights(t *testing.T) {
	for _, options := range [][]gorgonia.VMOpt{{gorgonia.BindDualValues()}, nil} {
		var results [2][]float64
		for i := range results {
			r, err := buildTrial(tensor.Float64, func(r *trial) *gorgonia.Node { return must(gorgonia.Mul(r.input(3, 4), r.input(4))) })
			if err != nil {
				t.Fatal(err)
			}
			r.vm = gorgonia.NewTapeMachine(r.graph, options...)
			if i == 1 {
				if err := Refit(r.vm, nil); err != nil {
					t.Fatal(err)
				}
			}

			for range 4 {
				results[i] = append(results[i], r.pass(t)...)
			}
		}
		kernelstest.CheckClose(t, "the loss and the gradients", results[1], results[0], 16)
	}
}

// refitted returns a refitted machine for the square root of the negated input.
func refitted(t *testing.T, x *gorgonia.Node, options ...gorgonia.VMOpt) gorgonia.VM {
	t.Helper()
	must(gorgonia.Sum(must(gorgonia.Sqrt(must(gorgonia.Neg(x))))))
	vm := gorgonia.NewTapeMachine(x.Graph(), options...)
	if err := Refit(vm, nil); err != nil {
		t.Fatal(err)
	}
	return vm
}

func TestInputWithoutAValueIsReported(t *testing.T) {
	x := gorgonia.NewVector(gorgonia.NewGraph(), tensor.Float64, gorgonia.WithShape(3), gorgonia.WithName("forgotten"))
	if err := refitted(t, x).RunAll(); err == nil || !strings.Contains(err.Error(), "forgotten") {
		t.Errorf("got %v, want an error that names the input", err)
	}
}

func TestWatchingMachineSeesEachResult(t *testing.T) {
	for want, option := range map[string]gorgonia.VMOpt{"NaN": gorgonia.WithNaNWatch(), "Inf": gorgonia.WithInfWatch()} {
		x := gorgonia.NodeFromAny(gorgonia.NewGraph(), tensor.New(tensor.WithBacking([]float64{1, math.Inf(1)})))
		if err := refitted(t, x, option).RunAll(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error about %s", err, want)
		}
	}
}

// BinaryXent removes a node from the graph, after which the graph confuses the IDs of others.
func TestGraphFromWhichANodeWasRemoved(t *testing.T) {
	likeGorgonia(t, "cross-entropy", func(r *trial) *gorgonia.Node {
		x := must(gorgonia.SoftMax(dense(r, r.input(5, 3), 4)))
		p := must(gorgonia.Sigmoid(must(gorgonia.Mul(x, r.input(4, 1)))))
		labels := gorgonia.NodeFromAny(r.graph, tensor.New(tensor.WithShape(5, 1), tensor.WithBacking(r.numbers(5))))
		return must(gorgonia.Mean(must(gorgonia.BinaryXent(p, labels))))
	})
}
