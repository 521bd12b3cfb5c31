package reduce

import (
	"math"
	"testing"

	"github.com/ringrun/ringrun/allreduce/internal/simd"
)

// TestRestOfHalves: the residual of 16-bit floats, over more than one block.
func TestRestOfHalves(t *testing.T) {
	const n = wideBlock + 3
	decoded, exact := make([]byte, 2*n), make([]byte, 2*n)
	for i := range n {
		elements[uint16](decoded)[i], elements[uint16](exact)[i] = simd.Half(float32(i%7)), simd.Half(float32(i))
	}
	elements[uint16](exact)[0] = simd.Half(float32(math.Inf(1)))
	(&Reduction{Type: Float16}).Rest(decoded, exact)
	for i, h := range elements[uint16](decoded) {
		if got := simd.FromHalf(h); got != float32(i-i%7) {
			t.Fatalf("element %d leaves %v, want %d", i, got, i-i%7)
		}
	}
}
