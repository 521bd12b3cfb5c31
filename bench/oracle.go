package bench

import (
	"fmt"
	"hash/crc32"
	"math"
	"math/rand/v2"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/allreduce/codec"
)

// The oracle, with which a Sweep and a Training check their results. Each rank's input is a function of rank
// and index (operand), so every peer can compute the correct result locally (expected) and compare within a
// tolerance. A buffer applies this to vectors of any element type.

// operand returns element i of a rank's input to an operation among size peers.
//
// Integers are small enough that their sums fit, and are not negative for unsigned types. Floats have 20
// significant bits, so their float32 sums are exact and unintended rounding by a codec is detected; 16-bit
// floats are small integers. For a product, one rank's factor is up to 5 and the others are ±1, so nothing
// overflows.
func operand(t allreduce.Type, op allreduce.Op, rank, size, i int) float64 {
	h := mix(uint64(rank)<<40 ^ uint64(i))
	most := largest(t, size)
	switch {
	case op == allreduce.Product && i%size == rank:
		return float64(1 + i%5)
	case op == allreduce.Product && unsigned(t):
		return 1
	case op == allreduce.Product:
		return 1 - 2*float64(h&1)
	case unsigned(t):
		return float64(h % (most + 1))
	case most > 0:
		return float64(h%(2*most+1)) - float64(most)
	}
	return float64(h&(1<<20-1))/(1<<17) - 4
}

// largest returns the largest operand of a type whose operands are small integers, else 0.
func largest(t allreduce.Type, size int) uint64 {
	switch {
	case t == allreduce.Uint8:
		return uint64(min(100, 255/size))
	case t == allreduce.Int8:
		return uint64(min(100, 127/size))
	case integral(t):
		return 100
	case t.Size() == 2:
		return 3
	}
	return 0
}

// mix is the finaliser of splitmix64.
func mix(x uint64) uint64 {
	x += 0x9e3779b97f4a7c15
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}

// expected returns element i of the correct result, and the sum of the inputs' magnitudes, to
// which the tolerance is relative.
func expected(t allreduce.Type, op allreduce.Op, size, i int) (want, scale float64) {
	for r := range size {
		x := operand(t, op, r, size, i)
		scale += math.Abs(x)
		switch {
		case r == 0:
			want = x
		case op == allreduce.Min:
			want = min(want, x)
		case op == allreduce.Max:
			want = max(want, x)
		case op == allreduce.Product:
			want *= x
		case op == allreduce.And:
			want = float64(int64(want) & int64(x))
		case op == allreduce.Or:
			want = float64(int64(want) | int64(x))
		default:
			want += x
		}
	}
	if op == allreduce.Mean {
		want, scale = want/float64(size), scale/float64(size)
		if integral(t) {
			want = math.Trunc(want)
		}
	}
	return want, scale
}

// A margin is the error allowed in a result.
type margin struct {
	share    float64 // relative to the scale
	absolute float64 // added to that
}

// tolerance returns the error allowed in a reduction among size peers with the named codec.
func tolerance(t allreduce.Type, op allreduce.Op, coder string, size int) margin {
	k, err := codec.ByName(coder)
	if err == nil && k.Lossy() && k.Supports(t) { // rounds at every hop, and once more at the end
		loss, greatest := codec.LossOf(k), 5.0 // see operand
		switch op {
		case allreduce.Sum:
			greatest *= float64(size)
		case allreduce.Product: // the error in one factor is multiplied by the others
			greatest = math.Pow(greatest, float64(size))
		}
		return margin{float64(size+1) * loss.Own, float64(size+1) * loss.Block * greatest}
	}
	switch {
	case integral(t):
		return margin{}
	case t == allreduce.Float64:
		return margin{share: 1e-12}
	case t == allreduce.Float16:
		return margin{share: float64(size+1) / (1 << 11)}
	case t == allreduce.BFloat16:
		return margin{share: float64(size+1) / (1 << 8)}
	}
	return margin{share: 1e-6}
}

func integral(t allreduce.Type) bool {
	switch t {
	case allreduce.Float32, allreduce.Float64, allreduce.Float16, allreduce.BFloat16:
		return false
	}
	return true
}

func unsigned(t allreduce.Type) bool {
	switch t {
	case allreduce.Uint8, allreduce.Uint16, allreduce.Uint32, allreduce.Uint64:
		return true
	}
	return false
}

// A buffer is memory for vectors of one type.
type buffer interface {
	// vector returns the first n elements.
	vector(n int) allreduce.Vector
	// fill writes this peer's operands.
	fill(op allreduce.Op, rank, size, n int)
	// draw writes normally distributed floats, which resemble gradients. For integer types it is fill.
	draw(op allreduce.Op, rank, size, n int)
	// differ counts the elements in [lo, hi) that differ from want by more than the margin.
	differ(lo, hi int, most margin, want func(i int) (want, scale float64)) int
	// clear writes zeros.
	clear(n int)
	// keep saves a copy of the elements for restore.
	keep(n int)
	restore(n int)
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// newBuffer allocates n elements with alloc. It writes to all of them, because the page faults of a
// first access cost as much as an all-reduce and must not be timed.
func newBuffer(t allreduce.Type, n int, alloc func(bytes int) []byte) (buffer, error) {
	x := allreduce.Over(alloc(n*t.Size()), t)
	clear(x.Bytes())
	switch t {
	case allreduce.Float32:
		return numbers[float32](x), nil
	case allreduce.Float64:
		return numbers[float64](x), nil
	case allreduce.Int32:
		return numbers[int32](x), nil
	case allreduce.Int64:
		return numbers[int64](x), nil
	case allreduce.Int16:
		return numbers[int16](x), nil
	case allreduce.Int8:
		return numbers[int8](x), nil
	case allreduce.Uint8:
		return numbers[uint8](x), nil
	case allreduce.Uint16:
		return numbers[uint16](x), nil
	case allreduce.Uint32:
		return numbers[uint32](x), nil
	case allreduce.Uint64:
		return numbers[uint64](x), nil
	case allreduce.Float16:
		return halves(x, allreduce.NewF16), nil
	case allreduce.BFloat16:
		return halves(x, allreduce.NewBF16), nil
	}
	return nil, fmt.Errorf("bench: no vectors of type %v", t)
}

// heap allocates zeroed Go memory, aligned for every element type.
func heap(bytes int) []byte { return allreduce.Of(make([]int64, (bytes+7)/8)).Bytes()[:bytes] }

// memory implements buffer for element type T.
type memory[T allreduce.Element] struct {
	t       allreduce.Type
	x, kept []T
	from    func(float64) T
	to      func(T) float64
}

// numbers returns x as a buffer.
func numbers[T allreduce.Number](x allreduce.Vector) buffer {
	return &memory[T]{t: x.Type(), x: allreduce.Elements[T](x),
		from: func(x float64) T { return T(x) },
		to:   func(x T) float64 { return float64(x) }}
}

// halves is numbers for floats of 16 bits.
func halves[T interface {
	allreduce.Element
	Float32() float32
}](x allreduce.Vector, round func(float32) T) buffer {
	return &memory[T]{t: x.Type(), x: allreduce.Elements[T](x),
		from: func(x float64) T { return round(float32(x)) },
		to:   func(x T) float64 { return float64(x.Float32()) }}
}

func (m *memory[T]) vector(n int) allreduce.Vector { return allreduce.Of(m.x[:n]) }

func (m *memory[T]) fill(op allreduce.Op, rank, size, n int) {
	for i := range m.x[:n] {
		m.x[i] = m.from(operand(m.t, op, rank, size, i))
	}
}

func (m *memory[T]) draw(op allreduce.Op, rank, size, n int) {
	if integral(m.t) {
		m.fill(op, rank, size, n)
		return
	}
	r := rand.New(rand.NewPCG(uint64(rank), uint64(n)))
	for i := range m.x[:n] {
		m.x[i] = m.from(r.NormFloat64())
	}
}

func (m *memory[T]) differ(lo, hi int, most margin, element func(i int) (want, scale float64)) int {
	count := 0
	for i, got := range m.x[lo:hi] {
		want, scale := element(lo + i)
		if !(math.Abs(m.to(got)-want) <= most.share*scale+most.absolute) { // NaN is wrong
			count++
		}
	}
	return count
}

func (m *memory[T]) clear(n int)   { clear(m.x[:n]) }
func (m *memory[T]) keep(n int)    { m.kept = append(m.kept[:0], m.x[:n]...) }
func (m *memory[T]) restore(n int) { copy(m.x[:n], m.kept) }
