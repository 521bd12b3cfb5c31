package divide

import (
	"fmt"

	"gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/compiler"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/engine"
)

// The changes of layout. All others go through the whole.
//
//	whole  → cut    take the own rows
//	whole  → term   multiply by the own fraction
//	cut    → term   zeros for the other rows
//	cut    → whole  Ring.Gather
//	term   → whole  Ring.Sum; in a local step, divide by the own fraction
//	maxima → whole  Ring.Gather

// conversionFor returns the request for a step that converts its operand.
func (b *passBuilder) conversionFor(s *step, operand *gorgonia.Node) compiler.Request {
	n, from := s.node, s.operands[0].as
	switch {
	case from == whole && s.as == term:
		return b.productFor(n, operand, b.place.fraction())
	case from == term && b.place.isLocal:
		return b.productFor(n, operand, 1/b.place.fraction())
	}

	rows := b.place.own()
	shape := rows.shapeOf(n, s.as)
	c := &conversion{pass: b.pass, node: n, from: from, to: s.as, memory: newMemory(rows.bytesOf(n, s.as))}
	c.result = valueOver(c.memory, n.dtype, shape)
	return compiler.Request{Node: newNode(n, shape, c, gorgonia.Nodes{operand}), HasEffect: s.sums() || s.gathers()}
}

// productFor multiplies all of a node by a number. For a tensor it uses Gorgonia's op, which the compiler makes fast.
func (b *passBuilder) productFor(n *node, operand *gorgonia.Node, factor float64) compiler.Request {
	t, isTensor := n.source.Type().(gorgonia.TensorType)
	if !isTensor || len(n.shape) == 0 {
		return compiler.Request{Node: newNode(n, n.shape, scaled{gorgonia.Iop{}, n, factor}, gorgonia.Nodes{operand})}
	}

	if b.products[t] == nil {
		g := gorgonia.NewGraph()
		x := gorgonia.NewTensor(g, n.dtype, len(n.shape), gorgonia.WithShape(n.shape...))
		b.products[t] = gorgonia.Must(gorgonia.HadamardProd(x, gorgonia.NewScalar(g, n.dtype, gorgonia.WithName("factor")))).Op()
	}
	constant := newConstant(n.dtype, factor)
	b.requests = append(b.requests, compiler.Request{Node: constant})
	return compiler.Request{Node: newNode(n, n.shape, b.products[t], gorgonia.Nodes{operand, constant})}
}

// A conversion is the op for a change of layout. It reuses the memory of its result.
type conversion struct {
	gorgonia.Iop
	pass     *pass
	node     *node
	from, to layout

	memory []byte
	result gorgonia.Value
}

func (c *conversion) String() string { return "exchange of " + c.node.source.Name() }

func (c *conversion) Do(in ...gorgonia.Value) (gorgonia.Value, error) {
	n, rows := c.node, c.pass.place.own()
	own := memoryOf(engine.Flattened(in[0]))
	if len(own) != rows.bytesOf(n, c.from) {
		return nil, n.misfit(in[0])
	}

	switch {
	case c.from == whole:
		rows.take(c.memory, own, n, c.to)
	case c.to == term:
		rows.put(c.memory, own, n, c.from)
	case c.from == term:
		copy(c.memory, own)
		return c.result, c.pass.ring.Sum(n.floats(c.memory))
	default:
		return c.result, c.gather(own)
	}
	return c.result, nil
}

func (c *conversion) gather(own []byte) error {
	n, at := c.node, c.pass.place
	parts, err := at.gather(c.pass.ring, own, func(rank int) int {
		if at.spans[rank].count() == 0 {
			return 0
		}
		return at.spans[rank].bytesOf(n, c.from)
	})
	if err != nil {
		return err
	}

	if c.from.isCut() {
		for rank, part := range parts {
			at.spans[rank].put(c.memory, part, n, c.from)
		}
		return nil
	}

	// A part is copied first, because the Ring need not align it.
	copy(c.memory, parts[at.first])
	largest, other := n.floats(c.memory), n.floats(newMemory(len(c.memory)))
	for _, part := range parts {
		for i := range copy(other.Bytes(), part) / n.elementBytes() {
			largest.Set(i, max(largest.At(i), other.At(i)))
		}
	}
	return nil
}

// gather is Ring.Gather, with a check of the size of each rank's part.
func (p place) gather(r Ring, own []byte, sizeOf func(rank int) int) ([][]byte, error) {
	parts, err := r.Gather(own)
	if err != nil {
		return nil, err
	}

	if len(parts) != len(p.spans) {
		return nil, fmt.Errorf("divide: gathered %d parts, want %d", len(parts), len(p.spans))
	}
	for rank, part := range parts {
		if len(part) != sizeOf(rank) {
			return nil, fmt.Errorf("divide: rank %d has sent %d bytes, want %d: do all peers have the same graph?", rank, len(part), sizeOf(rank))
		}
	}
	return parts, nil
}

// misfit describes a value that does not have the elements of its node.
func (n *node) misfit(v gorgonia.Value) error {
	return fmt.Errorf("node %v is of %v with the shape %v, but its value is a %T of %v with the shape %v", n.source.Name(), n.dtype, n.shape, v, v.Dtype(), v.Shape())
}
