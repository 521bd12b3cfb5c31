package compiler

import (
	"testing"
	"time"
)

func TestStoreTrialChoosesTheFasterKind(t *testing.T) {
	for _, isStreamingFaster := range []bool{false, true} {
		trial := storeTrial{isStreaming: true, isOpen: true}
		for pass := 0; trial.isOpen; pass++ {
			trial.beginPass()
			trial.spent = 3 * time.Second
			if trial.isStreaming == isStreamingFaster {
				trial.spent = 2 * time.Second
			}
			if pass < 2 && trial.isStreaming == isStreamingFaster {
				trial.spent *= 10 // a disturbance
			}
			trial.endPass()
		}

		if trial.isStreaming != isStreamingFaster {
			t.Errorf("streaming is faster: %t, but is chosen: %t", isStreamingFaster, trial.isStreaming)
		}
	}
}
