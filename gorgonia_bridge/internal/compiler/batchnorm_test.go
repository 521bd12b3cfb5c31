package compiler

import (
	"fmt"
	"testing"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

// TestBatchNorm trains, evaluates, and trains again, which resets the running statistics.
func TestBatchNorm(t *testing.T) {
	for _, shape := range []tensor.Shape{{9, 5}, {101, 7}, {6, 300}, {8, 1}, {3, 4, 5, 3}, {1, 2, 19, 17}, {70, 3, 1, 2}, {9, 4, 1, 1}} {
		perChannel := tensor.Shape{1, shape[1], 1, 1}[:len(shape)]
		for _, weights := range []tensor.Shape{perChannel, shape} {
			likeGorgonia(t, fmt.Sprint(shape, " with weights of ", weights), func(r *trial) *gorgonia.Node {
				y, _, _, op, err := gorgonia.BatchNorm(r.input(shape...), r.input(weights...), r.input(weights...), 0.3, 1e-2)

				r.tolerance = 20 // the gradient is a difference of similar numbers
				r.watched = append(r.watched, func() []float64 {
					mean, variance := op.Stats()
					return append(floats(mean), floats(variance)...)
				})
				r.beforePass = func(pass int) {
					// In evaluation mode Gorgonia's gradient of images is wrong. The generated graphs check ours.
					if pass >= 3 && shape[2:].TotalSize() <= 1 {
						_ = op.SetTraining(pass == 5)
					}
				}
				return r.weighted(r.watch(must(y, err)))
			})
		}
	}
}

func TestSparseMax(t *testing.T) {
	for _, shape := range []tensor.Shape{{5, 7}, {2, 40}, {30, 2}} {
		likeGorgonia(t, fmt.Sprint(shape), func(r *trial) *gorgonia.Node {
			return r.weighted(r.watch(must(gorgonia.Sparsemax(r.input(shape...)))))
		})
	}
}
