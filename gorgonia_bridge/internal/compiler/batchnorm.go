package compiler

import (
	"math"
	"reflect"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/batchnorm"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/engine"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/kernels"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/unexported"
)

// A batchNorm computes gorgonia.BatchNormOp or its gradient. That op only normalizes: the scale and the bias are other
// nodes. All state stays in the op, where the user can read and set it.
type batchNorm[T float] struct {
	loops[T]
	layout            kernels.ChannelLayout
	count             T // of the elements in a channel
	momentum, epsilon T

	// These point to fields of the op. Of the last batch it keeps the means, and the sums of squared deviations.
	training                                    *bool
	runningMean, runningVariance, mean, squares **tensor.Dense

	// These have a number for each channel.
	scale, slope, offset []T
}

func newBatchNorm[T float](l loops[T], op reflect.Value, shape tensor.Shape) *batchNorm[T] {
	field := func(name string) any { return unexported.Field(op, name).Addr().Interface() }
	layout := kernels.ChannelLayout{Outer: shape[0], Size: shape[1], Inner: shape[2:].TotalSize()}
	return &batchNorm[T]{
		loops:           l,
		layout:          layout,
		count:           T(layout.Outer * layout.Inner),
		momentum:        T(op.FieldByName("momentum").Float()),
		epsilon:         T(op.FieldByName("epsilon").Float()),
		training:        field("training").(*bool),
		runningMean:     field("runningMean").(**tensor.Dense),
		runningVariance: field("runningVariance").(**tensor.Dense),
		mean:            field("saveMean").(**tensor.Dense),
		squares:         field("saveVariance").(**tensor.Dense),
		scale:           make([]T, layout.Size),
		slope:           make([]T, layout.Size),
		offset:          make([]T, layout.Size),
	}
}

func (b *batchNorm[T]) forward(s *fastOp, in []gorgonia.Value) gorgonia.Value {
	x := engine.Elements[T](in[0])
	if !s.matches(len(x)) {
		return nil
	}

	room := b.Scratch.Get(b.layout.Block())
	defer b.Scratch.Put(room)
	block := (*room)[:b.layout.Block()]
	to := s.output()
	y := engine.Data[T](to)
	mean, squares := engine.Data[T](*b.mean), engine.Data[T](*b.squares)

	if *b.training {
		b.sumChannels(mean, x, nil, block)
		for c := range mean {
			mean[c] /= b.count
		}
		b.apply(b.Sub, y, x, mean, block)
		b.sumChannels(squares, y, y, block)

		count, ok := b.combine(s, mean, squares)
		if !ok {
			return to
		}
		if count != b.count {
			b.apply(b.Sub, y, x, mean, block)
		}
		b.updateRunning(mean, squares, count)
		b.setScale(squares, count)
	} else {
		b.apply(b.Sub, y, x, engine.Data[T](*b.runningMean), block)
		b.setScale(engine.Data[T](*b.runningVariance), 1)
	}

	b.apply(b.Mul, y, y, b.scale, block)
	return to
}

// combine replaces two sums for each channel by those of the whole batch, and returns the count of that.
func (b *batchNorm[T]) combine(s *fastOp, first, second []T) (count T, ok bool) {
	if s.combine == nil {
		return b.count, true
	}

	terms := s.terms
	terms[0] = float64(b.layout.Outer * b.layout.Inner)
	wideFirst, wideSecond := batchnorm.Halves(terms)
	for c := range first {
		wideFirst[c], wideSecond[c] = float64(first[c]), float64(second[c])
	}

	ok = s.combine(terms)
	for c := range first {
		first[c], second[c] = T(wideFirst[c]), T(wideSecond[c])
	}
	return T(terms[0]), ok
}

// updateRunning moves the running statistics. In Gorgonia the momentum is the weight of the new batch.
func (b *batchNorm[T]) updateRunning(mean, squares []T, count T) {
	runningMean, runningVariance := engine.Data[T](*b.runningMean), engine.Data[T](*b.runningVariance)
	for c := range mean {
		runningMean[c] = b.momentum*mean[c] + (1-b.momentum)*runningMean[c]
		runningVariance[c] = b.momentum*(squares[c]/(count-1)) + (1-b.momentum)*runningVariance[c]
	}
}

// setScale sets the inverse standard deviations, for variances of squares/count.
func (b *batchNorm[T]) setScale(squares []T, count T) {
	for c, sum := range squares {
		b.scale[c] = 1 / T(math.Sqrt(float64(sum/count+b.epsilon)))
	}
}

func (b *batchNorm[T]) gradient(s *fastOp, in []gorgonia.Value) gorgonia.Value {
	x, dy := engine.Elements[T](in[0]), engine.Elements[T](in[1])
	if !s.matches(len(x)) || !s.matches(len(dy)) {
		return nil
	}

	room := b.Scratch.Get(b.layout.Block())
	defer b.Scratch.Put(room)
	block := (*room)[:b.layout.Block()]
	to := s.output()
	dx := engine.Data[T](to)

	if !*b.training {
		// For images, Gorgonia's op wrongly takes the variance of the last training batch.
		b.setScale(engine.Data[T](*b.runningVariance), 1)
		b.apply(b.Mul, dx, dy, b.scale, block)
		return to
	}

	// dx = (dy - offset - slope·(x - mean))·scale, where offset and slope are the regression of dy on x.
	b.apply(b.Sub, dx, x, engine.Data[T](*b.mean), block)
	b.sumChannels(b.offset, dy, nil, block)
	b.sumChannels(b.slope, dx, dy, block)
	count, ok := b.combine(s, b.offset, b.slope)
	if !ok {
		return to
	}

	b.setScale(engine.Data[T](*b.squares), count)
	for c, scale := range b.scale {
		b.offset[c] /= count
		b.slope[c] *= -scale * scale / count
	}

	kernels.Spread(b.layout, block, b.slope)
	for at := 0; at < len(dx); at += len(block) {
		part := dx[at:min(at+len(block), len(dx))]
		b.MulAdd(part, part, block, dy[at:])
	}
	b.apply(b.Sub, dx, dx, b.offset, block)
	b.apply(b.Mul, dx, dx, b.scale, block)
	return to
}

// apply applies f to the elements of x and the numbers of their channels. It overwrites block.
func (b *batchNorm[T]) apply(f func(dst, x, y []T), dst, x, numbers, block []T) {
	kernels.Spread(b.layout, block, numbers)
	kernels.WithBlock(f, dst, x, block)
}

// sumChannels sums the elements of each channel of x, or their products with y if that is not nil. It overwrites block.
func (b *batchNorm[T]) sumChannels(sums, x, y, block []T) {
	clear(block)
	for at := 0; at < len(x); at += len(block) {
		part := x[at:min(at+len(block), len(x))]
		if y == nil {
			b.Add(block, part, block)
		} else {
			b.MulAdd(block, part, y[at:], block)
		}
	}
	b.Fold(b.layout, sums, block)
}

func isNormOp(op gorgonia.Op) bool {
	return unexported.Kind(op) == "BatchNormOp" || unexported.Kind(op) == "batchnormDiffOp"
}
