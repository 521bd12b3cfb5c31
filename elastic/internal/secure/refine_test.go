package secure

import (
	"math"
	"math/big"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"

	"github.com/ringrun/ringrun/allreduce"
)

// playPasses sums a vector of each peer in place, and returns the number of passes.
func playPasses[T float32 | float64](t *testing.T, inputs [][]T, want precision) int {
	t.Helper()
	peers := len(inputs)

	// mail[from*peers+to] has room for two messages, since a peer is at most one message ahead of another.
	mail := make([]chan allreduce.Vector, peers*peers)
	for i := range mail {
		mail[i] = make(chan allreduce.Vector, 2)
	}
	exchange := func(rank int, words allreduce.Vector) {
		for to := range peers {
			mail[rank*peers+to] <- allreduce.Over(slices.Clone(words.Bytes()), words.Type())
		}
		var all []allreduce.Vector
		for from := range peers {
			all = append(all, <-mail[from*peers+rank])
		}
		copy(words.Bytes(), add(all))
	}

	masks := agree(t, make([]string, peers)...)
	var wg sync.WaitGroup
	for rank, m := range masks {
		run := func(s *Sum) (err error) {
			for err == nil && !s.Done() {
				words, _ := s.Send()
				exchange(rank, words)
				err = s.Receive()
			}
			return err
		}
		wg.Go(func() {
			if err := m.sumInPasses([]allreduce.Vector{allreduce.Of(inputs[rank])}, want, run); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	return int(masks[0].sums)
}

// The error of each total depends only on its own terms.
//
// Promise: secure sum.
func TestSmallBesideLarge(t *testing.T) {
	for seed := range uint64(10) {
		checkMixedSizes[float64](t, seed, 950, fullPrecision, 0x1p-50)
		checkMixedSizes[float64](t, seed, 100, stepPrecision, 0x1p-23)
		checkMixedSizes[float32](t, seed, 100, stepPrecision, 0x1p-15)
	}
}

func checkMixedSizes[T float32 | float64](t *testing.T, seed uint64, maxExponent int, want precision, tolerance float64) {
	t.Helper()
	rng := rand.New(rand.NewPCG(seed, 0))
	inputs := make([][]T, 3+rng.IntN(6))
	exact := make([]float64, 20)
	magnitudes := make([]float64, len(exact))
	for i := range exact {
		exponent := rng.IntN(2*maxExponent) - maxExponent
		sum := new(big.Float).SetPrec(256)
		for rank := range inputs {
			x := T(math.Ldexp(rng.NormFloat64(), exponent))
			inputs[rank] = append(inputs[rank], x)
			sum.Add(sum, big.NewFloat(float64(x)))
			magnitudes[i] += math.Abs(float64(x))
		}
		exact[i], _ = sum.Float64()
	}

	playPasses(t, inputs, want)
	if !slices.Equal(inputs[0], inputs[1]) {
		t.Errorf("seed %d: the peers have %v and %v", seed, inputs[0], inputs[1])
	}
	for i, got := range inputs[0] {
		if !(math.Abs(float64(got)-exact[i]) <= tolerance*magnitudes[i]) {
			t.Errorf("seed %d: element %d is %g, want %g", seed, i, got, exact[i])
		}
	}
}

func TestPassesOfAStep(t *testing.T) {
	for _, tt := range []struct {
		terms, want []float64
		passes      int
	}{
		{[]float64{2.5, 400, 0}, []float64{7.5, 1200, 0}, 1},
		{[]float64{0x1p80, 400, 0x1p50 + 1}, []float64{0x3p80, 1200, 0x3p50 + 3}, 2},
		{[]float64{0x1p80, 400, math.Inf(1)}, []float64{0x3p80, 1200, math.NaN()}, 2},
		{[]float64{1, math.SmallestNonzeroFloat64}, []float64{3, 0}, 3},
	} {
		inputs := [][]float64{slices.Clone(tt.terms), slices.Clone(tt.terms), slices.Clone(tt.terms)}
		passes := playPasses(t, inputs, stepPrecision)
		if passes != tt.passes || slices.Compare(inputs[0], tt.want) != 0 {
			t.Errorf("three times %v is %v after %d passes, want %v after %d", tt.terms, inputs[0], passes, tt.want, tt.passes)
		}
	}
}
