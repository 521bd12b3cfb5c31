package layers

import (
	"fmt"
	"hash"
	"slices"

	"github.com/chewxy/hm"
	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/engine"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/kernels"
)

// A fused bias addition and ReLU (Gorgonia calls it Rectify) as a Gorgonia op, with its two gradients.
// Fusing saves the broadcast copy of the bias and the intermediate tensors.

// The kinds of rectifyOp, each with its operands.
const (
	rectified     = "rectify"       // x, bias
	rectifiedX    = "rectify x'"    // x, bias, gradient of the result
	rectifiedBias = "rectify bias'" // gradient of x
)

// A rectifyOp computes max(x + bias, 0), or one of its gradients.
type rectifyOp struct {
	pureOp
	what                string
	rows, width, places int // places: consecutive elements with the same bias
	dims, height        int
}

// Rectifier returns the op of blas.AddRectify, for an operand of this shape.
func Rectifier(xs tensor.Shape) gorgonia.Op {
	op := rectifyOp{what: rectified, rows: xs[0], width: xs[1], places: 1, dims: xs.Dims()}
	if xs.Dims() == 4 {
		op.places, op.height = xs[2]*xs[3], xs[2]
	}
	return op
}

func (op rectifyOp) Hashcode() uint32      { return hashOf(op) }
func (op rectifyOp) WriteHash(h hash.Hash) { fmt.Fprintf(h, "ringrun %v", op) }
func (op rectifyOp) String() string        { return fmt.Sprintf("%s%v", op.what, op.shape()) }

func (op rectifyOp) Arity() int {
	return map[string]int{rectified: 2, rectifiedX: 3, rectifiedBias: 1}[op.what]
}

func (op rectifyOp) Type() hm.Type { return typeOf(op.dims, op.Arity()) }

func (op rectifyOp) shape() tensor.Shape {
	rows, height, across := op.rows, op.height, 0
	if op.dims == 4 {
		across = op.places / max(height, 1)
	}
	if op.what == rectifiedBias {
		rows, height, across = 1, 1, 1
	}
	return tensor.Shape{rows, op.width, height, across}[:op.dims]
}

func (op rectifyOp) InferShape(...gorgonia.DimSizer) (tensor.Shape, error) { return op.shape(), nil }

func (op rectifyOp) DiffWRT(n int) []bool {
	return slices.Repeat([]bool{op.what == rectified}, n)
}

// SymDiff adds the gradients to the graph; that of the bias is a sum over that of x.
func (op rectifyOp) SymDiff(inputs gorgonia.Nodes, _, grad *gorgonia.Node) (gorgonia.Nodes, error) {
	if op.what != rectified {
		return nil, fmt.Errorf("blas: %v has no second derivative", op)
	}
	ofX, ofBias := op, op
	ofX.what, ofBias.what = rectifiedX, rectifiedBias
	dx, err := gorgonia.ApplyOp(ofX, inputs[0], inputs[1], grad)
	if err != nil {
		return nil, err
	}
	db, err := gorgonia.ApplyOp(ofBias, dx)
	return gorgonia.Nodes{dx, db}, err
}

// Do computes into new memory.
func (op rectifyOp) Do(inputs ...gorgonia.Value) (gorgonia.Value, error) { return doNew(op, inputs) }

// UsePreallocDo computes into the memory of a value.
func (op rectifyOp) UsePreallocDo(prealloc gorgonia.Value, inputs ...gorgonia.Value) (gorgonia.Value, error) {
	to, in, err := tensorsOf(op, prealloc, inputs)
	switch {
	case err != nil:
		return nil, err
	case to.Dtype() == tensor.Float32:
		rectify(op, &kernels.Loops32, to.Float32s(), in)
	default:
		rectify(op, &kernels.Loops64, to.Float64s(), in)
	}
	return to, nil
}

// rectify computes the op by rows, or for images by channels.
func rectify[T float](op rectifyOp, r *kernels.Loops[T], to []T, in [3]*tensor.Dense) {
	x := engine.Contiguous[T](in[0])
	if op.what == rectifiedBias {
		biasGradient(r, op, to, x)
		return
	}
	bias := engine.Contiguous[T](in[1])
	var dy []T
	if op.what == rectifiedX {
		dy = engine.Contiguous[T](in[2])
	}
	piece := func(lo, n int, bias []T) {
		switch to, x := to[lo:][:n], x[lo:][:n]; {
		case dy == nil && len(bias) == 1:
			r.RectifyOne(to, x, bias[0])
		case dy == nil:
			r.RectifyEach(to, x, bias[:n])
		case len(bias) == 1:
			r.RectifyDiffOne(to, x, dy[lo:][:n], bias[0])
		default:
			r.RectifyDiffEach(to, x, dy[lo:][:n], bias[:n])
		}
	}
	if op.dims == 2 {
		for i := range op.rows {
			piece(i*op.width, op.width, bias)
		}
		return
	}
	kernels.ParallelFor(op.rows, op.rows*op.width*op.places*kernels.ElementCost, func(i int) {
		for c := range op.width {
			piece((i*op.width+c)*op.places, op.places, bias[c:][:1])
		}
	})
}

// biasGradient sums the gradient of x for each bias, in the order of the rows.
func biasGradient[T float](r *kernels.Loops[T], op rectifyOp, to, x []T) {
	clear(to)
	for range op.rows {
		if op.dims == 2 {
			r.Add(to, to, x[:op.width])
			x = x[op.width:]
			continue
		}
		for c := range to {
			to[c] += r.Total(x[:op.places])
			x = x[op.places:]
		}
	}
}
