package secure

import (
	"math"
	"math/bits"

	"github.com/ringrun/ringrun/allreduce"
)

// Floats are summed as integers of the same width, at a scale at which the sum cannot overflow. That scale follows from
// the largest exponent of any peer. The peers find it with a masked sum of ladders, which have a word for each range of
// exponents. A peer sets the words up to its own range to random values, and leaves the others zero:
//
//	a     r r r r 0 0 0
//	b     r r 0 0 0 0 0
//	sum   r r r r 0 0 0
//
// So the sum shows the largest range, but not who has it, nor any other. One more word marks an infinity or a NaN.

// A format describes a type of floats.
type format struct {
	width, fraction int // in bits
	perRung         int // the exponents that share a word of the ladder
}

var formats = map[allreduce.Type]format{
	allreduce.Float32: {width: 32, fraction: 23, perRung: 1},
	allreduce.Float64: {width: 64, fraction: 52, perRung: 8},
}

// exponents returns the number of biased exponents. The last is that of infinities and NaNs.
func (f format) exponents() int { return 1 << (f.width - 1 - f.fraction) }

func (f format) rungs() int { return f.exponents() / f.perRung }

// A scale turns floats into integers.
type scale struct {
	factor float64 // a power of two
	width  int     // the bits of a word that count
}

// scale returns the scale for so many peers, if the sum of their ladders is this.
func (f format) scale(ladder []uint64, peers int) scale {
	width := f.width
	if width == 32 && peers <= mostNarrowPeers {
		width = narrowBits
	}

	height := len(ladder)
	for height > 1 && ladder[height-1] == 0 {
		height--
	}

	bias := f.exponents()/2 - 1
	bound := height*f.perRung - bias // all magnitudes are below 2 to this power
	return scale{math.Ldexp(1, min(width-1-bits.Len(uint(peers))-bound, 1022)), width}
}

// asWords returns the memory of a vector as unsigned integers of the same width.
func asWords(x allreduce.Vector) allreduce.Vector {
	if x.Type().Size() == 4 {
		return allreduce.Over(x.Bytes(), allreduce.Uint32)
	}
	return allreduce.Over(x.Bytes(), allreduce.Uint64)
}

// measure returns the largest biased exponent among the finite elements of x. It zeroes the others, and returns their
// places.
func measure(x allreduce.Vector) (exponent int, notFinite []int) {
	if x.Type() == allreduce.Float32 {
		return measureBits(allreduce.Elements[uint32](asWords(x)), formats[x.Type()])
	}
	return measureBits(allreduce.Elements[uint64](asWords(x)), formats[x.Type()])
}

func measureBits[W uint32 | uint64](words []W, f format) (exponent int, notFinite []int) {
	infinity := W(f.exponents()-1) << f.fraction

	var largest W
	for i, w := range words {
		switch w &= infinity; {
		case w <= largest:
		case w == infinity:
			words[i] = 0
			notFinite = append(notFinite, i)
		default:
			largest = w
		}
	}
	return int(largest >> f.fraction), notFinite
}

// toIntegers multiplies floats by a factor and rounds them, in their own memory. It leaves integers as they are.
func toIntegers(x allreduce.Vector, factor float64) {
	switch x.Type() {
	case allreduce.Float32:
		const shift = 3 << 51 // the low bits of a float64 near this are its value, rounded to an integer
		words := allreduce.Elements[uint32](asWords(x))
		for i, w := range words {
			words[i] = uint32(math.Float64bits(float64(math.Float32frombits(w))*factor + shift))
		}
	case allreduce.Float64:
		words := allreduce.Elements[uint64](asWords(x))
		for i, w := range words {
			words[i] = uint64(int64(math.RoundToEven(math.Float64frombits(w) * factor)))
		}
	}
}

// toFloats is the reverse of toIntegers.
func toFloats(x allreduce.Vector, s scale) {
	unit := 1 / s.factor
	switch x.Type() {
	case allreduce.Float32:
		unused := uint(32 - s.width)
		words := allreduce.Elements[uint32](asWords(x))
		for i, w := range words {
			words[i] = math.Float32bits(float32(float64(int32(w<<unused)>>unused) * unit))
		}
	case allreduce.Float64:
		words := allreduce.Elements[uint64](asWords(x))
		for i, w := range words {
			words[i] = math.Float64bits(float64(int64(w)) * unit)
		}
	}
}

// setNaN makes the elements of x NaN whose marks are not zero.
func setNaN(x allreduce.Vector, marks []uint64) {
	for i, mark := range marks {
		if mark != 0 {
			setFloat(x, i, math.NaN())
		}
	}
}

func floatAt(x allreduce.Vector, i int) float64 {
	if x.Type() == allreduce.Float32 {
		return float64(allreduce.Elements[float32](x)[i])
	}
	return allreduce.Elements[float64](x)[i]
}

func setFloat(x allreduce.Vector, i int, value float64) {
	if x.Type() == allreduce.Float32 {
		allreduce.Elements[float32](x)[i] = float32(value)
	} else {
		allreduce.Elements[float64](x)[i] = value
	}
}
