package methods

import (
	"math"
	"slices"

	"gonum.org/v1/gonum/blas/blas32"
)

// adasum (Maleki et al., 2021) combines the updates of the workers' own solvers pairwise, tensor by tensor. It needs
// the learning rate of one worker, not that of the whole batch. It sends as much as a ring, after the backward pass.
type adasum struct {
	average bool
	times   float64 // of the study's rate; default: 2.5 times that of one worker of eight
}

func (m adasum) train(r *run) {
	r.central = slices.Clone(r.first)
	for _, w := range r.workers {
		if w.solver = r.sgd(2.5 / 8); m.times > 0 {
			w.solver = r.sgd(m.times)
		}
	}
	r.together(r.workers, func(ws []*worker) {
		r.Sleep(r.slowest(ws))
		r.move(r.AllReduce(ranks(ws)), 1)
		for _, w := range ws {
			copy(w.weights, r.central)
			r.gradient(w.replica, 1)
			w.update()
			add(w.weights, -1, r.central)
		}
		for stride := 1; stride < len(ws); stride *= 2 {
			for i := 0; i+stride < len(ws); i += 2 * stride {
				theirs := r.task.tensors(ws[i+stride].weights)
				for j, mine := range r.task.tensors(ws[i].weights) {
					m.combine(mine, theirs[j])
				}
			}
		}
		add(r.central, 1, ws[0].weights)
	})
}

// combine stores (1 - a·b/2|a|²) a + (1 - a·b/2|b|²) b in a.
func (m adasum) combine(a, b []float32) {
	dot := func(x, y []float32) float64 {
		return blas32.DDot(blas32.Vector{N: len(x), Inc: 1, Data: x}, blas32.Vector{N: len(y), Inc: 1, Data: y})
	}
	ab := dot(a, b)
	factor := func(x []float32) float64 {
		if m.average {
			return 0.5
		}
		return 1 - ab/(2*max(dot(x, x), math.SmallestNonzeroFloat64))
	}
	scale(a, factor(a))
	add(a, factor(b), b)
}
