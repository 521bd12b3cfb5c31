package divide

import (
	"fmt"
	"math"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

// Some ops of Gorgonia v0.9.18 have a wrong result or gradient. A pass computes them with the ops of this file, unless package
// compiler has a fast version that is right anyway.

// correctedOp returns the op that takes the place of the node's own, or nil.
func (n *node) correctedOp() gorgonia.Op {
	switch {
	case n.rightDivisor != nil:
		return quotient{n.op, n}
	case n.gradientOfMax != nil:
		return maxGradient{n.op, n}
	case n.kind == "byIndicesOp" && n.number("axis") > 0:
		return selection{n.op, n.number("axis")}
	case n.kind == "byIndicesOpDiffOp" && n.number("axis") > 0 && n.isFloat():
		return selectionGradient{n.op, n}
	case n.kind == "ctcLossDiffOp":
		return ctcGradient{n.op, n}
	}
	return nil
}

// correctDivisors finds the divisions in the gradients of InverseSqrt and Log2. gorgonia.Grad has built them from ordinary nodes,
// but only they divide the gradient of the function's result by these expressions.
func (g *graph) correctDivisors() {
	for _, n := range g.nodes {
		if !n.isOperator(divideOperator) || n.source.Deriv() != nil {
			continue
		}

		// Gorgonia merges equal nodes. A divisor with a gradient is also part of the program's own formula.
		gradient, divisor := n.operands[0], n.operands[1]
		if divisor.source.Deriv() != nil {
			continue
		}

		for _, y := range gradient.source.DerivOf() {
			y := g.bySource[y]
			switch {
			case y == nil:
			case y.isFunction("invSqrt") && divisor.isTwiceTheCubeOf(y):
				y.isCorrected = true
				n.rightDivisor = func(d float64) float64 { return 4 / d } // 2/y³ for 2y³
			case y.isFunction("log2") && divisor.isOperator(divideOperator) && divisor.operands[0] == y.operands[0] && divisor.operands[1].isNumber(math.Ln2):
				y.isCorrected = true
				n.rightDivisor = func(d float64) float64 { return d * math.Ln2 * math.Ln2 } // x·ln 2 for x/ln 2
			}
		}
	}
}

func (n *node) isFunction(name string) bool { return n.kind == "elemUnaryOp" && n.op.String() == name }

func (n *node) isOperator(operator uint64) bool {
	return n.kind == "elemBinOp" && n.operator() == operator
}

func (n *node) isTwiceTheCubeOf(y *node) bool {
	return n.isOperator(timesOperator) && n.operands[0].isNumber(2) && n.operands[1].isFunction("cube") && n.operands[1].operands[0] == y
}

// isNumber reports whether the node is this constant, rounded to its type.
func (n *node) isNumber(x float64) bool {
	return n.kind == "constantScalar" && n.source.Value().Data() == scalarOf(n.dtype, x).Data()
}

// A quotient is a division with the rightDivisor of its node.
type quotient struct {
	gorgonia.Op
	node *node
}

func (op quotient) Do(in ...gorgonia.Value) (gorgonia.Value, error) {
	wrong := memoryOf(in[1])
	if wrong == nil {
		return nil, op.node.misfit(in[1])
	}

	memory := newMemory(len(wrong))
	copy(memory, wrong)
	divisors := op.node.floats(memory)
	for i, d := range divisors.F64 {
		divisors.F64[i] = op.node.rightDivisor(d)
	}
	for i, d := range divisors.F32 {
		divisors.F32[i] = float32(op.node.rightDivisor(float64(d)))
	}
	return op.Op.Do(in[0], valueOver(memory, op.node.dtype, in[1].Shape().Clone()))
}

// A selection is ByIndices on another axis than 0. Gorgonia's op is wrong for most shapes, unless the axis is the last one.
type selection struct {
	gorgonia.Op
	axis int
}

func (op selection) Do(in ...gorgonia.Value) (gorgonia.Value, error) {
	table := in[0]
	shape := table.Shape().Clone()
	shape[op.axis] = in[1].Size()
	result := newMemory(shape.TotalSize() * int(table.Dtype().Size()))

	err := eachSelected(table, in[1], op.axis, result, func(inTable, selected []byte) { copy(selected, inTable) })
	return tensorOver(result, table.Dtype(), shape), err
}

// selectionGradient is the gradient of a selection. Its operands are the table, the gradient of the result, and the indices.
type selectionGradient struct {
	gorgonia.Op
	node *node
}

func (op selectionGradient) Do(in ...gorgonia.Value) (gorgonia.Value, error) {
	n, shape := op.node, in[0].Shape().Clone()
	sums := tensorOver(newMemory(shape.TotalSize()*n.elementBytes()), n.dtype, shape)

	err := eachSelected(sums, in[2], n.number("axis"), memoryOf(in[1]), func(inTable, selected []byte) {
		sum, term := n.floats(inTable), n.floats(selected)
		for i, x := range term.F64 {
			sum.F64[i] += x
		}
		for i, x := range term.F32 {
			sum.F32[i] += x
		}
	})
	return sums, err
}

// eachSelected visits each run of elements that the indices select from a table, with its place in the result.
func eachSelected(table, indices gorgonia.Value, axis int, result []byte, visit func(inTable, selected []byte)) error {
	shape, memory := table.Shape(), memoryOf(table)
	chosen, areInts := indices.Data().([]int)
	if !areInts || memory == nil || len(result)*shape[axis] != len(memory)*len(chosen) {
		return fmt.Errorf("ByIndices cannot select from a %T of shape %v with indices of shape %v", table, shape, indices.Shape())
	}

	width := int(table.Dtype().Size())
	for _, length := range shape[axis+1:] {
		width *= length
	}

	for ; len(memory) > 0; memory = memory[shape[axis]*width:] {
		for _, i := range chosen {
			if i < 0 || i >= shape[axis] {
				return fmt.Errorf("ByIndices has the index %d for axis %d of the shape %v", i, axis, shape)
			}
			visit(memory[i*width:][:width], result[:width])
			result = result[width:]
		}
	}
	return nil
}

// ctcGradient is the gradient of CTCLoss. Gorgonia's op yields the gradient of the sum even with ReductionMean, and leaves
// -Inf in the frames after the end of an input.
type ctcGradient struct {
	gorgonia.Op
	node *node
}

func (op ctcGradient) Do(in ...gorgonia.Value) (gorgonia.Value, error) {
	v, err := op.Op.Do(in...)
	if err != nil {
		return nil, err
	}

	// The axes are the frame, the row and the label. A peer may have only some rows of the batch.
	n, memory := op.node, memoryOf(v)
	if memory == nil {
		return nil, n.misfit(v)
	}
	inputLengths, targetLengths := in[2].(*tensor.Dense).Ints(), in[3].(*tensor.Dense).Ints()
	isMean := gorgonia.Reduction(n.field("reduction").Uint()) == gorgonia.ReductionMean
	width := n.shape[2] * n.elementBytes()

	for frame := range n.shape[0] {
		for row := range v.Shape()[1] {
			switch labels := memory[:width]; {
			case frame >= inputLengths[row]:
				clear(labels)
			case isMean:
				multiply(n.floats(labels), 1/float64(n.shape[1]*max(targetLengths[row], 1)))
			}
			memory = memory[width:]
		}
	}
	return v, nil
}
