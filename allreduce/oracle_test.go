package allreduce_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/ring"
)

// reduced returns what an all-reduce must make of the vectors of all ranks,
// bit for bit: chunk c is combined in the order c+1, c+2, …, c.
func reduced[T allreduce.Element](x [][]T, op allreduce.Op) []T {
	out := make([]T, 0, len(x[0]))
	for c := range x {
		lo, hi := ring.Chunk(len(x[0]), len(x), c)
		out = append(out, chain(x, op, c, lo, hi)...)
	}
	return out
}

// chain returns the result for elements lo to hi when the given rank is the last to be added.
func chain[T allreduce.Element](x [][]T, op allreduce.Op, rank, lo, hi int) []T {
	n := len(x)
	_, half := any(x).([][]allreduce.F16)
	at := func(k int) []T {
		v := x[(rank+k)%n][lo:hi]
		if half && op == allreduce.Mean {
			v = slices.Clone(v)
			divide(v, n) // before it can overflow
		}
		return v
	}
	acc := slices.Clone(at(1))
	for k := 2; k <= n; k++ {
		combine(op, acc, at(k))
	}
	if op == allreduce.Mean && !half {
		divide(acc, n)
	}
	return acc
}

// combine replaces each element of acc by its combination with that of x.
func combine(op allreduce.Op, acc, x any) {
	switch acc := acc.(type) {
	case []float32:
		arithmetic(op, acc, x.([]float32))
	case []float64:
		arithmetic(op, acc, x.([]float64))
	case []int32:
		integer(op, acc, x.([]int32))
	case []int64:
		integer(op, acc, x.([]int64))
	case []int16:
		integer(op, acc, x.([]int16))
	case []int8:
		integer(op, acc, x.([]int8))
	case []uint8:
		integer(op, acc, x.([]uint8))
	case []uint16:
		integer(op, acc, x.([]uint16))
	case []uint32:
		integer(op, acc, x.([]uint32))
	case []uint64:
		integer(op, acc, x.([]uint64))
	case []allreduce.F16:
		inFloat32(acc, allreduce.NewF16, func(f []float32) { arithmetic(op, f, widened(x.([]allreduce.F16))) })
	case []allreduce.BF16:
		inFloat32(acc, allreduce.NewBF16, func(f []float32) { arithmetic(op, f, widened(x.([]allreduce.BF16))) })
	}
}

type narrow interface{ Float32() float32 }

func widened[T narrow](x []T) []float32 {
	f := make([]float32, len(x))
	for i, v := range x {
		f[i] = v.Float32()
	}
	return f
}

// inFloat32 lets change work on the elements of x as float32, and rounds them again.
func inFloat32[T narrow](x []T, round func(float32) T, change func([]float32)) {
	f := widened(x)
	change(f)
	for i, v := range f {
		x[i] = round(v)
	}
}

func integer[T int8 | uint8 | int16 | int32 | int64 | uint16 | uint32 | uint64](op allreduce.Op, acc, x []T) {
	switch op {
	case allreduce.And:
		for i := range acc {
			acc[i] &= x[i]
		}
	case allreduce.Or:
		for i := range acc {
			acc[i] |= x[i]
		}
	default:
		arithmetic(op, acc, x)
	}
}

func arithmetic[T allreduce.Number](op allreduce.Op, acc, x []T) {
	for i, a := range acc {
		switch op {
		case allreduce.Sum, allreduce.Mean:
			acc[i] = a + x[i]
		case allreduce.Min:
			acc[i] = min(a, x[i])
		case allreduce.Max:
			acc[i] = max(a, x[i])
		case allreduce.Product:
			acc[i] = a * x[i]
		default:
			panic(fmt.Sprint("no oracle for ", op))
		}
	}
}

// divide makes means of the sums of n peers.
func divide(x any, n int) {
	switch x := x.(type) {
	case []float32:
		multiply(x, 1/float32(n))
	case []float64:
		multiply(x, 1/float64(n))
	case []int32:
		truncate(x, n)
	case []int64:
		truncate(x, n)
	case []int16:
		truncate(x, n)
	case []int8:
		truncate(x, n)
	case []uint8:
		truncate(x, n)
	case []uint16:
		truncate(x, n)
	case []uint32:
		truncate(x, n)
	case []uint64:
		truncate(x, n)
	case []allreduce.F16:
		inFloat32(x, allreduce.NewF16, func(f []float32) { divide(f, n) })
	case []allreduce.BF16:
		inFloat32(x, allreduce.NewBF16, func(f []float32) { divide(f, n) })
	}
}

func multiply[T float32 | float64](x []T, by T) {
	for i := range x {
		x[i] *= by
	}
}

// truncate divides integers. No ring of these tests has more peers than an int8 counts.
func truncate[T allreduce.Number](x []T, n int) {
	for i := range x {
		x[i] /= T(n)
	}
}

// tableLen is prime, so that an element that is off by chunks or frames does not meet its equal.
const tableLen = 131101

// randomVectors returns a function that makes vectors of what draw returns. They are copied from
// a table that is drawn once, from a random place on: drawing takes longer than reducing.
func randomVectors[T any](draw func(*rand.Rand) T) func(r *rand.Rand, length int) []T {
	table := sync.OnceValue(func() []T {
		r, all := rand.New(rand.NewPCG(1, 1)), make([]T, tableLen)
		for i := range all {
			all[i] = draw(r)
		}
		return all
	})
	return func(r *rand.Rand, length int) []T {
		x := make([]T, length)
		for at := copy(x, table()[r.IntN(tableLen):]); at < length; {
			at += copy(x[at:], table())
		}
		return x
	}
}

// A job is one collective on all ranks, of any type of elements.
type job struct {
	name    string
	vectors []allreduce.Vector // by rank
	want    allreduce.Vector
	op      allreduce.Op
}

var ops = []allreduce.Op{allreduce.Sum, allreduce.Mean, allreduce.Min, allreduce.Max, allreduce.Product}

// jobs has one maker for each type of elements.
var jobs = []func(r *rand.Rand, op allreduce.Op, n, length int) job{
	newJob(func(r *rand.Rand) float32 { return float32(r.NormFloat64()) }),
	newJob(func(r *rand.Rand) float64 { return r.NormFloat64() }),
	newJob(func(r *rand.Rand) int32 { return int32(r.Uint32()) }),
	newJob(func(r *rand.Rand) int64 { return int64(r.Uint64()) }),
	newJob(func(r *rand.Rand) int16 { return int16(r.Uint32()) }),
	newJob(func(r *rand.Rand) int8 { return int8(r.Uint32()) }),
	newJob(func(r *rand.Rand) uint8 { return uint8(r.Uint32()) }),
	newJob(func(r *rand.Rand) uint16 { return uint16(r.Uint32()) }),
	newJob(func(r *rand.Rand) uint32 { return r.Uint32() }),
	newJob(func(r *rand.Rand) uint64 { return r.Uint64() }),
	newJob(func(r *rand.Rand) allreduce.F16 { return allreduce.NewF16(float32(r.NormFloat64())) }),
	newJob(func(r *rand.Rand) allreduce.BF16 { return allreduce.NewBF16(float32(r.NormFloat64())) }),
}

func newJob[T allreduce.Element](draw func(*rand.Rand) T) func(r *rand.Rand, op allreduce.Op, n, length int) job {
	vector := randomVectors(draw)
	return func(r *rand.Rand, op allreduce.Op, n, length int) job {
		x := make([][]T, n)
		j := job{op: op}
		for rank := range x {
			x[rank] = vector(r, length)
			j.vectors = append(j.vectors, allreduce.Of(x[rank]))
		}
		j.want = allreduce.Of(reduced(x, op))
		j.name = fmt.Sprintf("%v of %d %v over %d", op, length, j.want.Type(), n)
		return j
	}
}

// integral reports whether bit operations suit the job's elements.
func integral(t allreduce.Type) bool {
	switch t {
	case allreduce.Float32, allreduce.Float64, allreduce.Float16, allreduce.BFloat16:
		return false
	}
	return true
}

// check reports the first difference from what is wanted.
func (j job) check(rank int) error {
	if string(j.vectors[rank].Bytes()) == string(j.want.Bytes()) {
		return nil
	}
	size := j.want.Type().Size()
	for i := 0; i < len(j.want.Bytes()); i += size {
		got, want := j.vectors[rank].Bytes()[i:i+size], j.want.Bytes()[i:i+size]
		if string(got) != string(want) {
			return fmt.Errorf("rank %d, %s: element %d has the bytes %x, want %x", rank, j.name, i/size, got, want)
		}
	}
	panic("unreachable")
}
