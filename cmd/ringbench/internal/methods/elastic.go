package methods

import (
	"cmp"
	"slices"
	"time"
)

// elastic is elastic averaging (EASGD; Zhang et al., 2015), without a server: each worker trains at its own speed, and
// periodically it and a centre move towards each other. All peers keep the centre, and all-reduce its move.
//
// If grouped, workers of like speed first form rings, each of which trains one replica synchronously (GSSP).
type elastic struct {
	period  int  // in passes of the fastest worker
	slack   bool // only the centre moves
	grouped bool
}

const (
	elasticity = 0.9 // the share of its way to the mean that the centre moves
	alike      = 1.5 // the largest ratio of speeds within a group
)

func (m elastic) train(r *run) {
	groups := slices.Collect(slices.Chunk(r.workers, 1))
	if m.grouped {
		groups = bySpeed(r.workers)
	}
	for _, g := range groups {
		r.together(g, func(ws []*worker) {
			r.Step(r.model, r.slowest(ws), 1, r.AllReduce(ranks(ws)))
			r.gradient(g[0].replica, len(ws))
			g[0].update()
		})
	}
	if r.central = groups[0][0].weights; len(groups) == 1 {
		return
	}
	r.central = slices.Clone(r.first)
	r.together(r.workers, func(ws []*worker) {
		move := make([]float32, len(r.first))
		live := slices.DeleteFunc(slices.Clone(groups), func(g []*worker) bool { return len(r.live(g)) == 0 })
		for _, g := range live {
			share := elasticity / float64(len(live))
			add(move, share, g[0].weights)
			if add(move, -share, r.central); !m.slack {
				pull(g[0].weights, share, r.central)
			}
		}
		r.during(r.length/time.Duration(r.passes)*time.Duration(m.period), func(done func()) {
			r.AllReduce(ranks(ws))(r.bytes, func() {
				add(r.central, 1, move)
				done()
			})
		})
	})
}

// bySpeed returns groups of like speed, the fastest first.
func bySpeed(workers []*worker) (all [][]*worker) {
	for _, w := range slices.SortedStableFunc(slices.Values(workers), func(a, b *worker) int { return cmp.Compare(b.Speed, a.Speed) }) {
		if n := len(all) - 1; n >= 0 && all[n][0].Speed <= alike*w.Speed {
			all[n] = append(all[n], w)
		} else {
			all = append(all, []*worker{w})
		}
	}
	return all
}
