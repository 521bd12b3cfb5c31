package compiler

import (
	"reflect"
	"slices"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/kernels"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/layers"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/unexported"
)

// Pattern matching on Gorgonia's graph: it finds groups of nodes that one op of ours
// can replace (convolutions, max pooling, arithmetic with a broadcast). A pattern is matched
// backwards from its last node. The helpers accept and return nil for "no match", so calls can be nested.

// convolution matches the last of the seven ops that Gorgonia's Conv2d is made of (im2col, a
// matrix product, reshapes and a transpose), or of one of its gradients. It returns the op that replaces
// them and the registers of its operands, which are nil if there is no match.
func (t *tape) convolution(n *gorgonia.Node) (op gorgonia.Op, operands []int) {
	var what string
	var im, filter, grad *gorgonia.Node
	switch unexported.Kind(n.Op()) {
	case "transposeOp": // of the result
		product := inputOf(inputOf(n, "transposeOp", 0, 3, 1, 2), "reshapeOp")
		im, filter = im2colInput(factor(product, 0, false, true)), inputOf(factor(product, 1, false, true), "reshapeOp")
		what = layers.ConvForward
	case "col2imOp":
		product := inputOf(inputOf(n, "col2imOp"), "reshapeOp")
		grad, filter = outputGradient(factor(product, 0, false, false)), inputOf(factor(product, 1, false, false), "reshapeOp")
		im = n
		what = layers.ConvImages
	case "reshapeOp": // of the filters' gradient
		product := inputOf(n, "reshapeOp")
		grad, im = outputGradient(factor(product, 0, true, false)), im2colInput(factor(product, 1, true, false))
		filter = n
		what = layers.ConvFilters
	}
	if im == nil || filter == nil || im.Shape().Dims() != 4 || filter.Shape().Dims() != 4 || (grad == nil) != (what == layers.ConvForward) {
		return nil, nil
	}
	images, filters := [4]int(im.Shape()), [4]int(filter.Shape())
	window, ok := windowOf(n, what, images, filters)
	if !ok {
		return nil, nil
	}
	for _, of := range map[string]gorgonia.Nodes{layers.ConvForward: {im, filter}, layers.ConvImages: {filter, grad}, layers.ConvFilters: {im, grad}}[what] {
		maker := t.producers[of]
		if maker == nil {
			return nil, nil
		}
		operands = append(operands, maker.write)
	}
	return layers.Convolution(what, window, images, filters), operands
}

// inputOf returns the first operand of n if the op of n has this name and, for a transpose, this
// order of axes; otherwise nil.
func inputOf(n *gorgonia.Node, name string, order ...int) *gorgonia.Node {
	if n == nil || unexported.Kind(n.Op()) != name {
		return nil
	}
	if name == "transposeOp" {
		pattern := reflect.Indirect(reflect.ValueOf(n.Op())).FieldByName("pattern")
		for i, axis := range order {
			if pattern.Len() != len(order) || int(pattern.Index(i).Int()) != axis {
				return nil
			}
		}
	}
	return unexported.Operands(n)[0]
}

// factor returns operand i of a matrix product whose operands are transposed as given; or nil.
func factor(product *gorgonia.Node, i int, transA, transB bool) *gorgonia.Node {
	if product == nil || unexported.Kind(product.Op()) != "linAlgBinOp" {
		return nil
	}
	if productKindOf(product.Op()) != (productKind{matrixMatrix, transA, transB}) {
		return nil
	}
	return unexported.Operands(product)[i]
}

// im2colInput returns the images if n is their im2col matrix.
func im2colInput(n *gorgonia.Node) *gorgonia.Node {
	return inputOf(inputOf(n, "reshapeOp"), "im2colOp")
}

// outputGradient returns the gradient of a convolution's result if n is that gradient as a matrix,
// with one row for each position of the window.
func outputGradient(n *gorgonia.Node) *gorgonia.Node {
	return inputOf(inputOf(n, "reshapeOp"), "transposeOp", 0, 2, 3, 1)
}

// windowOf returns the window of the im2col or col2im that is n or among its inputs.
func windowOf(n *gorgonia.Node, what string, images, filters [4]int) (layers.Window, bool) {
	for depth := 0; n != nil && depth < 5; depth++ {
		if name := unexported.Kind(n.Op()); name == "im2colOp" || name == "col2imOp" {
			f := func(name string) int { return int(reflect.Indirect(reflect.ValueOf(n.Op())).FieldByName(name).Int()) }
			w, err := layers.NewWindow(tensor.Shape{f("h"), f("w")}, []int{f("padH"), f("padW")}, []int{f("strideH"), f("strideW")}, []int{f("dilationH"), f("dilationW")})
			return w, err == nil && w.Kernel == [2]int{filters[2], filters[3]} && images[1] == filters[1]
		}
		next := unexported.Operands(n)
		if what == layers.ConvFilters && unexported.Kind(n.Op()) == "linAlgBinOp" {
			next = next[1:]
		}
		n = next[0]
	}
	return layers.Window{}, false
}

// pooling returns the replacement for an op of gorgonia.MaxPool2D or of its gradient.
func pooling(theirs gorgonia.Op) (gorgonia.Op, bool) {
	name := unexported.Kind(theirs)
	if name != "maxPoolOp" && name != "maxPoolDiffOp" {
		return nil, false
	}
	fields := reflect.ValueOf(theirs).Elem()
	f := func(name string) int { return int(fields.FieldByName(name).Int()) }

	// Of four paddings, Gorgonia puts the southern and the eastern one before the image.
	w, err := layers.NewWindow(tensor.Shape{f("h"), f("w")}, []int{f("padSouth"), f("padEast")}, []int{f("strideH"), f("strideW")}, nil)
	w.PadAfter = [2]int{f("padNorth"), f("padWest")}

	images := [4]int{f("unpaddedB"), f("unpaddedC"), f("unpaddedH"), f("unpaddedW")}
	op := layers.GorgoniasPooling(w, images, name == "maxPoolDiffOp")
	return op, err == nil && max(w.Pad[0], w.PadAfter[0]) < w.Kernel[0] && max(w.Pad[1], w.PadAfter[1]) < w.Kernel[1]
}

// A broadcast is an arithmetic operation of a tensor with a smaller one, such as a bias for each column or channel.
// Gorgonia first repeats the smaller one to the full size; we do not. The smaller one has an element for each channel of the
// larger one.
type broadcast struct {
	kernels.ChannelLayout
	side int // the index of the smaller operand
}

// broadcast matches an instruction that is a broadcast. It returns the registers of the operands, or nil if there is no match.
func (t *tape) broadcast(in *instruction) (b broadcast, operands []int) {
	kind, isOfTensors := tensorOperator(in.op)
	if !isOfTensors || kind > divide || in.node.Shape().Dims() == 0 {
		return b, nil
	}

	for side, n := range unexported.Operands(in.node) {
		larger, from := unexported.Operands(in.node)[1-side], n
		for unexported.Kind(from.Op()) == "repeatOp" {
			from = unexported.Operands(from)[0]
		}

		isComputed := t.producers[from] != nil && t.producers[larger] != nil
		if from == n || !isComputed || !larger.Shape().Eq(in.node.Shape()) || !b.fits(from.Shape(), larger.Shape()) {
			continue
		}

		if in.over == side {
			in.over = -1
		}
		b.side = side
		operands = slices.Clone(in.reads)
		operands[side] = t.producers[from].write
		return b, operands
	}
	return b, nil
}

// tensorOperator returns the binary operator of an op, and whether the op applies one to the elements of a tensor.
func tensorOperator(op gorgonia.Op) (operator uint64, ok bool) {
	if unexported.Kind(op) != "elemBinOp" {
		return 0, false
	}
	kind := unexported.Fields(op).Field(0).Elem()
	if kind.Type().Name() != "tBinOp" {
		return 0, false
	}
	return kind.Field(0).Uint(), true
}

// isTensorOp reports whether op applies this binary operator to the elements of a tensor.
func isTensorOp(op gorgonia.Op, operator uint64) bool {
	kind, ok := tensorOperator(op)
	return ok && kind == operator
}

// fits sets the three sizes, and reports whether the shapes have that form.
func (b *broadcast) fits(small, large tensor.Shape) bool {
	if len(small) != len(large) {
		return false
	}
	b.Outer, b.Size, b.Inner = 1, 1, 1
	for i, n := range large {
		switch {
		case small[i] == n && n > 1 && b.Inner == 1:
			b.Size *= n
		case small[i] != 1:
			return false
		case b.Size == 1:
			b.Outer *= n
		default:
			b.Inner *= n
		}
	}
	return b.Size > 1
}
