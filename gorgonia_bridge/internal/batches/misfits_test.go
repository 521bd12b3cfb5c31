package batches

import (
	"strings"
	"testing"

	G "gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/peertest"
)

// TestRingMinorityWithOtherInputsLeaves checks that the other peers learn what they would without that peer.
func TestRingMinorityWithOtherInputsLeaves(t *testing.T) {
	peertest.Simulate(t, func(t *testing.T) {
		shiftsFrom := func(first int) ringProgram {
			return withBody(func(m *mlp, s G.Solver, epoch, b int) {
				if epoch >= first {
					b = (b + 1) % 12
				}
				m.pass(b)
				stepOn(s, m.weights...)
			})
		}
		const never = 1000
		want := newRingRun(t, shiftsFrom(never), perStep(3)).all(1)[0].weights

		for _, tt := range []struct{ peer, epoch int }{{0, 0}, {2, 0}, {0, 1}} {
			run := newRingRun(t, shiftsFrom(never))
			unlike := *run
			unlike.program = shiftsFrom(tt.epoch)

			peertest.Together(3, func(i int) {
				if i != tt.peer {
					run.expect(want, run.peer(i, 3))
				} else if err := unlike.peer(i, 3).err; err == nil || !strings.Contains(err.Error(), "for the first batch") {
					t.Errorf("%+v: the error is %v, want one about its inputs", tt, err)
				}
			})
		}
	})
}
