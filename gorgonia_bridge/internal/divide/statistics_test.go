package divide_test

import (
	"slices"
	"strings"
	"testing"

	G "gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

// A normalizer is a graph with gradients, whose only layer is a batch norm.
type normalizer struct {
	output *G.Node
	op     *G.BatchNormOp
}

func newNormalizer() normalizer {
	x := G.NodeFromAny(G.NewGraph(), tensor.New(tensor.WithShape(4, 4), tensor.WithBacking(slices.Clone(sixteen))), G.WithName("x"))
	scale, bias := constantOf(x, "scale", []float64{1, 1, 1, 1}, 1, 4), constantOf(x, "bias", []float64{0, 0, 0, 0}, 1, 4)
	y, _, _, op, err := G.BatchNorm(x, scale, bias, 0.9, 1e-5)
	check(err)

	_, err = G.Grad(G.Must(G.Sum(G.Must(G.Square(y)))), scale, bias)
	check(err)
	return normalizer{y, op}
}

func (n normalizer) train() {
	vm := G.NewTapeMachine(n.output.Graph(), new(countingHooks).option())
	for range 2 {
		check(vm.RunAll())
		vm.Reset()
	}
}

func (n normalizer) load() {
	vector := func(x float64) tensor.Tensor { return tensor.New(tensor.WithBacking([]float64{x, x, x, x})) }
	check(n.op.SetStats(vector(0.5), vector(2)))
}

func (n normalizer) forward(options ...G.VMOpt) G.VM {
	return G.NewTapeMachine(n.output.Graph().SubgraphRoots(n.output), append(options, new(countingHooks).option())...)
}

func TestLostStatisticsAreRefused(t *testing.T) {
	for name, tt := range map[string]struct {
		prepare   func(n normalizer) G.VM
		isRefused bool
	}{
		"before any training": {prepare: func(n normalizer) G.VM { return n.forward() }},
		"a new machine after the training": {isRefused: true, prepare: func(n normalizer) G.VM {
			n.train()
			return n.forward()
		}},
		"a new machine with EvalMode": {prepare: func(n normalizer) G.VM {
			n.train()
			return n.forward(G.EvalMode())
		}},
		"a machine from before the training": {prepare: func(n normalizer) G.VM {
			vm := n.forward()
			n.train()
			return vm
		}},
		"switched on and off": {isRefused: true, prepare: func(n normalizer) G.VM {
			vm := n.forward()
			n.train()
			check(n.op.SetTraining(true))
			return vm
		}},
		"set before the machine": {isRefused: true, prepare: func(n normalizer) G.VM {
			n.load()
			return G.NewTapeMachine(n.output.Graph(), new(countingHooks).option())
		}},
		"set again after the machine": {prepare: func(n normalizer) G.VM {
			n.train()
			vm := n.forward()
			n.load()
			return vm
		}},
	} {
		t.Run(name, func(t *testing.T) {
			n := newNormalizer()
			vm := tt.prepare(n)
			check(n.op.SetTraining(false))

			err := vm.RunAll()
			if isRefused := err != nil && strings.Contains(err.Error(), "SetStats"); isRefused != tt.isRefused || (err != nil && !isRefused) {
				t.Errorf("got the error %v, want a refusal: %v", err, tt.isRefused)
			}
		})
	}
}
