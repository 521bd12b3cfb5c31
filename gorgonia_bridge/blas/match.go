package blas

import (
	"reflect"
	"slices"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

// Pattern matching on Gorgonia's graph, for Refit: it finds groups of nodes that one op of this package
// can replace (convolutions, max pooling, arithmetic with a broadcast). A pattern is matched
// backwards from its last node. The helpers accept and return nil for "no match", so calls can be nested.

// convolution matches the last of the seven ops that Gorgonia's Conv2d is made of (im2col, a
// matrix product, reshapes and a transpose), or of one of its gradients. It returns the op that replaces
// them and the registers of its operands, which are nil if there is no match.
func (t *tape) convolution(n *gorgonia.Node) (op convOp, operands []int) {
	var im, filter, grad *gorgonia.Node
	switch typeName(n.Op()) {
	case "transposeOp": // of the result
		product := inputOf(inputOf(n, "transposeOp", 0, 3, 1, 2), "reshapeOp")
		im, filter = im2colInput(factor(product, 0, false, true)), inputOf(factor(product, 1, false, true), "reshapeOp")
		op.what = convForward
	case "col2imOp":
		product := inputOf(inputOf(n, "col2imOp"), "reshapeOp")
		grad, filter = outputGradient(factor(product, 0, false, false)), inputOf(factor(product, 1, false, false), "reshapeOp")
		im = n
		op.what = convImages
	case "reshapeOp": // of the filters' gradient
		product := inputOf(n, "reshapeOp")
		grad, im = outputGradient(factor(product, 0, true, false)), im2colInput(factor(product, 1, true, false))
		filter = n
		op.what = convFilters
	}
	if im == nil || filter == nil || im.Shape().Dims() != 4 || filter.Shape().Dims() != 4 || (grad == nil) != (op.what == convForward) {
		return op, nil
	}
	op.images, op.filters = [4]int(im.Shape()), [4]int(filter.Shape())
	window, ok := windowOf(n, op)
	if !ok {
		return op, nil
	}
	op.window = window
	for _, of := range map[string]gorgonia.Nodes{convForward: {im, filter}, convImages: {filter, grad}, convFilters: {im, grad}}[op.what] {
		maker := t.producers[of]
		if maker == nil {
			return op, nil
		}
		operands = append(operands, maker.write)
	}
	t.markInner(n, op.what)
	return op, operands
}

// inputOf returns the first operand of n if the op of n has this name and, for a transpose, this
// order of axes; otherwise nil.
func inputOf(n *gorgonia.Node, name string, order ...int) *gorgonia.Node {
	if n == nil || typeName(n.Op()) != name {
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
	return operandsOf(n)[0]
}

// factor returns operand i of a matrix product whose operands are transposed as given; or nil.
func factor(product *gorgonia.Node, i int, transA, transB bool) *gorgonia.Node {
	if product == nil || typeName(product.Op()) != "linAlgBinOp" {
		return nil
	}
	if productKindOf(product.Op()) != (productKind{matrixMatrix, transA, transB}) {
		return nil
	}
	return operandsOf(product)[i]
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

// fieldsOf returns the struct of an op.
func fieldsOf(op gorgonia.Op) reflect.Value { return reflect.Indirect(reflect.ValueOf(op)) }

func operandsOf(n *gorgonia.Node) gorgonia.Nodes {
	return expose(reflect.ValueOf(n).Elem().FieldByName("children")).Interface().(gorgonia.Nodes)
}

// windowOf returns the window of the im2col or col2im that is n or among its inputs.
func windowOf(n *gorgonia.Node, op convOp) (window, bool) {
	for depth := 0; n != nil && depth < 5; depth++ {
		if name := typeName(n.Op()); name == "im2colOp" || name == "col2imOp" {
			f := func(name string) int { return int(reflect.Indirect(reflect.ValueOf(n.Op())).FieldByName(name).Int()) }
			w, err := newWindow(tensor.Shape{f("h"), f("w")}, []int{f("padH"), f("padW")}, []int{f("strideH"), f("strideW")}, []int{f("dilationH"), f("dilationW")})
			return w, err == nil && w.kernel == [2]int{op.filters[2], op.filters[3]} && op.images[1] == op.filters[1]
		}
		next := operandsOf(n)
		if op.what == convFilters && typeName(n.Op()) == "linAlgBinOp" {
			next = next[1:]
		}
		n = next[0]
	}
	return window{}, false
}

// markInner marks the nodes between the last op of a convolution and its operands.
func (t *tape) markInner(last *gorgonia.Node, what string) {
	n := operandsOf(last)[0]
	for ; typeName(n.Op()) == "reshapeOp"; n = operandsOf(n)[0] {
		t.inner[n] = true
	}
	t.inner[n] = true // the product
	for i, x := range operandsOf(n) {
		t.inner[x] = true
		if i == 0 || what == convFilters { // else it is the filters in another shape
			t.inner[operandsOf(x)[0]] = true
		}
	}
}

// pooling returns the replacement for an op of gorgonia.MaxPool2D or of its gradient.
func pooling(theirs gorgonia.Op) (poolOp, bool) {
	name := typeName(theirs)
	if name != "maxPoolOp" && name != "maxPoolDiffOp" {
		return poolOp{}, false
	}
	fields := reflect.ValueOf(theirs).Elem()
	f := func(name string) int { return int(fields.FieldByName(name).Int()) }

	// Of four paddings, Gorgonia puts the southern and the eastern one before the image.
	w, err := newWindow(tensor.Shape{f("h"), f("w")}, []int{f("padSouth"), f("padEast")}, []int{f("strideH"), f("strideW")}, nil)
	w.padAfter = [2]int{f("padNorth"), f("padWest")}

	images := [4]int{f("unpaddedB"), f("unpaddedC"), f("unpaddedH"), f("unpaddedW")}
	op := poolOp{window: w, images: images, diff: name == "maxPoolDiffOp", skipsNaN: true}
	return op, err == nil && max(w.pad[0], w.padAfter[0]) < w.kernel[0] && max(w.pad[1], w.padAfter[1]) < w.kernel[1]
}

// A broadcast is an arithmetic operation of a tensor with a smaller one, such as a bias for each column or channel.
// Gorgonia first repeats the smaller one to the full size; we do not. The smaller one has an element for each channel of the
// larger one.
type broadcast struct {
	channelLayout
	side int // the index of the smaller operand
}

// broadcast matches an instruction that is a broadcast. It returns the registers of the operands, or nil if there is no match.
func (t *tape) broadcast(in *instruction) (b broadcast, operands []int) {
	kind, isOfTensors := tensorOperator(in.op)
	if !isOfTensors || kind > divide || in.node.Shape().Dims() == 0 {
		return b, nil
	}

	for side, n := range operandsOf(in.node) {
		larger, from := operandsOf(in.node)[1-side], n
		var repeats gorgonia.Nodes
		for typeName(from.Op()) == "repeatOp" {
			repeats, from = append(repeats, from), operandsOf(from)[0]
		}

		isComputed := t.producers[from] != nil && t.producers[larger] != nil
		if repeats == nil || !isComputed || !larger.Shape().Eq(in.node.Shape()) || !b.fits(from.Shape(), larger.Shape()) {
			continue
		}

		// gorgonia.Broadcast returns the repeated node. Programs can read that of a difference or a quotient.
		for _, repeat := range repeats {
			t.inner[repeat] = t.inner[repeat] || kind == plus || kind == times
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
	if typeName(op) != "elemBinOp" {
		return 0, false
	}
	kind := fieldsOf(op).Field(0).Elem()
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
	b.outer, b.size, b.inner = 1, 1, 1
	for i, n := range large {
		switch {
		case small[i] == n && n > 1 && b.inner == 1:
			b.size *= n
		case small[i] != 1:
			return false
		case b.size == 1:
			b.outer *= n
		default:
			b.inner *= n
		}
	}
	return b.size > 1
}
