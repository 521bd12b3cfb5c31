package solver

import (
	"math"
	"math/rand/v2"
	"runtime"
	"slices"
	"testing"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

type largeParameter struct {
	name              string
	weights, gradient *tensor.Dense
}

func (p largeParameter) Name() string                  { return p.name }
func (p largeParameter) Value() gorgonia.Value         { return p.weights }
func (p largeParameter) Grad() (gorgonia.Value, error) { return p.gradient, nil }

// trainLarge takes three steps, of which the second has a NaN. It returns the weights.
func trainLarge(t *testing.T, threads int, sharesGradient bool) []float32 {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(threads))
	const length = 20*pieceLength + 13
	zeros := func() *tensor.Dense { return tensor.New(tensor.WithBacking(make([]float32, length))) }
	first, second := largeParameter{"first", zeros(), zeros()}, largeParameter{"second", zeros(), zeros()}
	if sharesGradient {
		second.gradient = first.gradient
	}

	s, random := NewAdam(WithClipNorm(3)), rand.New(rand.NewPCG(1, 2))
	for step := range 3 {
		for i := range length {
			first.gradient.Float32s()[i] = random.Float32() - 0.5
		}
		copy(second.gradient.Float32s(), first.gradient.Float32s())
		if step == 1 {
			second.gradient.Float32s()[length-1] = float32(math.NaN())
		}

		if err := s.Step([]gorgonia.ValueGrad{first, second}); err != nil {
			t.Fatal(err)
		}
		if slices.ContainsFunc(second.gradient.Float32s(), func(x float32) bool { return x != 0 }) {
			t.Errorf("step %d has left a gradient", step)
		}
	}

	if s.Steps() != 2 || s.Skipped() != 1 {
		t.Errorf("%d steps were taken and %d skipped, want 2 and 1", s.Steps(), s.Skipped())
	}
	return slices.Concat(first.weights.Float32s(), second.weights.Float32s())
}

// Parameters with one gradient are updated whole, and one after the other.
func TestPiecesGiveTheBitsOfWholeParameters(t *testing.T) {
	want := trainLarge(t, 1, true)
	for _, threads := range []int{1, 2, 5} {
		for _, sharesGradient := range []bool{false, true} {
			if !slices.Equal(trainLarge(t, threads, sharesGradient), want) {
				t.Errorf("the weights differ with %d threads; one gradient for both: %t", threads, sharesGradient)
			}
		}
	}
}
