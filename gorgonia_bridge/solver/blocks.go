package solver

import (
	"math"
	"math/bits"

	"gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/array"
)

// Blocks is for package gorgonia_bridge: it is an optimizer step that the peers of a host divide among
// themselves. The result is bit-identical to the result of Step, however the work is divided.
type Blocks struct {
	work      []item        // with the means as gradients
	gradients []array.Array // that End zeroes
	part      item

	signature uint64
	update    func(it *item, lo, hi int)
	count     func()
}

// Elementwise is for package gorgonia_bridge: it reports whether s is a result of [StepperOf] that updates
// each element independently, as [BeginBlocks] requires.
func Elementwise(s gorgonia.Solver) bool {
	switch s := s.(type) {
	case *Solver:
		return !s.algorithm.scratch && s.algorithm.zeros != skipped
	case *adapter:
		return true
	}
	return false
}

// BeginBlocks is for package gorgonia_bridge: it begins a step of an [Elementwise] optimizer, with mean(i)
// as the gradient of parameter i. If sound is true, the caller has already checked that no tensor's mean
// is NaN or too large. The result is nil if Step would skip this step.
func BeginBlocks(s gorgonia.Solver, model []gorgonia.ValueGrad, mean func(i int) array.Array, sound bool) (*Blocks, error) {
	if native, ok := s.(*adapter); ok {
		return native.beginBlocks(model, mean)
	}
	return s.(*Solver).beginBlocks(model, mean, sound)
}

func (s *Solver) beginBlocks(model []gorgonia.ValueGrad, mean func(int) array.Array, sound bool) (*Blocks, error) {
	if err := s.open(model); err != nil {
		return nil, err
	}
	b := newBlocks(s.work, mean, s.update, func() { s.count(false) })

	for _, it := range s.work {
		mayBeScalar := it.g.Len() == 1
		if (!sound || mayBeScalar) && !usableArray(it.g) {
			return nil, nil
		}
	}
	if err := s.decide(summary{Squares: s.squaresForClipping()}); err != nil {
		return nil, err
	}

	b.sign(s.rate, s.scale) // the other options are in the String, which peers compare
	for i, it := range s.work {
		b.sign(float64(it.slot.steps))
		if it.slot.excluded {
			b.sign(float64(i))
		}
	}
	return b, nil
}

func (s *adapter) beginBlocks(model []gorgonia.ValueGrad, mean func(int) array.Array) (*Blocks, error) {
	if err := s.open(model); err != nil {
		return nil, err
	}
	b := newBlocks(s.work, mean, s.update, s.native.Count)

	r := &s.now[0].updateRule
	b.sign(r.l1, r.l2, r.batch, r.clip, r.eta, r.eps, r.beta1, r.beta2, r.new2, r.bias[0], r.bias[1])
	return b, nil
}

func newBlocks(work []item, mean func(int) array.Array, update func(*item, int, int), count func()) *Blocks {
	b := &Blocks{work: work, update: update, count: count}
	for i := range work {
		b.gradients = append(b.gradients, work[i].g)
		work[i].g = mean(i)
	}
	return b
}

func (b *Blocks) sign(numbers ...float64) {
	const odd = 0x9e3779b97f4a7c15
	for _, x := range numbers {
		b.signature = bits.RotateLeft64(b.signature^math.Float64bits(x), 29) * odd
	}
}

// Signature returns a hash of the step's options.
func (b *Blocks) Signature() uint64 { return b.signature }

// Arrays returns the memory of parameter i, followed by the memory of its optimizer state. Unused arrays
// are empty.
func (b *Blocks) Arrays(i int) [3][]byte {
	it := &b.work[i]
	return [3][]byte{it.w.Bytes(), it.kept[0].Bytes(), it.kept[1].Bytes()}
}

// Apply updates a part of parameter i. arrays is a range of Arrays(i), or a copy of that range, and offset
// is the start of the range in bytes.
func (b *Blocks) Apply(i, offset int, arrays [3][]byte) {
	part := &b.part
	*part = b.work[i]
	size := part.w.Size()

	part.w = array.Over(arrays[0], size)
	part.g = part.g.Part(offset/size, offset/size+part.w.Len())
	for k, kept := range arrays[1:] {
		if len(kept) > 0 {
			part.kept[k] = array.Over(kept, size)
		}
	}
	b.update(part, 0, part.w.Len())
}

// End counts the step, and zeroes the parameters' gradients.
func (b *Blocks) End() {
	b.count()
	for _, g := range b.gradients {
		g.Zero()
	}
	clear(b.work)
}
