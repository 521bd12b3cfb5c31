package blas

import (
	"slices"
	"testing"
	"time"
)

func TestStreamingCopy(t *testing.T) {
	s := loops32.streaming
	if s == nil {
		return // this kernel stores as usual
	}

	x := make([]float32, 100)
	for i := range x {
		x[i] = float32(i + 1)
	}
	for start := range 20 {
		for n := range len(x) {
			got, want := make([]float32, 128), make([]float32, 128)
			s.copy(got[start:][:n], x[:n])
			s.fence()
			copy(want[start:], x[:n])
			if !slices.Equal(got, want) {
				t.Fatalf("%d elements from %d on: %v", n, start, got)
			}
		}
	}
}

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
