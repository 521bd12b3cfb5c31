package consensus

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest/seeds"
)

// TestLoadOfAFounder checks that the requests and probes that a founder gets do not grow with the crowd, whether
// it answers them or has fallen silent, and that it forgets nobody who still asks.
func TestLoadOfAFounder(t *testing.T) {
	const (
		warmUp   = 2 * askAgain * mostSlowdown
		measured = 4 * askAgain * mostSlowdown
		limit    = 2 * usualCrowd * measured / askAgain // requests, and as many probes
	)
	for _, size := range []int{64, 128, 256} {
		for _, silent := range []bool{false, true} {
			start := Start{Expect: size + 1, Quiet: 1 << 20} // one never comes
			founder := New(Config{Self: peerOf("founder"), Found: true, Start: start})
			newcomers := map[string]*Agreement{}
			for i := 1; i < size; i++ {
				a := New(Config{Self: peerOf(fmt.Sprint("p", i)), Start: start})
				a.SetContacts([]string{founder.self.Addr})
				newcomers[a.self.Addr] = a
			}

			load := 0
			for now := range warmUp + measured {
				if now == warmUp {
					load = 0
				}
				for _, a := range newcomers {
					a.Tick()
					requests, _, _ := a.Ready()
					load += len(requests) + len(a.Suspects())
					if !silent || now < askAgain {
						for _, m := range requests {
							founder.Step(m)
						}
					}
				}

				founder.Tick()
				answers, _, _ := founder.Ready()
				for _, m := range answers {
					newcomers[m.Dest].Step(m)
				}
				if waiting := len(founder.joins.newcomers); !silent && waiting != size-1 {
					t.Fatalf("%d peers: the founder knows %d newcomers at tick %d", size, waiting, now)
				}
			}
			if load == 0 || load > limit {
				t.Errorf("%d peers, silent founder %t: %d requests and probes, want 1 to %d", size, silent, load, limit)
			}
		}
	}
}

// TestCrowdBegins lets a crowd arrive over a lossy network. In half of the seeds its founder dies before the
// last peer has come. All others must end in one view.
func TestCrowdBegins(t *testing.T) {
	seeds.Each(t, 20, func(t *testing.T, seed uint64) {
		w := newWorld(rand.New(rand.NewPCG(seed, 5)))
		w.fail = func(format string, args ...any) {
			t.Fatalf("seed %d, tick %d: "+format, append([]any{seed, w.now}, args...)...)
		}
		w.saw = func(string, ...any) {}
		w.net = conditions{delay: w.rng.IntN(3), loss: 0.05}
		size := 2*usualCrowd + w.rng.IntN(2*usualCrowd)

		for i := range size {
			w.flush(w.add(peerOf(fmt.Sprint("p", i)), i == 0, size))
			for range 1 + w.rng.IntN(4) {
				w.step()
			}
			if seed%2 == 1 && i == size-2 {
				w.kill(w.peers["p0"])
			}
		}

		for range 3000 {
			w.step()
			if in, _ := w.members(); len(in) > 0 && w.now%50 == 0 && w.agreed() {
				return
			}
		}
		w.fail("no view of all: %s", w.settled(nil))
	})
}
