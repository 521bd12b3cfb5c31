package methods

import (
	"cmp"
	"math"
	"slices"
	"time"
)

// Synchronous SGD on a ring, and ways to wait less. All peers have the same weights, and the mean of
// their gradients is the gradient of their samples together, so one replica stands for all.

// ringSGD all-reduces each bucket of gradients as soon as the backward pass has completed it.
type ringSGD struct {
	bySpeed bool // each peer's share of the samples follows its speed
	plain   bool // one ring through all sites, after the backward pass
	adam    bool // AdamW, which DiLoCo is measured against
}

func (m ringSGD) train(r *run) {
	model := r.shared(r.sgd(1))
	if m.adam {
		model.solver = r.adam()
	}
	r.together(r.workers, func(ws []*worker) {
		compute := r.slowest(ws)
		if m.bySpeed {
			compute = r.balanced(ws, 1)
		}
		if m.plain {
			r.Sleep(compute)
			r.move(r.Ring(ranks(ws)), 1)
		} else {
			r.Step(r.model, compute, 1, r.AllReduce(ranks(ws)))
		}
		r.gradient(model, len(ws))
		model.update()
	})
}

// alone is what the others must beat: one peer, which sends nothing.
type alone struct{}

func (alone) train(r *run) {
	model := r.shared(r.sgd(1 / math.Sqrt(min(float64(len(r.workers)), 8)))) // the rate of a study of one
	r.together(r.workers, func(ws []*worker) {
		r.Sleep(r.draw(bySpeed(ws)[0][0]))
		r.gradient(model, 1)
		model.update()
	})
}

// backup ends a step when all but some peers have their gradients, and drops the late ones (Chen et al., 2016). A
// late peer completes its useless pass before it begins the current one.
type backup struct{ dropped int }

func (m backup) train(r *run) {
	model, free := r.shared(r.sgd(1)), make([]time.Duration, len(r.workers))
	r.together(r.workers, func(ws []*worker) {
		ends := make([]time.Duration, len(ws))
		for i, w := range ws {
			ends[i] = max(free[w.rank], r.Now()) + r.draw(w)
		}
		used := max(len(ws)-m.dropped, 1)
		deadline := slices.SortedFunc(slices.Values(ends), cmp.Compare)[used-1]
		for i, w := range ws {
			if free[w.rank] < deadline {
				free[w.rank] = ends[i]
			}
		}
		r.Step(r.model, deadline-r.Now(), 1, r.AllReduce(ranks(ws))) // late peers add zeros
		r.gradient(model, used)
		model.update()
	})
}

// delayed reduces the gradient of one step during the whole of the next, and applies it then.
type delayed struct{}

func (delayed) train(r *run) {
	model, before := r.shared(r.sgd(1)), make([]float32, len(r.first))
	r.together(r.workers, func(ws []*worker) {
		r.during(r.slowest(ws), func(done func()) { r.AllReduce(ranks(ws))(r.bytes, done) })
		r.gradient(model, len(ws))
		for i := range before {
			before[i], model.gradient[i] = model.gradient[i], before[i]
		}
		model.update()
	})
}

// during waits for a pass, and for the communication that start begins with it.
func (r *run) during(pass time.Duration, start func(done func())) {
	end := r.Now() + pass
	r.Wait(start)
	r.Sleep(end - r.Now())
}
