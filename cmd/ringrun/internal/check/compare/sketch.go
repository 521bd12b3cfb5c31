package compare

import (
	"encoding/binary"
	"math"
	"math/rand/v2"
	"slices"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic/safetensors"
	"github.com/zeebo/xxh3"
)

// A sketch is a count sketch of a tensor (Charikar, Chen and Farach-Colton, 2002): each element is added, with a random
// sign, to one of a few sums. That is linear, so the difference of two sketches is the sketch of the difference. Its length
// estimates the Euclidean distance with a standard deviation of about 12 %, and is exact for up to sketchSums elements.
type sketch []float64

const sketchSums = 32

func (s sketch) length() float64 {
	total := 0.0
	for _, x := range s {
		total = math.Hypot(total, x)
	}
	return total
}

// minus returns the difference of two sketches. An empty one stands for zeros.
func (s sketch) minus(other sketch) sketch {
	difference := make(sketch, max(len(s), len(other)))
	copy(difference, s)
	for i, x := range other {
		difference[i] -= x
	}
	return difference
}

// A decoder reads one little-endian element.
type decoder struct {
	size   int
	decode func([]byte) float64
}

var little = binary.LittleEndian

var decoders = map[safetensors.Type]decoder{
	"F64":  {8, func(b []byte) float64 { return math.Float64frombits(little.Uint64(b)) }},
	"F32":  {4, func(b []byte) float64 { return float64(math.Float32frombits(little.Uint32(b))) }},
	"F16":  {2, func(b []byte) float64 { return float64(allreduce.F16(little.Uint16(b)).Float32()) }},
	"BF16": {2, func(b []byte) float64 { return float64(allreduce.BF16(little.Uint16(b)).Float32()) }},
	"I64":  {8, func(b []byte) float64 { return float64(int64(little.Uint64(b))) }},
	"I32":  {4, func(b []byte) float64 { return float64(int32(little.Uint32(b))) }},
	"I8":   {1, func(b []byte) float64 { return float64(int8(b[0])) }},
	"U8":   {1, func(b []byte) float64 { return float64(b[0]) }},
	"BOOL": {1, func(b []byte) float64 { return float64(b[0]) }},
}

// The elements of a large tensor go to the sums in runs, which is several times as fast as one by one.
const (
	largeTensor = 1 << 12
	runLength   = 32
)

// A sketcher is an io.Writer for the elements of one tensor. Without a decoder it only hashes them.
type sketcher struct {
	decoder
	isFloat32 bool
	runBytes  int

	random rand.PCG
	sums   [sketchSums]float64
	runs   int
	hash   *xxh3.Hasher // nil until it is needed
	// pending is the start of the next run.
	pending []byte
}

func newSketcher(t safetensors.Tensor, isOpaque bool) *sketcher {
	if isOpaque {
		return new(sketcher)
	}

	s := &sketcher{decoder: decoders[t.Type], isFloat32: t.Type == safetensors.F32}
	s.runBytes = s.size
	if t.Len() >= largeTensor {
		s.runBytes *= runLength
	}
	return s
}

func (s *sketcher) Write(b []byte) (int, error) {
	written := len(b)
	if s.decode == nil {
		s.addToHash(b)
		return written, nil
	}

	for len(b) > 0 {
		taken := min(len(b), s.runBytes-len(s.pending))
		if taken == s.runBytes {
			s.addRun(b[:taken])
		} else {
			s.pending = append(s.pending, b[:taken]...)
		}
		b = b[taken:]

		if len(s.pending) == s.runBytes {
			s.addRun(s.pending)
			s.pending = s.pending[:0]
		}
	}
	return written, nil
}

// addRun adds some elements to one sum. The first runs each have their own, and the others a random one.
func (s *sketcher) addRun(elements []byte) {
	signs := s.random.Uint64()
	place := uint64(s.runs)
	if s.runs >= sketchSums {
		place = (signs >> runLength) % sketchSums
	}
	s.runs++

	if s.isFloat32 && len(elements) == 4*runLength {
		if sum := signedSum((*[4 * runLength]byte)(elements), signs); isFinite(sum) {
			s.sums[place] += sum
			return
		}
	}

	for at := 0; at < len(elements); at += s.size {
		if x := s.decode(elements[at:]); isFinite(x) {
			s.sums[place] += x * signsOf[signs&1][0]
		} else {
			s.addToHash(little.AppendUint64(nil, uint64(s.runs*s.runBytes+at)))
		}
		signs >>= 1
	}
}

// signsOf has -1 for each set bit of its index, and 1 for the others.
var signsOf = func() (all [16][4]float64) {
	for bits := range all {
		for i := range all[bits] {
			all[bits][i] = float64(1 - 2*(bits>>i&1))
		}
	}
	return all
}()

// signedSum adds up a run of float32, in four independent sums.
func signedSum(run *[4 * runLength]byte, signs uint64) float64 {
	var a, b, c, d float64
	for at := 0; at <= len(run)-16; at += 16 {
		four := (*[16]byte)(run[at:])
		sign := &signsOf[signs&15]
		signs >>= 4

		a += sign[0] * float64(math.Float32frombits(little.Uint32(four[0:])))
		b += sign[1] * float64(math.Float32frombits(little.Uint32(four[4:])))
		c += sign[2] * float64(math.Float32frombits(little.Uint32(four[8:])))
		d += sign[3] * float64(math.Float32frombits(little.Uint32(four[12:])))
	}
	return (a + b) + (c + d)
}

func isFinite(x float64) bool { return math.Abs(x) <= math.MaxFloat64 }

func (s *sketcher) addToHash(b []byte) {
	if s.hash == nil {
		s.hash = xxh3.New()
	}
	_, _ = s.hash.Write(b) // it never fails
}

func (s *sketcher) finish() (_ sketch, hash uint64) {
	if len(s.pending) > 0 {
		s.addRun(s.pending)
	}
	if s.hash != nil {
		hash = s.hash.Sum64()
	}
	return slices.Clone(s.sums[:min(s.runs, sketchSums)]), hash
}
