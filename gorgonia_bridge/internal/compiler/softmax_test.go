package compiler

import (
	"math"
	"slices"
	"testing"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

func TestLogSoftMaxOfAMaskedLine(t *testing.T) {
	for axis := range 2 {
		g := gorgonia.NewGraph()
		matrix := func(name string, elements []float32) *gorgonia.Node {
			return gorgonia.NodeFromAny(g, tensor.New(tensor.WithShape(4, 4), tensor.WithBacking(elements)), gorgonia.WithName(name))
		}
		identity := []float32{1, 0, 0, 0, 0, 1, 0, 0, 0, 0, 1, 0, 0, 0, 0, 1}
		scores, labels := matrix("scores", slices.Repeat([]float32{-1e9}, 16)), matrix("labels", identity)

		logarithms := must(gorgonia.LogSoftMax(scores, axis))
		gorgonia.Read(logarithms, new(gorgonia.Value))
		_, err := gorgonia.Grad(must(gorgonia.Sum(must(gorgonia.HadamardProd(logarithms, labels)))), scores)
		noError(t, err)
		vm := gorgonia.NewTapeMachine(g)
		noError(t, Refit(vm, nil))
		noError(t, vm.RunAll())

		for i, y := range floats(logarithms.Value()) {
			if want := -math.Log(4); math.Abs(y-want) > 1e-6 {
				t.Fatalf("axis %d: element %d is %v, want %v", axis, i, y, want)
			}
		}
		for i, dx := range floats(scores.Deriv().Value()) {
			if want := float64(identity[i]) - 0.25; math.Abs(dx-want) > 1e-6 {
				t.Fatalf("axis %d: element %d of the gradient is %v, want %v", axis, i, dx, want)
			}
		}
	}
}
