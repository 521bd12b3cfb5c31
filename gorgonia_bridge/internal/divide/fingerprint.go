package divide

import (
	"encoding/binary"
	"math"
	"reflect"

	"github.com/zeebo/xxh3"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/engine"
)

// changingParts has what a program can change in a graph besides the variables and the bounds of slices.
type changingParts struct {
	// modes are the flags of dropout and batch norm for training.
	modes []reflect.Value
	// constants can be filled in place.
	constants []constantHash
	room      []byte
}

// A constantHash is computed again only if a sample of the constant has changed. A constant may be a whole data set.
type constantHash struct {
	node         *node
	sample, hash uint64
}

const (
	samplePieces = 64
	pieceBytes   = 64
)

func (c *changingParts) add(n *node) {
	switch n.kind {
	case "dropoutOp":
		c.modes = append(c.modes, n.field("isTraining"))
	case "BatchNormOp":
		c.modes = append(c.modes, n.field("training"))
	case "constantScalar", "constantTensor":
		c.constants = append(c.constants, constantHash{node: n})
	}
}

func (g *graph) fingerprint() uint64 {
	c := &g.changing
	b := appendBool(binary.LittleEndian.AppendUint64(c.room[:0], g.structure), g.inspector != nil)
	for _, n := range g.slices {
		lo, hi, step, _ := n.bounds()
		b = appendInts(b, lo, hi, step)
	}
	for _, mode := range c.modes {
		b = appendBool(b, mode.Bool())
	}
	for i := range c.constants {
		b = binary.LittleEndian.AppendUint64(b, c.constants[i].current())
	}

	c.room = b
	return xxh3.Hash(b)
}

func (c *constantHash) current() uint64 {
	elements := c.node.elementsOf(engine.Flattened(c.node.source.Value()))
	if len(elements) <= samplePieces*pieceBytes {
		return xxh3.Hash(elements)
	}

	sample := uint64(1)
	for i := range samplePieces {
		sample = xxh3.HashSeed(elements[len(elements)/samplePieces*i:][:pieceBytes], sample)
	}
	if sample != c.sample {
		c.sample, c.hash = sample, xxh3.Hash(elements)
	}
	return c.hash
}

// hashStructure does not use Gorgonia's hashes. Those lack some options of ops, and have addresses in them.
func (g *graph) hashStructure() uint64 {
	var b []byte
	for _, n := range g.nodes {
		b = append(b, n.kind...)
		b = appendInts(b, int(n.stream), int(n.dtype.Kind()), len(n.targets), len(n.gradientOf), len(n.shape), len(n.operands))
		b = appendInts(b, n.shape...)
		for _, operand := range n.operands {
			b = appendInts(b, operand.index)
		}
		for _, variable := range n.gradientOf {
			b = appendInts(b, variable.index)
		}

		// The fields of the program's own op may be its state.
		if !n.isOfProgram() && !n.isGiven() {
			b = appendOptions(b, n.fields())
		}
		if n.kind == "elemUnaryOp" {
			b = append(b, n.op.String()...)
		}
	}
	return xxh3.Hash(b)
}

// appendOptions appends the numbers and the strings in the fields of an op. It follows no pointer, and skips the modes.
func appendOptions(b []byte, v reflect.Value) []byte {
	switch {
	case v.CanInt():
		return appendInts(b, int(v.Int()))
	case v.CanUint():
		return appendInts(b, int(v.Uint()))
	case v.CanFloat():
		return binary.LittleEndian.AppendUint64(b, math.Float64bits(v.Float()))
	}

	switch v.Kind() {
	case reflect.Bool:
		return appendBool(b, v.Bool())
	case reflect.String:
		return append(b, v.String()...)
	case reflect.Interface:
		return appendOptions(b, v.Elem())
	case reflect.Slice, reflect.Array:
		for i := range v.Len() {
			b = appendOptions(b, v.Index(i))
		}
	case reflect.Struct:
		for i := range v.NumField() {
			if name := v.Type().Field(i).Name; name != "isTraining" && name != "training" && name != "Slice" {
				b = appendOptions(b, v.Field(i))
			}
		}
	}
	return b
}

func appendInts(b []byte, numbers ...int) []byte {
	for _, x := range numbers {
		b = binary.AppendVarint(b, int64(x))
	}
	return b
}

func appendBool(b []byte, x bool) []byte {
	if x {
		return append(b, 1)
	}
	return append(b, 0)
}
