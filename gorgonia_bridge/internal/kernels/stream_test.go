package kernels

import (
	"slices"
	"testing"
)

func TestStreamingCopy(t *testing.T) {
	s := Loops32.Streaming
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
			s.Copy(got[start:][:n], x[:n])
			s.Fence()
			copy(want[start:], x[:n])
			if !slices.Equal(got, want) {
				t.Fatalf("%d elements from %d on: %v", n, start, got)
			}
		}
	}
}
