package compare

import (
	"testing"

	"github.com/ringrun/ringrun/elastic/safetensors"
)

func BenchmarkSketch(b *testing.B) {
	elements := make([]byte, 32<<10)
	s := newSketcher(safetensors.Tensor{Type: safetensors.F32, Shape: []int{largeTensor}}, false)
	b.SetBytes(int64(len(elements)))
	for b.Loop() {
		_, _ = s.Write(elements)
	}
}
