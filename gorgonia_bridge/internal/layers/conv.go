package layers

import (
	"fmt"
	"hash"
	"hash/fnv"
	"slices"

	"github.com/chewxy/hm"
	"gonum.org/v1/gonum/blas"
	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/engine"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/kernels"
)

// Convolution as a Gorgonia op with its two gradients, and at the end the helpers that all ops of this
// package share. For each image, the filters are multiplied by the im2col matrix (window.go), which
// has a column for each output position. The product is already in the layout of the result.

type float interface{ float32 | float64 }

// The kinds of convOp, each with its operands.
const (
	ConvForward = "conv"          // images, filters
	ConvImages  = "conv images'"  // filters, gradient of the result
	ConvFilters = "conv filters'" // images, gradient of the result
)

// A convOp is a convolution, or the gradient of one.
type convOp struct {
	pureOp
	what            string
	window          Window
	images, filters [4]int
}

// Convolution returns an op of one of the three kinds, for images and filters of these shapes.
func Convolution(what string, w Window, images, filters [4]int) gorgonia.Op {
	return convOp{what: what, window: w, images: images, filters: filters}
}

func (op convOp) Arity() int            { return 2 }
func (op convOp) Hashcode() uint32      { return hashOf(op) }
func (op convOp) WriteHash(h hash.Hash) { fmt.Fprintf(h, "ringrun %v", op) }
func (op convOp) String() string {
	return fmt.Sprintf("%s%v%v%v", op.what, op.images, op.filters, op.window)
}

func (op convOp) Type() hm.Type { return typeOf(4, op.Arity()) }

func (op convOp) image() image { return op.window.image(op.images[:]) }

func (op convOp) shape() tensor.Shape {
	switch op.what {
	case ConvImages:
		return tensor.Shape(op.images[:]).Clone()
	case ConvFilters:
		return tensor.Shape(op.filters[:]).Clone()
	}
	m := op.image()
	return tensor.Shape{op.images[0], op.filters[0], m.oh, m.ow}
}

func (op convOp) InferShape(...gorgonia.DimSizer) (tensor.Shape, error) { return op.shape(), nil }

func (op convOp) DiffWRT(int) []bool { return []bool{op.what == ConvForward, op.what == ConvForward} }

// SymDiff adds the gradients to the graph.
func (op convOp) SymDiff(inputs gorgonia.Nodes, _, grad *gorgonia.Node) (gorgonia.Nodes, error) {
	if op.what != ConvForward {
		return nil, fmt.Errorf("blas: %v has no second derivative", op)
	}
	images, filters := op, op
	images.what, filters.what = ConvImages, ConvFilters
	dIm, err := gorgonia.ApplyOp(images, inputs[1], grad)
	if err != nil {
		return nil, err
	}
	dFilter, err := gorgonia.ApplyOp(filters, inputs[0], grad)
	return gorgonia.Nodes{dIm, dFilter}, err
}

// Do computes into new memory.
func (op convOp) Do(inputs ...gorgonia.Value) (gorgonia.Value, error) { return doNew(op, inputs) }

// UsePreallocDo computes into the memory of a value.
func (op convOp) UsePreallocDo(prealloc gorgonia.Value, inputs ...gorgonia.Value) (gorgonia.Value, error) {
	to, in, err := tensorsOf(op, prealloc, inputs)
	switch {
	case err != nil:
		return nil, err
	case to.Dtype() == tensor.Float32:
		computeConv(op, &kernels.Loops32, to.Float32s(), engine.Contiguous[float32](in[0]), engine.Contiguous[float32](in[1]))
	default:
		computeConv(op, &kernels.Loops64, to.Float64s(), engine.Contiguous[float64](in[0]), engine.Contiguous[float64](in[1]))
	}
	return to, nil
}

// computeConv computes a convolution or one of its gradients.
func computeConv[T float](op convOp, c *kernels.Loops[T], to, a, b []T) {
	m := op.image()
	images, places, filters := op.images[0], m.places(), op.filters[0]
	depth := m.channels * op.window.Kernel[0] * op.window.Kernel[1]
	pixels, results := m.pixels(), filters*places
	cost := images * depth * places * (filters + kernels.ElementCost)
	const n, t = blas.NoTrans, blas.Trans

	// one computes image i. Only the gradient of the filters is added to beta times dst.
	one := func(i int, dst []T, beta T) {
		room := c.Scratch.Get(depth * places)
		defer c.Scratch.Put(room)
		cols := (*room)[:depth*places]
		switch op.what {
		case ConvForward:
			im2col(op.window, m, cols, a[i*pixels:][:pixels])
			c.Gemm(n, n, filters, places, depth, 1, b, depth, cols, places, 0, dst[i*results:][:results], places)
		case ConvImages:
			c.Gemm(t, n, depth, places, filters, 1, a, depth, b[i*results:][:results], places, 0, cols, places)
			clear(dst[i*pixels:][:pixels])
			col2im(op.window, m, dst[i*pixels:][:pixels], cols, c.Add)
		case ConvFilters:
			im2col(op.window, m, cols, a[i*pixels:][:pixels])
			c.Gemm(n, t, filters, depth, places, 1, b[i*results:][:results], places, cols, places, beta, dst, depth)
		}
	}

	// each leaves the threads to the products if there are too few tasks for them.
	each := func(tasks int, f func(i int)) {
		if 2*tasks <= kernels.ThreadsFor(cost) {
			kernels.ParallelFor(tasks, 0, f)
		} else {
			kernels.ParallelFor(tasks, cost, f)
		}
	}
	if op.what != ConvFilters {
		each(images, func(i int) { one(i, to, 0) })
		return
	}

	// Each group of images has its own sum. The groups do not depend on the number of threads, so the result does not either.
	groups := min(kernels.CeilDiv(images, 2), mostGroups)
	if len(to) > largeFilters {
		groups = 1
	}
	room := c.Scratch.Get(groups * len(to))
	defer c.Scratch.Put(room)
	sumOf := func(group int) []T { return (*room)[group*len(to):][:len(to)] }

	each(groups, func(group int) {
		lo, hi := kernels.Share(images, 1, groups, group)
		for i := lo; i < hi; i++ {
			one(i, sumOf(group), T(min(i-lo, 1)))
		}
	})
	copy(to, sumOf(0))
	for group := 1; group < groups; group++ {
		c.Add(to, to, sumOf(group))
	}
}

// These limit the memory for partial sums. The products for large filters are worth dividing among threads themselves.
const (
	mostGroups   = 16
	largeFilters = 1 << 17 // elements
)

// An op is a Gorgonia op of this package: a convolution, max pooling or AddRectify, or a gradient of one.
type op interface {
	gorgonia.SDOp
	gorgonia.UsePreallocDoer
	shape() tensor.Shape // of the result
}

var _ = []op{convOp{}, poolOp{}, rectifyOp{}}

// A pureOp is embedded in an op that neither changes its inputs nor returns their memory.
type pureOp struct{}

func (pureOp) ReturnsPtr() bool     { return false }
func (pureOp) CallsExtern() bool    { return false }
func (pureOp) OverwritesInput() int { return -1 }

// typeOf returns the type of an op whose inputs and result are all tensors with dims dimensions.
func typeOf(dims, arity int) hm.Type {
	t := gorgonia.TensorType{Dims: dims, Of: hm.TypeVariable('a')}
	return hm.NewFnType(slices.Repeat([]hm.Type{t}, arity+1)...)
}

func hashOf(o gorgonia.Op) uint32 {
	h := fnv.New32a()
	o.WriteHash(h)
	return h.Sum32()
}

// doNew computes into new memory.
func doNew(o op, inputs []gorgonia.Value) (gorgonia.Value, error) {
	return o.UsePreallocDo(tensor.New(tensor.WithShape(o.shape()...), tensor.Of(inputs[0].Dtype())), inputs...)
}

// tensorsOf returns the result and the inputs of an op as tensors, which must be all float32 or all
// float64.
func tensorsOf(o op, prealloc gorgonia.Value, inputs []gorgonia.Value) (to *tensor.Dense, in [3]*tensor.Dense, err error) {
	to, ok := prealloc.(*tensor.Dense)
	for i, v := range inputs {
		d, tensorial := v.(*tensor.Dense)
		in[i], ok = d, ok && tensorial
	}
	if !ok {
		return nil, in, fmt.Errorf("blas: %v of %T into %T, expected tensors", o, inputs[0], prealloc)
	}
	if dt := in[0].Dtype(); dt != to.Dtype() || dt != tensor.Float32 && dt != tensor.Float64 {
		return nil, in, fmt.Errorf("blas: %v of %v into %v, expected float32 or float64", o, dt, to.Dtype())
	}
	return to, in, nil
}
