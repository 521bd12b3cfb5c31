package bench

import (
	"context"
	"math"
	"time"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/loop"
)

// runInLoop trains a Lookup with package loop, as a program that does not name the rows of its gradient.
func (l Lookup) runInLoop(ctx context.Context, cfg elastic.Config, report func(Result)) error {
	t, err := loop.Join(ctx, loop.With(cfg), loop.MeanLoss())
	if err != nil {
		return err
	}
	task := l.perceptron()
	table := loopTable{Lookup: l, weights: make([]float32, l.Rows*l.Width), gradient: make([]float32, l.Rows*l.Width)}
	noise(table.weights, 90, 1)

	var loss, late float64 // late is averaged, so that all peers stop after the same step
	t.Param("table", table.weights, table.gradient, l.Rows, l.Width)
	t.Average(&loss)
	t.Average(&late)

	var times stepTimes
	var warmLoss float64
	var last time.Time
	for step := range t.Steps(math.MaxInt) {
		began := time.Now()
		if step > task.Warmup {
			times.steps = append(times.steps, began.Sub(last))
			times.wall += began.Sub(last)
		}
		if last = began; times.wall > task.Time {
			late = 1
		}

		loss = table.backward(l.batch(lookupBatches*t.Group().Rank() + step%lookupBatches))
		times.passes = append(times.passes, time.Since(began))
		if !t.Step() {
			continue
		}
		table.update(t.Touched("table"), float32(task.Rate))

		if step+1 == task.Warmup {
			warmLoss = loss
		}
		if late > 0 {
			break
		}
	}

	if g := t.Group(); g.Rank() == 0 && len(times.steps) > 0 {
		report(Result{Train: task.result(g.Size(), warmLoss, times)})
	}
	return t.Close()
}

type loopTable struct {
	Lookup
	weights, gradient []float32
}

// backward returns the mean square of some rows, and adds its gradient.
func (t loopTable) backward(rows []int) (loss float64) {
	share := 1 / float32(len(rows)*t.Width)
	for _, row := range rows {
		for i := row * t.Width; i < (row+1)*t.Width; i++ {
			loss += float64(share * t.weights[i] * t.weights[i])
			t.gradient[i] += 2 * share * t.weights[i]
		}
	}
	return loss
}

func (t loopTable) update(rows []int, rate float32) {
	for _, row := range rows {
		for i := row * t.Width; i < (row+1)*t.Width; i++ {
			t.weights[i] -= rate * t.gradient[i]
		}
	}
}
