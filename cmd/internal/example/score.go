package example

import (
	"context"
	"errors"

	"github.com/ringrun/ringrun/elastic"
)

// MeanScore returns the mean of a score over the samples of a test set. score returns its sum over one batch.
//
// The peers of g divide the batches among themselves. A peer that has left the run early computes all of them, as does
// a caller whose g is nil.
func MeanScore(ctx context.Context, g *elastic.Group, s elastic.Samples, score func(samples []int) (float64, error)) (float64, error) {
	total := make([]float64, 1)
	if s.Set != "" {
		total = append(total, 0) // the samples of all sets
	}

	if g != nil && g.Complete() {
		err := g.Sum(ctx, s, total, func(samples []int, sums []float64) (err error) {
			sums[0], err = score(samples)
			if s.Set != "" {
				sums[1] = float64(len(samples))
			}
			return err
		})
		switch {
		case errors.Is(err, elastic.ErrDrained), s.Set != "" && err == nil && !(total[1] > 0):
			total[0] = 0
		case s.Set != "":
			return total[0] / total[1], err
		default:
			return total[0] / float64(s.Count), err
		}
	}

	for first := 0; first < s.Count; first += s.Batch {
		samples := make([]int, min(s.Batch, s.Count-first))
		for i := range samples {
			samples[i] = first + i
		}
		sum, err := score(samples)
		if err != nil {
			return 0, err
		}
		total[0] += sum
	}
	return total[0] / float64(s.Count), nil
}
