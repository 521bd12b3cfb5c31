package board

import (
	"testing"
	"time"
)

// A contest follows a machine whose fastest method changes, although some turns are preempted.
func TestContestFollowsTheMachine(t *testing.T) {
	var c contest
	for fastest := range methods {
		for turn := range contestEvery {
			took := 2 * time.Microsecond
			if index, _ := c.next(); index == fastest {
				took = time.Microsecond
			}
			if turn%trialTurns == 2 {
				took = time.Second
			}
			c.record(took)
		}

		if index, timed := c.next(); index != fastest || timed {
			t.Errorf("method %d, timed %t; want %d, not timed", index, timed, fastest)
		}
	}
}
