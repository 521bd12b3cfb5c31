package main

import (
	"fmt"
	"math"
)

// A precision describes an element type.
type precision struct {
	size     int    // in bytes
	letter   string // stands for the type in the names of instructions
	fraction int    // the bits below the exponent
	bias     int    // of the exponent
}

var (
	single = precision{size: 4, letter: "S", fraction: 23, bias: 127}
	double = precision{size: 8, letter: "D", fraction: 52, bias: 1023}
)

func (p precision) goName(loop string) string { return fmt.Sprint(loop, "F", 8*p.size) }
func (p precision) goType() string            { return fmt.Sprint("float", 8*p.size) }

// sizeShift returns the shift that converts a number of elements to bytes.
func (p precision) sizeShift() int { return int(p.pick(2, 3)) }

func (p precision) signBit() uint64 { return 1 << (8*p.size - 1) }

// pick returns the number that applies to this precision.
func (p precision) pick(forSingle, forDouble float64) float64 {
	if p == single {
		return forSingle
	}
	return forDouble
}

func (p precision) bitsOf(x float64) uint64 {
	if p == single {
		return uint64(math.Float32bits(float32(x)))
	}
	return math.Float64bits(x)
}
