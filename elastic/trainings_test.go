package elastic

import (
	"context"
	"errors"
	"slices"
	"testing"
)

// TestTrainingsWithoutLauncher has a process whose environment only names a checkpoint directory. Each training must begin at
// step 0, also after one that has ended with an error.
func TestTrainingsWithoutLauncher(t *testing.T) {
	t.Setenv("RINGRUN_CHECKPOINT_DIR", t.TempDir())
	t.Setenv("RINGRUN_CHECKPOINT_EVERY", "1")
	cfg, err := FromEnv()
	if err != nil || cfg.history == nil {
		t.Fatalf("error %v, history %v", err, cfg.history)
	}
	cfg.history = new(history) // other tests share that of the process

	var firstSteps []uint64
	errEarly := errors.New("the program stops early")
	for _, result := range []error{errEarly, nil, errEarly, nil} {
		err := Run(t.Context(), cfg, func(ctx context.Context, g *Group) error {
			var steps []uint64
			for shard, err := range g.Shards(ctx, Samples{Count: 4, Batch: 1, Epochs: 1}) {
				if err == nil {
					err = Mean(ctx, g, []float64{1}, func([]float64) error { return nil })
				}
				if err != nil {
					return err
				}
				steps = append(steps, shard.Step)
			}
			firstSteps = append(firstSteps, steps[:min(len(steps), 1)]...)
			return result
		})
		if !errors.Is(err, result) {
			t.Fatalf("got %v, want %v", err, result)
		}
	}

	if want := []uint64{0, 0, 0, 0}; !slices.Equal(firstSteps, want) {
		t.Errorf("the trainings begin at the steps %v, want %v", firstSteps, want)
	}
}
