package methods

import (
	"math/bits"
	"slices"
)

// Gossip: no worker waits for all others. During each pass a worker exchanges weights with one other, and the model
// that is tested is the mean of all.

// pushSum is stochastic gradient push (Assran et al., 2019). A worker keeps half of its mass and pushes half to the
// worker 1, 2, 4, … ranks ahead, which does not answer. Its weights are what it has got, divided by its mass.
type pushSum struct{ unweighted bool }

func (m pushSum) train(r *run) {
	r.apart(func(w *worker) {
		ws := r.live(r.workers)
		to := w
		if i, rounds := slices.Index(ws, w), bits.Len(uint(len(ws)-1)); i >= 0 && rounds > 0 {
			to = ws[(i+1<<(w.steps%rounds))%len(ws)]
		}
		w.mass /= 2
		sent, mass := slices.Clone(w.weights), w.mass
		r.gradient(w.replica, 1)
		r.during(r.draw(w), func(done func()) {
			r.Send(w.rank, to.rank, r.bytes, func() {
				to.mass += mass
				pull(to.weights, mass/to.mass, sent)
				done()
			})
		})
		copy(sent, w.weights)
		if w.update(); m.unweighted {
			scale(w.weights, w.mass)
			w.mass = 1
		} else { // the update is one of mass × weights
			pull(w.weights, 1-1/max(w.mass, minMass), sent)
		}
		w.steps++
	})
}

// minMass keeps a worker that nobody has pushed to for a while from taking huge steps.
const minMass = 0.25

// pairwise is AD-PSGD (Lian et al., 2018): a worker and a random other one atomically take the mean of their weights.
type pairwise struct{ apart bool }

func (m pairwise) train(r *run) {
	r.apart(func(w *worker) {
		other, _ := r.choose(w, func(*worker) float64 { return 1 })
		r.gradient(w.replica, 1)
		r.during(r.draw(w), func(done func()) {
			r.Ring([]int{w.rank, other.rank})(r.bytes, func() {
				if !m.apart && other != w {
					pull(w.weights, 0.5, other.weights)
					copy(other.weights, w.weights)
				}
				done()
			})
		})
		w.update()
	})
}

// netMax is NetMax (Zhou et al., 2021) with a simple policy in place of its linear program: a worker fetches the
// weights of another with a chance in proportion to their link's rate, and moves further towards rarer ones.
type netMax struct{ uniform bool }

func (m netMax) train(r *run) {
	r.apart(func(w *worker) {
		other, chance := r.choose(w, func(other *worker) float64 {
			if m.uniform {
				return 1
			}
			return r.Rate(other.rank, w.rank)
		})
		theirs := slices.Clone(other.weights)
		r.gradient(w.replica, 1)
		r.during(r.draw(w), func(done func()) { r.Send(other.rank, w.rank, r.bytes, done) })
		pull(w.weights, min(0.9, 0.5/chance), theirs)
		w.update()
	})
}

// leastChance is the least chance of a worker to be chosen, relative to the mean.
const leastChance = 0.14

// choose draws a live worker other than w, if there is one, with a chance in proportion to its weight. It also
// returns that chance relative to the mean.
func (r *run) choose(w *worker, weight func(*worker) float64) (*worker, float64) {
	others := slices.DeleteFunc(r.live(r.workers), func(other *worker) bool { return other == w })
	mean, total, weights := 0.0, 0.0, make([]float64, len(others))
	for _, other := range others {
		mean += weight(other) / float64(len(others))
	}
	for i, other := range others {
		weights[i] = max(weight(other), leastChance*mean)
		total += weights[i]
	}
	at := r.rng.Float64() * total
	for i, other := range others {
		if at -= weights[i]; at < 0 {
			return other, weights[i] / total * float64(len(others))
		}
	}
	return w, 1
}
