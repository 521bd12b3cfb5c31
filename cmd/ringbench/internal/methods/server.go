package methods

import (
	"slices"

	"github.com/ringrun/ringrun/cmd/ringbench/internal/sim"
	"github.com/ringrun/ringrun/gorgonia_bridge/solver"
)

// Parameter servers. They stand on the hosts of workers, and share their links. If such a host dies, the next one
// takes over as if it had a copy.

// server is synchronous: workers push gradients during the backward pass, and then pull the new weights.
type server struct{ sharded bool }

func (m server) train(r *run) {
	model := r.shared(r.sgd(1))
	r.together(r.workers, func(ws []*worker) {
		r.Step(r.model, r.slowest(ws), 1, m.transfer(r.Net, ranks(ws), false))
		r.gradient(model, len(ws))
		model.update()
		r.move(m.transfer(r.Net, ranks(ws), true), 1)
	})
}

// transfer returns the push of all workers, or their pull.
func (m server) transfer(net *sim.Net, workers []int, pull bool) sim.Collective {
	servers := workers[:1]
	if m.sharded {
		servers = workers
	}
	return func(bytes float64, done func()) {
		sim.All(done, func(part func() func()) {
			for _, w := range workers {
				for _, s := range servers {
					if shard := bytes / float64(len(servers)); pull {
						net.Send(s, w, shard, part())
					} else {
						net.Send(w, s, shard, part())
					}
				}
			}
		})
	}
}

// downpour is asynchronous (Dean et al., 2012): the server applies each gradient when it arrives, with AdaGrad,
// however old the weights are that it comes from. With a bound it is the stale synchronous parallel of Ho et al., 2013.
type downpour struct {
	bounded bool
	ahead   int // how many steps a worker may have made more than the slowest
}

func (m downpour) train(r *run) {
	model := r.shared(solver.NewAdaGrad(r.schedule(r.rate), solver.WithEps(1e-6)))
	var waiting []func()
	wake := func() {
		for _, done := range waiting {
			done()
		}
		waiting = nil
	}
	for _, w := range r.workers {
		r.After(w.dies, wake)
	}
	send := func(from, to *worker) { r.Wait(func(done func()) { r.Send(from.rank, to.rank, r.bytes, done) }) }
	r.apart(func(w *worker) {
		for m.bounded && slices.ContainsFunc(r.live(r.workers), func(other *worker) bool { return w.steps > other.steps+m.ahead }) {
			r.Wait(func(done func()) { waiting = append(waiting, done) })
		}
		host := append(r.live(r.workers), w)[0]
		copy(w.weights, model.weights)
		send(host, w)
		r.Sleep(r.draw(w))
		send(w, host)
		r.gradient(w.replica, 1)
		copy(model.gradient, w.gradient)
		model.update()
		w.steps++
		wake()
	})
}
