package batches

import (
	"math"
	"strings"
	"testing"
	"time"

	G "gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/peertest"
)

func TestReplacedNumbers(t *testing.T) {
	type settings struct {
		rate     float32
		Patience int
		Began    time.Time
	}
	for _, tt := range []struct {
		first, own, loaded any
		want               string
	}{
		{0.1, 0.5, 0.025, "x = 0.025 (the program has 0.5)"},
		{0.1, 0.1, 0.025, ""},
		{0.1, 0.5, 0.5, ""},
		{math.Inf(1), math.Inf(1), 0.3, ""},
		{int64(123456), int64(654321), int64(123456), "x = 123456 (the program has 654321)"},
		{1.0986122, 1.1047713, 0.3, "x = 0.3 (the program has 1.1047713)"},
		{&settings{0.1, 3, time.Unix(1, 1)}, &settings{0.2, 5, time.Unix(2, 2)}, &settings{}, "x.Patience = 0 (the program has 5); x.rate = 0 (the program has 0.2)"},
		{[]float64{1, 2}, []float64{2, 1}, []float64{1, 2}, "x = [1 2] (the program has [2 1])"},
		{[]float32{1. / 3, 1. / 7}, []float32{2. / 3, 1. / 9}, []float32{0, 0}, "x = [0 0] (the program has [0.6666667 0.11111111])"},
		{[]float64{1, 2}, []float64{2, 1}, []float64{}, "the checkpoint's x"},
		{[]int{0, 1}, []int{1, 0}, []int{0, 1}, ""},
		{nil, 0.5, 0.1, ""}, // a checkpoint of an older release
	} {
		got := strings.Join(numbersIn(tt.own).replaced("x", numbersIn(tt.first), numbersIn(tt.loaded)), "; ")
		if got != tt.want {
			t.Errorf("first %v, now %v, loaded %v: %q, want %q", tt.first, tt.own, tt.loaded, got, tt.want)
		}
	}
}

func keepsItsRate(first float64) ringProgram {
	return habit(func(m *mlp) func(int) G.Solver {
		rate := first
		own := G.NewAdamSolver(G.WithLearnRate(rate))
		s := m.solver(own)
		m.ring.Keep("rate", &rate)
		return func(int) G.Solver {
			rate /= 2
			G.WithLearnRate(rate)(own)
			return s
		}
	}).program(nil)
}

func TestAReplacedVariableIsNamed(t *testing.T) {
	peertest.Simulate(t, func(t *testing.T) {
		first := newRingRun(t, keepsItsRate(0.05))
		stopIn(t, first, 10)
		first.expectWarning("")

		for _, start := range []struct {
			rate float64
			want string
		}{{0.05, ""}, {0.02, "(the program has 0.02). To"}, {0.02, "Training continues with rate = "}, {0.05, ""}} {
			run := newRingRun(t, keepsItsRate(start.rate))
			run.Configure = first.Configure
			run.all(2)
			run.expectWarning(start.want)
		}
	})
}

func TestAChangedRateIsNotAScheduleThatBeginsAgain(t *testing.T) {
	withRate := func(rate float64) ringProgram {
		return habit(func(m *mlp) func(int) G.Solver {
			s := m.solver(G.NewAdamSolver(G.WithLearnRate(rate)))
			return func(int) G.Solver { return s }
		}).program(nil)
	}

	peertest.Simulate(t, func(t *testing.T) {
		first := newRingRun(t, withRate(0.05))
		stopIn(t, first, 21) // in the last epoch
		for _, rate := range []float64{0.01, 0.01, 0.05} {
			run := newRingRun(t, withRate(rate))
			run.Configure = first.Configure
			run.all(2)
			run.expectWarning("")
		}
	})
}
