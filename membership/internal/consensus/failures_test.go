package consensus

import (
	"testing"
)

// A machine that pauses again and again does not wait for ever, either; but after a
// pause it listens before it gives up.
func TestStrandedWhilePausing(t *testing.T) {
	v := View{Epoch: 2, Group: "g", Peers: peers("a b c")}
	a := New(Config{Self: v.Peers[2]})
	a.adopt(v, Ballot{})
	a.Expire(maxProofAge + 1)
	a.MarkDead("a")
	a.MarkDead("b")
	const patience = 400
	given := 0
	for range 3 * patience / (3 * listenTime) {
		for range 2 * listenTime {
			a.Tick()
			if a.Stranded(patience) && given == 0 {
				given = a.now - a.loss.fewSince
			}
		}
		a.Expire(listenTime)
		if a.Stranded(patience) {
			t.Fatal("it has not listened since it woke")
		}
	}
	if given <= patience || given > patience+3*listenTime {
		t.Errorf("it gives up after %d ticks, want about %d", given, patience)
	}
}
