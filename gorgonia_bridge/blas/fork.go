package blas

import (
	"fmt"
	"slices"

	"gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/batchnorm"
)

// Batch norm needs all parts of a batch at each layer, but a machine computes one part at a time. A fork is a copy of a
// pass with tensors of its own, so that a peer with several parts can take them through the layers side by side.

// A forkable is what a machine with batch norm keeps of its tape.
type forkable struct {
	// program has the instructions that the points need, and the random ops, since each takes a seed.
	program []step
	// registers are the machine's own.
	registers []gorgonia.Value
}

// connectNorms lets the engine combine the sums of batch norm, if it can do that. It is called while the
// instructions still have their own ops, before flattenViews and join.
func (t *tape) connectNorms(registers []gorgonia.Value) {
	engine, combines := t.engine.(batchnorm.Engine)
	if !combines || !slices.ContainsFunc(t.program, func(in instruction) bool { return in.isNorm() }) {
		return
	}

	tape := &forkable{program: t.stepsForNorms(), registers: registers}
	points := 0
	for at, s := range tape.program {
		op, isFast := s.op.(*fastOp)
		if !isFast || !isNormOp(op.Op) {
			continue
		}

		op.point = batchnorm.Point{Node: int(s.node.ID()), Index: points, Rows: op.shape[0], Channels: op.shape[1], IsGradient: typeName(op.Op) != "BatchNormOp"}
		points++
		fork := func(seeds batchnorm.Seeds) batchnorm.Pass { return tape.fork(at, seeds) }
		op.combine = func(terms []float64) bool {
			engine.Combine(op.point, terms, fork)
			return true
		}
	}
}

func (in *instruction) isNorm() bool { return !in.removed && in.fast != nil && isNormOp(in.op) }

func isNormOp(op gorgonia.Op) bool {
	return typeName(op) == "BatchNormOp" || typeName(op) == "batchnormDiffOp"
}

// stepsForNorms returns the program of a forkable. It lacks the gradients of the weights.
func (t *tape) stepsForNorms() (steps []step) {
	wanted := map[int]bool{}
	for _, in := range slices.Backward(t.program) {
		if in.removed || in.node == nil {
			continue
		}

		if wanted[in.write] || in.isNorm() || (isRandomOp(in.op) && len(steps) > 0) {
			steps = append(steps, in.step())
			for _, r := range in.reads {
				wanted[r] = true
			}
		}
	}
	slices.Reverse(steps)
	return steps
}

// A fork implements batchnorm.Pass.
type fork struct {
	// rest begins with the point at which it stands.
	rest      []step
	registers []gorgonia.Value
	seeds     batchnorm.Seeds
	// err is that of copying a value.
	err error
}

// fork copies the pass in progress, which stands at a step. The program may overwrite the inputs and weights afterwards.
func (f *forkable) fork(at int, seeds batchnorm.Seeds) *fork {
	copied := &fork{registers: make([]gorgonia.Value, len(f.registers)), seeds: seeds}
	isKnown := make([]bool, len(f.registers))

	for _, s := range f.program[at:] {
		if s.op == nil {
			copied.take(s.write, s.node.Value())
		} else {
			copied.rest = append(copied.rest, s)
		}

		for _, r := range s.reads {
			if !isKnown[r] {
				copied.take(r, f.registers[r])
				isKnown[r] = true
			}
		}
		isKnown[s.write] = true
	}
	return copied
}

func (f *fork) take(register int, v gorgonia.Value) {
	clone, err := gorgonia.CloneValue(Flattened(v))
	if err != nil {
		f.err = fmt.Errorf("copy a %T: %w", v, err)
	}
	f.registers[register] = clone
}

// Continue implements batchnorm.Pass. A point runs twice: first for its own terms, and then with those of the whole batch.
func (f *fork) Continue(whole []float64) (next batchnorm.Point, own []float64, err error) {
	combine := func(terms []float64) bool {
		if whole == nil {
			own = terms
			return false
		}
		copy(terms, whole)
		whole = nil
		return true
	}

	for ; len(f.rest) > 0 && f.err == nil; f.rest = f.rest[1:] {
		s := f.rest[0]
		f.err = f.run(s, combine)
		if own != nil {
			return s.op.(*fastOp).point, own, f.err
		}
	}
	return next, nil, f.err
}

func (f *fork) run(s step, combine func([]float64) bool) error {
	op := s.op
	if theirs, isFast := op.(*fastOp); isFast {
		op = &fastOp{
			Op: theirs.Op, compute: theirs.compute, shape: theirs.shape, dtype: theirs.dtype, node: theirs.node,
			over: theirs.over, partition: theirs.partition,
			nextSeed: f.seeds, combine: combine, isOfFork: true, reuse: new(reuseCheck),
		}
	}

	operands := make([]gorgonia.Value, len(s.reads))
	for i, r := range s.reads {
		operands[i] = f.registers[r]
	}
	result, err := op.Do(operands...)
	if err != nil {
		return fmt.Errorf("node %v: %w", s.node.Name(), err)
	}
	f.registers[s.write] = Flattened(result)
	return nil
}
