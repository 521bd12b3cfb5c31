package array

import (
	"bytes"
	"fmt"
	"math"
	"slices"
	"testing"
)

// Long arrays are encoded in pieces.
func TestEncoding(t *testing.T) {
	for _, size := range []int{4, 8} {
		for _, n := range []int{0, 1, pieceBytes / 8, pieceBytes / 4, pieceBytes/4 + 1, 3*pieceBytes/4 + 7} {
			a, b := New(size, n), New(size, n)
			for i := range n {
				a.Set(i, math.Sqrt(float64(i)))
			}
			var buf bytes.Buffer
			if err := a.Write(&buf); err != nil {
				t.Fatal(err)
			}
			if buf.Len() != n*size {
				t.Errorf("%d elements of %d bytes take %d bytes", n, size, buf.Len())
			}
			if err := b.Read(&buf); err != nil {
				t.Fatal(err)
			}
			if !slices.Equal(a.F32, b.F32) || !slices.Equal(a.F64, b.F64) {
				t.Errorf("%d elements of %d bytes come back otherwise", n, size)
			}
		}
	}
}

// Wherever it lies, one element that is not finite is found.
func TestFinite(t *testing.T) {
	for _, size := range []int{4, 8} {
		for n := range 40 {
			for from := range min(n, 3) {
				a := New(size, n).Part(from, n)
				for i := range a.Len() {
					a.Set(i, -math.MaxFloat32)
				}
				if !a.Finite() {
					t.Fatalf("%d elements of %d bytes from %d on are taken for not finite", n, size, from)
				}
				for i := range a.Len() {
					for _, x := range []float64{math.NaN(), math.Inf(1), math.Inf(-1)} {
						a.Set(i, x)
						if a.Finite() {
							t.Fatalf("%v at %d of %d elements of %d bytes is not found", x, i, a.Len(), size)
						}
					}
					a.Set(i, 1)
				}
			}
		}
	}
}

func BenchmarkFinite(b *testing.B) {
	for _, n := range []int{1 << 10, 100 << 10, 10 << 20} {
		a := New(4, n)
		b.Run(fmt.Sprintf("len=%d", n), func(b *testing.B) {
			b.SetBytes(int64(4 * n))
			for b.Loop() {
				if !a.Finite() {
					b.Fatal("zeros")
				}
			}
		})
	}
}

// TestLargeArrays checks that CopyFrom and Zero, which work in parts, reach every element.
func TestLargeArrays(t *testing.T) {
	for _, size := range []int{4, 8} {
		n := 2*atOnceBytes/size + 3
		from, to := New(size, n), New(size, n)
		for i := range n {
			from.Set(i, float64(i+1))
		}

		to.CopyFrom(from)
		if !bytes.Equal(to.Bytes(), from.Bytes()) {
			t.Errorf("elements of %d bytes: the copy differs", size)
		}
		to.Zero()
		if !bytes.Equal(to.Bytes(), make([]byte, n*size)) {
			t.Errorf("elements of %d bytes: not all are zero", size)
		}
	}
}
