package divide

import (
	"reflect"
	"slices"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/unexported"
)

// localOp returns the op with which a peer computes a step, given the peer's operands and the shape of its result. Most ops take
// their shapes from their operands, and serve as they are.
func (b *passBuilder) localOp(s *step, operands gorgonia.Nodes, shape tensor.Shape) gorgonia.Op {
	n, rows := s.node, b.place.own()
	if corrected := n.correctedOp(); corrected != nil {
		return corrected
	}

	switch n.kind {
	case "BatchNormOp", "batchnormDiffOp":
		return b.norms.opFor(n)
	case "Iop", "yoloOp": // the first may be written to, and the second overwrites its operand
		return copying{n.op}
	}
	if !slices.ContainsFunc(s.operands, func(x *step) bool { return x.as.isCut() }) {
		return n.op
	}

	switch n.kind {
	case "reshapeOp":
		return edited(n.op, map[string]any{"from": operands[0].Shape(), "to": shape})
	case "dtConvOp":
		return edited(n.op, map[string]any{"inshape": shape})
	case "col2imOp", "maxPoolOp", "maxPoolDiffOp":
		return edited(n.op, map[string]any{"unpaddedB": shape[0]})
	case "rectifyOp":
		return edited(n.op, map[string]any{"rows": rows.scale(n.number("rows"))})
	case "convOp", "poolOp":
		images := [4]int(n.numbers("images"))
		images[0] = rows.scale(images[0])
		return edited(n.op, map[string]any{"images": images})
	case "sliceOp", "sliceIncrOp":
		if operands[0].Shape()[n.along] != n.operands[0].shape[n.along] {
			return n.withSlice(ownSlice{n, rows})
		}
	case "ctcLossOp":
		if gorgonia.Reduction(n.field("reduction").Uint()) == gorgonia.ReductionMean {
			return scaled{n.op, n, b.place.fraction()}
		}
	}
	return n.op
}

func edited(op gorgonia.Op, values map[string]any) gorgonia.Op {
	return unexported.Edit(op, func(fields reflect.Value) {
		for name, value := range values {
			unexported.Field(fields, name).Set(reflect.ValueOf(value))
		}
	})
}

// withSlice returns a copy of the op of a slice or its gradient, with other bounds.
func (n *node) withSlice(bounds tensor.Slice) gorgonia.Op {
	if n.kind == "sliceOp" {
		return edited(n.op, map[string]any{"Slice": bounds})
	}

	return unexported.Edit(n.op, func(fields reflect.Value) {
		slice := unexported.Field(fields, "sliceOp")
		slice.Set(reflect.ValueOf(edited(slice.Interface().(gorgonia.Op), map[string]any{"Slice": bounds})))
	})
}

// copying gives an op a copy of its only operand.
type copying struct{ gorgonia.Op }

func (op copying) Do(in ...gorgonia.Value) (gorgonia.Value, error) {
	copied, err := gorgonia.CloneValue(in[0])
	if err != nil {
		return nil, err
	}
	return op.Op.Do(copied)
}

// scaled multiplies the scalar that an op yields.
type scaled struct {
	gorgonia.Op
	node   *node
	factor float64
}

func (op scaled) Do(in ...gorgonia.Value) (gorgonia.Value, error) {
	v, err := op.Op.Do(in...)
	if err != nil {
		return nil, err
	}

	elements := op.node.elementsOf(v)
	if elements == nil {
		return nil, op.node.misfit(v)
	}
	return scalarOf(op.node.dtype, op.factor*op.node.floats(elements).At(0)), nil
}
