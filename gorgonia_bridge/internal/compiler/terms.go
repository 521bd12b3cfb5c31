package compiler

import (
	"slices"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/engine"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/unexported"
)

// If a tensor is used several times, as the weights of a recurrent network are, Gorgonia computes a full gradient for each
// use and adds them in pairs. One op replaces that: it adds products and gradients of slices straight to the result.

// A termSum is the op that replaces a tree of additions. Its operands are those of its terms, in their order.
type termSum struct {
	gorgonia.Op // the addition
	terms       []term
}

// A term is a product, the gradient of a slice, or, if op is nil, a tensor that another instruction computes.
type term struct {
	op      gorgonia.Op
	product productKind
	slicer  *slicer // nil for a product
}

// split returns the operands of the term, and those that follow.
func (t *term) split(in []gorgonia.Value) (own, rest []gorgonia.Value) {
	if t.op == nil {
		return in[:1], in[1:]
	}
	return in[:2], in[2:]
}

// Do computes the sum with Gorgonia's ops. It is the fallback for unusual operands.
func (op *termSum) Do(in ...gorgonia.Value) (sum gorgonia.Value, err error) {
	for i, t := range op.terms {
		var own []gorgonia.Value
		own, in = t.split(in)
		v := own[0]
		if t.op != nil {
			v, err = t.op.Do(own...)
		}
		if err == nil && i > 0 {
			v, err = op.Op.Do(sum, v)
		}
		if err != nil {
			return nil, err
		}
		sum = v
	}
	return sum, nil
}

// mergeSums replaces the trees of additions that have a product or the gradient of a slice among their terms.
func (t *tape) mergeSums() {
	// hidden has the instructions whose results have a single reader and are not taken, by their registers.
	readers, hidden := make(map[int]int), make(map[int]*instruction)
	for _, in := range t.program {
		for _, r := range in.reads {
			if !in.removed {
				readers[r]++
			}
		}
	}
	for i := range t.program {
		in := &t.program[i]
		if in.fast != nil && readers[in.write] == 1 && !in.isTaken() {
			hidden[in.write] = in
		}
	}

	for i := range slices.Backward(t.program) {
		root := &t.program[i]
		if root.removed || !root.isAddition() {
			continue
		}
		tree := sumTree{hidden: hidden}
		tree.collect(root)
		if !slices.ContainsFunc(tree.terms, func(t term) bool { return t.op != nil }) {
			continue
		}

		for _, in := range tree.merged {
			in.removed = true
		}
		root.reads, root.over = tree.reads, -1
		root.fast.Op, root.fast.partition = &termSum{root.op, tree.terms}, nil
		root.fast.compute = loops64.addTerms(tree.terms)
		if root.fast.dtype == tensor.Float32 {
			root.fast.compute = loops32.addTerms(tree.terms)
		}
	}
}

// isAddition reports whether an instruction adds two tensors that have the shape of its result, and nothing more.
func (in *instruction) isAddition() bool {
	if in.fast == nil || in.fast.sparse != nil || !isTensorOp(in.op, plus) {
		return false
	}
	isUnusual := func(n *gorgonia.Node) bool {
		return !slices.Equal(n.Shape(), in.fast.shape) || unexported.Kind(n.Op()) == "repeatOp" // that may be a broadcast
	}
	return !slices.ContainsFunc(unexported.Operands(in.node), isUnusual)
}

// A sumTree collects the terms of an addition.
type sumTree struct {
	hidden map[int]*instruction
	terms  []term
	reads  []int          // the operands of the terms
	merged []*instruction // the instructions that the sum makes needless
}

func (s *sumTree) collect(addition *instruction) {
	for _, r := range addition.reads {
		from := s.hidden[r]
		switch {
		case from != nil && from.isAddition():
			s.collect(from)
		case from != nil && unexported.Kind(from.op) == "linAlgBinOp" && from.fast.partition == nil:
			s.terms = append(s.terms, term{op: from.op, product: productKindOf(from.op)})
			s.reads = append(s.reads, from.reads...)
		case from != nil && unexported.Kind(from.op) == "sliceIncrOp":
			s.terms = append(s.terms, term{op: from.op, slicer: newSlicer(from.node)})
			s.reads = append(s.reads, from.reads...)
		default:
			s.terms = append(s.terms, term{})
			s.reads = append(s.reads, r)
			continue
		}
		s.merged = append(s.merged, from)
	}
}

// addTerms computes a termSum.
//
// Products Aᵀ·B of few rows, such as outer products, would each take a pass over the result for little arithmetic. Their
// sum is one product, of all rows of the As and all rows of the Bs.
func (l loops[T]) addTerms(terms []term) compute {
	stack := factors[T]{transA: true}

	return func(s *fastOp, in []gorgonia.Value) gorgonia.Value {
		to := s.output()
		sum := engine.Data[T](to)
		clear(sum)
		stack.a, stack.b, stack.k = stack.a[:0], stack.b[:0], 0

		for i := range terms {
			var own []gorgonia.Value
			own, in = terms[i].split(in)
			if !l.addTerm(sum, &stack, &terms[i], own) {
				clear(sum) // it may be a home, to which the caller will add the result of the fallback
				return nil
			}
		}

		if stack.k > 0 {
			l.multiply(sum, stack, 1)
		}
		return to
	}
}

// addTerm adds a term to the sum, or pushes it on the stack. It reports whether it could handle the operands.
func (l loops[T]) addTerm(sum []T, stack *factors[T], t *term, in []gorgonia.Value) bool {
	if t.slicer != nil {
		return l.addSliceGradient(sum, t.slicer, in)
	}
	if t.op == nil {
		x := engine.Elements[T](in[0])
		if len(x) != len(sum) {
			return false
		}
		l.Add(sum, sum, x)
		return true
	}

	f, ok := factorsOf[T](t.product, in)
	if !ok || f.m*f.n != len(sum) {
		return false
	}
	if !stack.push(f) {
		l.multiply(sum, f, 1)
	}
	return true
}

// push appends the rows of f to those of a product Aᵀ·B. It declines if f has another form, or is larger than its result.
func (stack *factors[T]) push(f factors[T]) bool {
	hasRows := f.k == 1 || (f.transA && !f.transB)
	if !hasRows || len(f.a)+len(f.b) > f.m*f.n {
		return false
	}

	stack.a = append(stack.a, f.a...)
	stack.b = append(stack.b, f.b...)
	stack.m, stack.n = f.m, f.n
	stack.k += f.k
	return true
}
