package privacy

import (
	"bytes"
	"math"
	"os"
	"path/filepath"
	"slices"
	"testing"
)

// The expected values are from the tests of Google's differential-privacy libraries, and of Opacus.
func TestReferenceValues(t *testing.T) {
	for _, tt := range []struct{ mu, epsilon, delta float64 }{
		{0.1, 0.1, 0.008751768145810},
		{0.5, math.Log(3), 0.004159742234001},
		{3, 1, 0.78760074},
	} {
		if got := gaussianDelta(tt.mu, tt.epsilon); math.Abs(got/tt.delta-1) > 1e-8 {
			t.Errorf("μ %v, ε %v: δ is %v, want %v", tt.mu, tt.epsilon, got, tt.delta)
		}
		if got := (History{{1, 2 / tt.mu, 4}}).Epsilon(tt.delta); math.Abs(got-tt.epsilon) > 1e-6 {
			t.Errorf("μ %v, δ %v: ε is %v, want %v", tt.mu, tt.delta, got, tt.epsilon)
		}
	}

	for _, h := range []History{{{0.04, 1.5, 2250}}, {{0.04, 1.5, 250}, {0.04, 1.5, 2000}}} {
		if got := h.Epsilon(1e-5); got < 7.32911 || got > 7.33 {
			t.Errorf("%v: ε is %v, want just above 7.32911", h, got)
		}
	}
}

func TestNoiseFor(t *testing.T) {
	for _, epsilon := range []float64{0.1, 1, 8} {
		for _, before := range []History{nil, {{0.01, 50, 10}}} {
			noise := before.NoiseFor(1./16, 160, epsilon, 1e-5)
			if got := before.With(Phase{1. / 16, noise, 160}).Epsilon(1e-5); got > epsilon || got < epsilon-0.005 {
				t.Errorf("after %v the noise %v spends %v, want %v", before, noise, got, epsilon)
			}
		}
	}
	if noise := (History{{1, 1, 10}}).NoiseFor(0.1, 1, 1, 1e-5); !math.IsInf(noise, 1) {
		t.Errorf("a spent budget allows the noise %v", noise)
	}
}

// checkCount fails if a count is more than seven standard deviations from its mean, as happens once in 10¹¹ times.
func checkCount(t *testing.T, what any, count, trials int, probability float64) {
	t.Helper()
	mean := float64(trials) * probability
	if math.Abs(float64(count)-mean) > 7*math.Sqrt(mean*(1-probability)) {
		t.Errorf("%v came %d times, want about %.0f", what, count, mean)
	}
}

func TestNoiseIsGaussian(t *testing.T) {
	x := make([]int32, 400_000)
	AddNoise(x, 2.5)
	counts := map[int32]int{}
	for _, y := range x {
		counts[y]++
	}
	for y := -8.0; y <= 8; y++ {
		checkCount(t, y, counts[int32(y)], len(x), math.Exp(-y*y/12.5)/2.5/math.Sqrt(2*math.Pi))
	}

	clear(x)
	AddNoise(x, 1e7)
	slices.Sort(x)
	for z := -3.0; z <= 3; z += 0.5 {
		below, _ := slices.BinarySearch(x, int32(z*1e7))
		checkCount(t, z, below, len(x), math.Erfc(-z/math.Sqrt2)/2)
	}
}

func TestPoissonDrawsIndependently(t *testing.T) {
	const trials, rate = 50_000, 0.3
	var subsets [8]int
	for range trials {
		subset := 0
		for _, i := range Poisson(3, rate) {
			subset += 1 << i
		}
		subsets[subset]++
	}
	for subset, count := range subsets {
		size := float64(subset&1 + subset>>1&1 + subset>>2)
		checkCount(t, subset, count, trials, math.Pow(rate, size)*math.Pow(1-rate, 3-size))
	}

	if all := Poisson(3, 1); !slices.Equal(all, []int{0, 1, 2}) {
		t.Errorf("a rate of 1 draws %v", all)
	}
}

func openBudget(t *testing.T, dir string) *Budget {
	b, err := OpenBudget(dir, "../St. Mary's")
	if err != nil || filepath.Dir(b.Path()) != dir {
		t.Fatal(b, err)
	}
	t.Cleanup(func() { b.Close() })
	return b
}

func record(t *testing.T, b *Budget, run string, steps int64) {
	if err := b.Record(run, History{{0.1, 2, steps}}, false); err != nil {
		t.Fatal(err)
	}
}

// The peers of one run count once, other runs add up, and a crash in a write loses no earlier step.
//
// Promise: privacy budget.
func TestBudgetOnlyGrows(t *testing.T) {
	dir := t.TempDir()
	one, other := openBudget(t, dir), openBudget(t, dir)
	record(t, one, "a", 5)
	record(t, other, "a", 4)
	record(t, other, "b", 2)
	before, _ := os.ReadFile(one.Path())
	record(t, one, "a", 6)
	if got := one.Spent().Steps(); got != 8 {
		t.Errorf("%d steps are spent, want 8", got)
	}

	whole, _ := os.ReadFile(one.Path())
	for cut := len(before); cut < len(whole); cut += 3 {
		os.WriteFile(one.Path(), whole[:cut], 0o600)
		b := openBudget(t, dir)
		if record(t, b, "c", 1); b.Spent().Steps() != 8 {
			t.Errorf("after %q, %v is spent", whole[:cut], b.Spent())
		}
	}

	os.WriteFile(one.Path(), append([]byte("\ufeff"), bytes.ReplaceAll(whole, []byte("\n"), []byte("\r\n"))...), 0o600)
	if got := openBudget(t, dir).Spent().Steps(); got != 8 {
		t.Errorf("saved on Windows, the file has %d steps", got)
	}

	for _, damage := range [][2]string{{"steps", "stops"}, {`"version":1`, `"version":2`}, {"\n", " "}} {
		os.WriteFile(one.Path(), bytes.ReplaceAll(whole, []byte(damage[0]), []byte(damage[1])), 0o600)
		if _, err := OpenBudget(dir, "../St. Mary's"); err == nil {
			t.Errorf("a file with %q is accepted", damage[1])
		}
	}
}
