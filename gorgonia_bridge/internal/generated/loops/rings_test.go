package loops

import (
	"fmt"
	"iter"
	"runtime/debug"
	"testing"

	G "gorgonia.org/gorgonia"

	bridge "github.com/ringrun/ringrun/gorgonia_bridge"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/batches"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/graph"
)

// aloneRing is the Ring of a program without a launcher.
type aloneRing struct{ *bridge.Ring }

func (r aloneRing) Solver(s G.Solver, loss *G.Value) G.Solver {
	if loss == nil {
		return r.Ring.Solver(s)
	}
	return r.Ring.Solver(s, bridge.Average("loss", loss))
}

func joinAlone(t *testing.T, h Habits) aloneRing {
	var options []bridge.RingOption
	if hasPerStep(h) {
		options = append(options, bridge.PerStep(4))
	}
	r, err := bridge.JoinRing(t.Context(), options...)
	if err != nil {
		t.Fatal(err)
	}
	return aloneRing{r}
}

func hasPerStep(h Habits) bool {
	return h.Has("size", "BatchSize and PerStep") || h.Has("mistake", "PerStep without BatchSize")
}

// peerRing is what bridge.Ring forwards to. Unlike that, it takes its configuration from the test.
type peerRing struct{ *batches.Ring }

func (r peerRing) Batches(n int) iter.Seq[int] {
	return r.Ring.Batches(n, fmt.Sprint("the loop over ", n))
}

func (r peerRing) Solver(s G.Solver, loss *G.Value) G.Solver {
	var options graph.SolverOptions
	if loss != nil {
		options.Averages = []graph.Average{{Name: "loss", Value: loss}}
	}
	r.AddSolver(s, options)
	return s
}

// runAndClose runs a program whose main function has deferred Close.
func runAndClose(p Process, closeRing func() error, panicked func(cause any)) (result Result, err error) {
	defer func() {
		if cause := recover(); cause != nil {
			panicked(cause)
			err = fmt.Errorf("panic: %v\n%s", cause, debug.Stack())
		}
	}()

	result, err = p.Run()
	if err != nil {
		panicked(err)
	}
	if ofRing := closeRing(); ofRing != nil {
		err = ofRing
	}
	return result, err
}

func runAlone(t *testing.T, h Habits, seeds [2]int64) (Result, error) {
	r := joinAlone(t, h)
	return runAndClose(Process{Habits: h, Ring: r, Seeds: seeds}, r.Close, func(any) {})
}

// runPlain also returns the moments through which the program passes.
func runPlain(t *testing.T, h Habits, seeds [2]int64) (result Result, moments []Moment, err error) {
	numbers := joinAlone(t, Simplest())
	visit := func(m Moment) { moments = append(moments, m) }
	result, err = runAndClose(Process{Habits: h, Ring: Plain(numbers), Seeds: seeds, Visit: visit}, numbers.Close, func(any) {})
	return result, moments, err
}
