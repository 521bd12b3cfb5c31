package rowset

import (
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"unsafe"

	"github.com/ringrun/ringrun/ring/ringtest"
)

func bytesOf[T float32 | float64](x []T) []byte {
	return unsafe.Slice((*byte)(unsafe.Pointer(unsafe.SliceData(x))), uintptr(len(x))*unsafe.Sizeof(T(0)))
}

func TestAgainstWholeTables(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	for seed := range uint64(400) {
		r := rand.New(rand.NewPCG(seed, 1))
		rows, width := []int{1, 7, 64, 300, 20000}[r.IntN(5)], []int{1, 3, 16, 37}[r.IntN(4)]
		againstWhole[float32](t, r, rows, width)
		againstWhole[float64](t, r, rows, width)
		if t.Failed() {
			t.Fatalf("seed %d: %d rows of %d", seed, rows, width)
		}
	}
}

func againstWhole[T float32 | float64](t *testing.T, r *rand.Rand, rows, width int) {
	size := int(unsafe.Sizeof(T(0)))
	x := make([]T, 1+rows*width)[r.IntN(2):][:rows*width] // not always aligned to eight bytes
	named, in := New(rows, width, size), map[int]bool{}
	for range r.IntN(1 + []int{3, min(3*rows, 900)}[r.IntN(2)]) {
		row := r.IntN(rows)
		x[row*width+r.IntN(width)], in[row] = T(1+r.IntN(9)), true
		named.Insert(row)
	}
	want := slices.Sorted(maps.Keys(in))
	found := New(rows, width, size)
	found.Fill()
	found.Narrow(bytesOf(x))
	if !slices.Equal(named.List(), want) || !slices.Equal(found.List(), want) {
		t.Errorf("inserted %v and found %v, want %v", named.List(), found.List(), want)
	}
	if row := named.Outside(bytesOf(x), 0, rows); row >= 0 {
		t.Errorf("row %d is outside of %v", row, want)
	}
	if len(want) > 0 {
		k, less := r.IntN(len(want)), New(rows, width, size)
		less.Assign(slices.Delete(slices.Clone(want), k, k+1))
		lo, hi := r.IntN(want[k]+1), want[k]+1+r.IntN(rows-want[k])
		if row, before := less.Outside(bytesOf(x), lo, hi), less.Outside(bytesOf(x), lo, want[k]); row != want[k] || before != -1 {
			t.Errorf("outside from %d: row %d up to %d and %d up to it, want %d and none", lo, row, hi, before, want[k])
		}
	}

	y := make([]T, len(x))
	packed := named.Pack(nil, bytesOf(x), want)
	named.Copy(bytesOf(y), bytesOf(x))
	named.Add(bytesOf(y), bytesOf(x))
	named.AddPacked(bytesOf(y), packed, want)
	named.Scale(bytesOf(y), 0.5)
	if !slices.EqualFunc(x, y, func(a, b T) bool { return b == 1.5*a }) {
		t.Error("copying, adding twice and halving does not give 1.5 times the table")
	}
	if named.Unpack(bytesOf(y), packed, want); !slices.Equal(x, y) {
		t.Error("unpacking does not give the table")
	}
	var blocks []byte
	for b := range named.Packed(bytesOf(x)) {
		blocks = append(blocks, b...)
	}
	if named.Zero(bytesOf(y)); !slices.Equal(blocks, packed) || !Empty(bytesOf(y)) {
		t.Error("the blocks are not the packed rows, or zeroing leaves some")
	}
}

// A negative zero changes the bits of a sum, but does no harm in a row that was not named.
func TestNegativeZero(t *testing.T) {
	x := []float32{0, 0, 0, float32(math.Copysign(0, -1)), 0, 0}
	s := New(3, 2, 4)
	if row := s.Outside(bytesOf(x), 0, 3); row != -1 {
		t.Errorf("row %d is outside", row)
	}
	s.Insert(2, 1, 0)
	if s.Narrow(bytesOf(x)); !slices.Equal(s.List(), []int{1}) {
		t.Errorf("narrowed to %v, want row 1", s.List())
	}
}

func TestEstimate(t *testing.T) {
	const rows = 1 << 16
	for _, every := range []int{1, 2, 4, 256} {
		x, s := make([]float32, rows), New(rows, 1, 4)
		for i := 0; i < rows; i += every {
			x[i] = 1
		}
		if s.Fill(); math.Abs(float64(s.Estimate(bytesOf(x))-rows/every)) > 0.1*rows {
			t.Errorf("every %d. row: an estimate of %d", every, s.Estimate(bytesOf(x)))
		}
	}
}

// The search finds a single bit anywhere, in rows that are shorter or longer than its lines and pages.
func TestSearchFindsEveryByte(t *testing.T) {
	for _, width := range []int{1, 5, 16, 37, 2100} {
		rows := 3*pageBytes/(4*width) + 1
		x, s := bytesOf(make([]float32, rows*width)), New(rows, width, 4)
		for at := range x {
			x[at], x[len(x)-1] = 1<<(at%8), 0x80
			s.Fill()
			s.Narrow(x)
			if want := slices.Compact([]int{at / (4 * width), rows - 1}); !slices.Equal(s.List(), want) {
				t.Fatalf("width %d, byte %d: rows %v, want %v", width, at, s.List(), want)
			}
			x[at] = 0
		}
	}
}

func TestHugePagesKeepTheTable(t *testing.T) {
	for _, n := range []int{0, 1, 1 << 20} {
		x := slices.Repeat([]byte("table"), n)
		if UseHugePages(x); !slices.Equal(x, slices.Repeat([]byte("table"), n)) {
			t.Errorf("a table of %d bytes has changed", len(x))
		}
	}
}
