package methods

import (
	"time"

	"github.com/ringrun/ringrun/gorgonia_bridge/solver"
)

// localSGD lets each worker take some steps alone, a faster one more, and then all-reduces how far they have moved.
// With AdamW inside and Nesterov's momentum on that mean it is DiLoCo (Douillard et al., 2023). The workers'
// solvers are never exchanged.
type localSGD struct {
	steps       int
	adam, outer bool
	apart       bool // the workers never take the mean over
	codec       string
}

func (m localSGD) train(r *run) {
	model := r.shared(solver.NewSGD(solver.WithLearnRate(1)))
	if m.outer {
		model.solver = solver.NewMomentum(solver.WithLearnRate(0.7), solver.WithNesterov())
	}
	for _, w := range r.workers {
		if m.adam {
			w.solver = r.adam()
		}
	}
	sum := r.newSummer(m.codec)
	r.together(r.workers, func(ws []*worker) {
		round := r.balanced(ws, m.steps)
		speed := 0.0
		for _, w := range ws {
			speed, w.steps = speed+w.Speed/float64(len(ws)), 0
		}
		for i := range m.steps { // spread over the round, for the sake of the learning rate
			r.Sleep(round / time.Duration(m.steps))
			if ws = r.live(ws); len(ws) == 0 { // the steps of a peer that dies are lost
				return
			}
			for _, w := range ws {
				for ; float64(w.steps) < float64(i+1)*w.Speed/speed-0.5; w.steps++ {
					r.gradient(w.replica, 1)
					w.update()
				}
			}
		}
		for _, w := range ws {
			copy(w.gradient, model.weights)
			add(w.gradient, -1, w.weights)
			scale(w.gradient, w.Speed/speed)
		}
		r.move(r.AllReduce(ranks(ws)), sum.mean(model.gradient, ws))
		model.update()
		for _, w := range ws {
			if !m.apart {
				copy(w.weights, model.weights)
			}
		}
	})
}
