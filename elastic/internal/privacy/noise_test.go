package privacy

import (
	"math"
	"math/rand/v2"
	"testing"
)

func TestStaircaseCoversTheBell(t *testing.T) {
	for sigma := 0.01; sigma < 1<<31; sigma *= 1.37 {
		s := newStaircase(sigma)
		if len(s.tiles) > 1<<tileBits || float64(len(s.stairs))*float64(s.width) < reach*sigma {
			t.Fatalf("σ = %g: %d tiles, and %d stairs of the width %d", sigma, len(s.tiles), len(s.stairs), s.width)
		}
		for i, stair := range s.stairs {
			first := int64(i) * s.width
			sure := stair.height * float64(stair.sure) / (1 << coinBits)
			if stair.height < s.peak*s.bell(first) || sure > s.peak*s.bell(first+s.width-1) {
				t.Fatalf("σ = %g: stair %d, %+v, does not enclose the bell", sigma, i, stair)
			}
		}
	}
}

// The test of χ² counts each whole number by itself, so it also sees the slope within a stair.
func TestDrawsFollowTheBell(t *testing.T) {
	const draws = 2_000_000
	coins := rand.New(rand.NewPCG(1, 2))

	for _, sigma := range []float64{1.5, 20, 64, 127} {
		s := newStaircase(sigma)
		edge := int64(4 * sigma)
		counts := make([]float64, 2*edge+1)
		for range draws {
			if y := s.draw(coins); y >= -edge && y <= edge {
				counts[y+edge]++
			}
		}

		chiSquare := 0.0
		for i, got := range counts {
			z := float64(int64(i)-edge) / sigma
			want := draws * math.Exp(-z*z/2) / (sigma * math.Sqrt(2*math.Pi))
			chiSquare += (got - want) * (got - want) / want
		}
		if n := float64(len(counts)); chiSquare > n+4*math.Sqrt(2*n) {
			t.Errorf("σ = %g: χ² is %.0f for %.0f values", sigma, chiSquare, n)
		}
	}
}
