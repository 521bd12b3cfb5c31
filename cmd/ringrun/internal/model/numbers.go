package model

import (
	"encoding/binary"
	"fmt"
	"io"
	"math"
	"slices"

	"github.com/ringrun/ringrun/elastic/safetensors"
	"github.com/ringrun/ringrun/elastic/safetensors/weights"
)

// The reading of tensors: reader streams the elements of any known type in chunks, for ranges and comparisons.

// A number is exactly the sum of its fields. Only integers beyond 2^53 have a rest.
type number struct{ nearest, rest float64 }

// integer returns the number that an int64 or uint64 is.
func integer[T int64 | uint64](n T) number {
	// Without its lowest 11 bits, n fits the 53 bits of a float64.
	high, low := float64(n&^0x7ff), float64(n&0x7ff)
	nearest := high + low
	return number{nearest, (high - nearest) + low}
}

// identical is like ==, but it tells -0 from 0, and finds a NaN identical to one with the same bits.
func (x number) identical(y number) bool {
	return math.Float64bits(x.nearest) == math.Float64bits(y.nearest) && x.rest == y.rest
}

func (x number) distance(y number) float64 {
	return math.Abs((x.nearest - y.nearest) + (x.rest - y.rest))
}

func (x number) finite() bool { return !math.IsInf(x.nearest, 0) && !math.IsNaN(x.nearest) }

// A Range has the least and the greatest finite element of a tensor.
type Range struct {
	Least    float64 `json:"least"`
	Greatest float64 `json:"greatest"`
	Broken   int     `json:"not_finite,omitempty"` // elements that are infinite or NaN
}

// rangeOf returns the range of a tensor; nil if it is empty or of an unknown type.
func rangeOf(f *safetensors.File, w weights.Weight) (*Range, error) {
	read, err := reader(f, w)
	if read == nil || err != nil || w.Len() == 0 {
		return nil, err
	}
	r := &Range{Least: math.Inf(1), Greatest: math.Inf(-1)}
	err = inChunks(w.Len(), func(n int) error {
		x, err := read(n)
		for _, v := range x {
			if !v.finite() {
				r.Broken++
				continue
			}
			r.Least, r.Greatest = min(r.Least, v.nearest), max(r.Greatest, v.nearest)
		}
		return err
	})
	if r.Broken == w.Len() {
		r.Least, r.Greatest = 0, 0
	}
	return r, err
}

// inChunks calls do with chunk sizes that add up to n.
func inChunks(n int, do func(n int) error) error {
	const most = 64 << 10
	for ; n > 0; n -= min(n, most) {
		if err := do(min(n, most)); err != nil {
			return err
		}
	}
	return nil
}

// A kind has the size and the decoder of an element type that package weights does not read.
type kind struct {
	bytes int
	value func(b []byte) number
}

var kinds = map[safetensors.Type]kind{
	safetensors.I64:  {8, func(b []byte) number { return integer(int64(binary.LittleEndian.Uint64(b))) }},
	safetensors.I32:  {4, func(b []byte) number { return number{nearest: float64(int32(binary.LittleEndian.Uint32(b)))} }},
	safetensors.I16:  {2, func(b []byte) number { return number{nearest: float64(int16(binary.LittleEndian.Uint16(b)))} }},
	safetensors.I8:   {1, func(b []byte) number { return number{nearest: float64(int8(b[0]))} }},
	safetensors.U64:  {8, func(b []byte) number { return integer(binary.LittleEndian.Uint64(b)) }},
	safetensors.U32:  {4, func(b []byte) number { return number{nearest: float64(binary.LittleEndian.Uint32(b))} }},
	safetensors.U16:  {2, func(b []byte) number { return number{nearest: float64(binary.LittleEndian.Uint16(b))} }},
	safetensors.U8:   {1, func(b []byte) number { return number{nearest: float64(b[0])} }},
	safetensors.Bool: {1, func(b []byte) number { return number{nearest: float64(b[0])} }},
	"F8_E4M3":        {1, func(b []byte) number { return number{nearest: float8(b[0], 3)} }},
	"F8_E5M2":        {1, func(b []byte) number { return number{nearest: float8(b[0], 2)} }},
}

// float8 decodes an 8-bit float with 3 (E4M3) or 2 (E5M2) mantissa bits. E4M3 has no infinities, and only one NaN.
func float8(b byte, mantissa int) float64 {
	exponent, fraction := int(b&0x7f)>>mantissa, int(b)&(1<<mantissa-1)
	least := 2 - 1<<(6-mantissa) - mantissa // the exponent of the smallest subnormal
	x := math.Ldexp(float64(fraction), least)
	switch {
	case b&0x7f == 0x7f || mantissa == 2 && b&0x7f > 0x7c:
		return math.NaN()
	case mantissa == 2 && b&0x7f == 0x7c:
		x = math.Inf(1)
	case exponent > 0:
		x = math.Ldexp(float64(fraction+1<<mantissa), least+exponent-1)
	}
	if b > 0x7f {
		return -x
	}
	return x
}

// reader returns a function that reads the next n elements of a tensor into a buffer that it reuses; nil
// if the type is unknown here.
func reader(f *safetensors.File, w weights.Weight) (func(n int) ([]number, error), error) {
	var x []number
	if isWeight(w) {
		read, err := weights.Elements(f, w.Name)
		var floats []float64
		return func(n int) ([]number, error) {
			floats = slices.Grow(floats[:0], n)[:n]
			if err := read(floats); err != nil {
				return nil, err
			}
			x = x[:0]
			for _, v := range floats {
				x = append(x, number{nearest: v})
			}
			return x, nil
		}, err
	}

	k, known := kinds[w.Type]
	if !known {
		return nil, nil
	}
	r, err := f.Reader(w.Name)
	var b []byte
	return func(n int) ([]number, error) {
		b = slices.Grow(b[:0], n*k.bytes)[:n*k.bytes]
		if _, err := io.ReadFull(r, b); err != nil {
			return nil, fmt.Errorf("%s: %w", f.Name(), err)
		}
		x = x[:0]
		for at := 0; at < len(b); at += k.bytes {
			x = append(x, k.value(b[at:]))
		}
		return x, nil
	}, err
}
