package methods

import (
	"time"

	"github.com/ringrun/ringrun/cmd/ringbench/internal/sim"
)

// trees is synchronous SGD with NCCL's double binary tree. Each of two trees sums half of the vector towards its
// root and hands the sum back; a peer has children in only one of them, so all links carry about two vectors.
type trees struct{ single bool }

func (m trees) train(r *run) {
	model := r.shared(r.sgd(1))
	r.together(r.workers, func(ws []*worker) {
		r.Step(r.model, r.slowest(ws), 1, m.allReduce(r.Net, ranks(ws)))
		r.gradient(model, len(ws))
		model.update()
	})
}

func (m trees) allReduce(net *sim.Net, peers []int) sim.Collective {
	n := len(peers)
	trees := []func(int) int{func(i int) int { return peers[i] }, func(i int) int { return peers[n-1-i] }}
	if m.single {
		trees = trees[:1]
	} else if n%2 == 1 {
		trees[1] = func(i int) int { return peers[(i+1)%n] }
	}
	return func(bytes float64, done func()) {
		bytes /= float64(len(trees))
		var climb time.Duration // of a frame, from the farthest leaf to the root; the other frames follow it
		sim.All(func() { net.After(2*climb, done) }, func(part func() func()) {
			for _, at := range trees {
				for i := 1; i < n; i++ {
					net.Send(at(i), at(parent(i, n)), bytes, part())
					net.Send(at(parent(i, n)), at(i), bytes, part())
					var took time.Duration
					for j := i; j > 0; j = parent(j, n) {
						from, to := at(j), at(parent(j, n))
						took += net.Latency(from, to) + sim.Seconds(min(bytes, sim.FrameBytes)/net.Rate(from, to))
					}
					climb = max(climb, took)
				}
			}
		})
	}
}

// parent returns the parent of node i in a tree of n nodes, whose root is 0 and whose leaves are odd.
func parent(i, n int) int {
	bit := i & -i
	if up := i ^ bit | bit<<1; up < n {
		return up
	}
	return i ^ bit
}
