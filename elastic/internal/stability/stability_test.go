package stability

import (
	"math"
	"math/rand/v2"
	"testing"
)

// A regression is a noisy quadratic, trained with the default outer optimizer.
type regression struct {
	optimizer string
	rate      float64
	steps     int // in a round
}

// worst returns the worst verdict of 300 rounds.
func (g regression) worst(size int, seed uint64, knowsLoss bool) (worst Verdict) {
	rng := rand.New(rand.NewPCG(seed, 0))
	weights := make([]struct{ global, velocity, first, second float64 }, size)
	for i := range weights {
		weights[i].global = 1 + rng.Float64()
	}

	var r Rounds
	for number := range 300 {
		round := Round{Update: make([]float32, size), Steps: g.steps, Momentum: 0.9}
		for i := range weights {
			w := &weights[i]
			x := w.global
			for k := range g.steps {
				gradient := 2*x*(1+0.2*rng.NormFloat64()) + 0.02*rng.NormFloat64()
				if knowsLoss {
					round.Loss += x*x + 0.001
				}
				w.first = 0.9*w.first + gradient
				w.second += (gradient*gradient - w.second) / float64(number*g.steps+k+1)
				switch g.optimizer {
				case "sgd":
					x -= g.rate * gradient
				case "momentum":
					x -= g.rate * w.first
				case "adam":
					x -= g.rate * 0.1 * w.first / math.Sqrt(w.second)
				}
			}

			update := w.global - x
			w.velocity = 0.9*w.velocity + update
			w.global -= 0.7 * (update + 0.9*w.velocity)
			round.Update[i] = float32(update)
		}
		worst = max(worst, r.Add(round))
	}
	return worst
}

func TestRegressions(t *testing.T) {
	for g, want := range map[regression]Verdict{
		{"sgd", 0.001, 2}:      Stable,
		{"sgd", 0.02, 2}:       Stable,
		{"sgd", 0.2, 4}:        Stable,
		{"momentum", 0.01, 8}:  Stable,
		{"momentum", 0.05, 16}: Stable,
		{"adam", 0.05, 10}:     Stable,
		{"momentum", 0.01, 2}:  Unstable,
		{"momentum", 0.05, 4}:  Unstable,
		{"momentum", 0.01, 6}:  Unstable,
		{"adam", 0.02, 2}:      Unstable,
		{"adam", 0.05, 4}:      Unstable,
	} {
		for seed, size := range []int{1, 4, 20} {
			for _, knowsLoss := range []bool{false, true} {
				if got := g.worst(size, uint64(seed), knowsLoss); got != want {
					t.Errorf("%+v, %d weights, loss known: %t: verdict %d, want %d", g, size, knowsLoss, got, want)
				}
			}
		}
	}
}

// TestGrowingSwings checks that long rounds count as unstable only if their swings grow.
func TestGrowingSwings(t *testing.T) {
	for growth, want := range map[float64]Verdict{1: Stable, 1.05: Unstable} {
		var r Rounds
		got := Stable
		for i := 0.0; i < 100; i++ {
			update := float32(math.Pow(growth, i) * math.Cos(i))
			got = max(got, r.Add(Round{Update: []float32{update}, Steps: 50, Momentum: 0.9}))
		}
		if got != want {
			t.Errorf("growth by %v in each round: verdict %d, want %d", growth, got, want)
		}
	}
}

func TestSetback(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	for name, tt := range map[string]struct {
		at   func(x float64) float64 // x goes from 0 to 1
		want float64
	}{
		"falls":      {func(x float64) float64 { return 2 - x }, 0},
		"returns":    {func(x float64) float64 { return 1.1 + math.Cos(2*math.Pi*x) }, 1},
		"jumps once": {func(x float64) float64 { return 1 + max(0, 1e3-1e6*math.Abs(x-0.5)) }, 0},
		"is noise":   {func(float64) float64 { return 0.5 + rng.Float64() }, 0},
		"is signed":  {func(x float64) float64 { return math.Cos(2 * math.Pi * x) }, 0},
		"is missing": {func(float64) float64 { return math.NaN() }, 0},
	} {
		var l Loss
		got := 0.0
		for x := 0.0; x <= 1; x += 0.005 {
			l.Add(tt.at(x))
			got = max(got, l.Setback())
		}
		if !(math.Abs(got-tt.want) < 0.05) {
			t.Errorf("a loss that %s has a setback of %v, want %v", name, got, tt.want)
		}
	}
}

func TestSketchPreservesProducts(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	const n = 100_000
	x, y := make([]float32, n), make([]float32, n)
	for i := range x {
		x[i] = float32(rng.NormFloat64())
		y[i] = x[i]/2 + float32(rng.NormFloat64())
	}
	a, b := sketchOf(x), sketchOf(y)
	if got := a.dot(&b) / n; math.Abs(got-0.5) > 0.1 {
		t.Errorf("the mean product is %v, want about 0.5", got)
	}
}
