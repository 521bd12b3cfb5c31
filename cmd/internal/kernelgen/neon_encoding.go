package main

import (
	"regexp"
	"strconv"
	"strings"
)

// Go's assembler lacks most vector instructions for floats. This file turns them into machine code.

// opcodes has these instructions by their name, and then by the arrangement of their result. All their registers are 0.
// The encodings are those of the Arm Architecture Reference Manual for A-profile, chapter C7.
var opcodes = map[string]map[string]uint32{
	"VFADD":   {"S4": 0x4e20d400, "D2": 0x4e60d400},
	"VFSUB":   {"S4": 0x4ea0d400, "D2": 0x4ee0d400},
	"VFMUL":   {"S4": 0x6e20dc00, "D2": 0x6e60dc00},
	"VFDIV":   {"S4": 0x6e20fc00, "D2": 0x6e60fc00},
	"VFMIN":   {"S4": 0x4ea0f400, "D2": 0x4ee0f400},
	"VFMAX":   {"S4": 0x4e20f400, "D2": 0x4e60f400},
	"VFSQRT":  {"S4": 0x6ea1f800, "D2": 0x6ee1f800},
	"VFRINTN": {"S4": 0x4e218800, "D2": 0x4e618800}, // round to the nearest whole number
	"VFADDP":  {"S4": 0x6e20d400, "D2": 0x6e60d400}, // add neighbouring lanes

	// Multiply a vector by the first lane of another one, and add.
	"VFMLA[0]": {"S4": 0x4f801000, "D2": 0x4fc01000},

	"VFCMEQ": {"S4": 0x4e20e400, "D2": 0x4e60e400},
	"VFCMGE": {"S4": 0x6e20e400, "D2": 0x6e60e400},
	"VFCMGT": {"S4": 0x6ea0e400, "D2": 0x6ee0e400},
	"VCMHI":  {"D2": 0x6ee03400},  // greater, for unsigned integers
	"VUMAXP": {"S4": 0x6ea0a400},  // the maxima of neighbouring lanes, for unsigned integers
	"VBIC":   {"B16": 0x4e601c00}, // and not

	// Conversions to a wider (L) or narrower (N) type. The forms with a 2 read or write the upper half of a register.
	"VFCVTL":  {"S4": 0x0e217800, "D2": 0x0e617800},
	"VFCVTL2": {"S4": 0x4e217800, "D2": 0x4e617800},
	"VFCVTN":  {"H4": 0x0e216800},
	"VFCVTN2": {"H8": 0x4e216800},
	"VSXTL":   {"H8": 0x0f08a400, "S4": 0x0f10a400}, // of signed integers
	"VSXTL2":  {"H8": 0x4f08a400, "S4": 0x4f10a400},
	"VSCVTF":  {"S4": 0x4e21d800}, // from signed integers to floats
}

var vectorOperand = regexp.MustCompile(`V(\d+)\.(\w+)`)

// encode returns the machine code of an instruction that is in opcodes. It leaves all others to the assembler.
func encode(instruction string) (word uint32, ok bool) {
	name, operands, _ := strings.Cut(instruction, " ")
	if strings.Contains(operands, "[0]") {
		name += "[0]"
	}
	if opcodes[name] == nil {
		return 0, false
	}

	vectors := vectorOperand.FindAllStringSubmatch(operands, -1)
	last := len(vectors) - 1
	word, ok = opcodes[name][vectors[last][2]]
	if !ok {
		panic("no encoding for " + instruction)
	}

	// From the result backwards, the numbers of the registers begin at these bits.
	for i, bit := range []int{0, 5, 16}[:len(vectors)] {
		number, err := strconv.ParseUint(vectors[last-i][1], 10, 5)
		if err != nil {
			panic("no such register: " + instruction)
		}
		word |= uint32(number) << bit
	}
	return word, true
}
