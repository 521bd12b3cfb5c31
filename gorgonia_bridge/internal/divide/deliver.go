package divide

import (
	"bytes"
	"fmt"
	"slices"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/allreduce/sparse/rowset"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/engine"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/kernels"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/readable"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/unexported"
)

// A delivery carries the value of a node to the program. Its memory is new in each pass, so the program may keep the value.
//
// The exception is the gradient of a variable that accumulates. If the variable's gradient is zero, the node is written there and
// shows that memory. This saves an addition, and a tensor of the variable's size. A handover is another exception.
type delivery struct {
	node *node

	// One of these is set when the node is computed. value is for what does not fit the node's shape.
	memory []byte
	value  gorgonia.Value

	// isAdded is set if the node is a gradient that needs no more adding, and whose memory the next pass reuses. view is the tensor
	// that has last shown it.
	isAdded bool
	view    *tensor.Dense

	// needsZeros is set if the pass writes only some rows, as for the gradient of an embedding.
	needsZeros bool

	// model is the pattern of the new tensors. It has no memory.
	model *tensor.Dense
}

func resetAll(deliveries []*delivery) {
	for _, d := range deliveries {
		d.memory, d.value, d.isAdded = nil, nil, false
	}
}

// output lets a pass compute the node in the delivery's memory.
func (d *delivery) output() output {
	o := output{take: d.take, home: d.home}
	if len(d.node.gradientOf) > 0 {
		// Two variables may have one tensor for their gradients, so no op may read the first after the second is added.
		o.isLent = true
		o.rows = func(*rowset.Set) { d.needsZeros = true }
	}
	return o
}

// home returns the memory for this pass.
func (d *delivery) home() []byte {
	if d.memory != nil {
		return d.memory
	}

	if of := d.node.gradientOf; len(of) == 1 && of[0].accumulates && len(of[0].shape) > 0 && of[0].size == d.node.size {
		gradient, _ := of[0].ownGradient()
		d.memory = d.node.elementsOf(gradient)
		d.isAdded = d.memory != nil && isCleared(d.memory)
	}
	switch {
	case d.isAdded:
	case d.needsZeros:
		d.memory = newMemory(d.node.bytes())
	default:
		d.memory = engine.NewRoom(d.node.bytes())
	}
	return d.memory
}

// isCleared reports whether all bits of some floats are 0.
func isCleared(memory []byte) bool {
	const word = 4
	hasBits := func(lo, hi int) bool {
		for part := range slices.Chunk(memory[lo*word:hi*word], len(zeros)) {
			if !bytes.Equal(part, zeros[:len(part)]) {
				return true
			}
		}
		return false
	}
	return !kernels.Any(len(memory)/word, kernels.ScanCost, hasBits)
}

var zeros [4 << 10]byte

// fill copies the elements to the home, unless they are there already.
func (d *delivery) fill(elements []byte) {
	switch home := d.home(); {
	case isSameMemory(home, elements):
	case d.node.isFloat():
		d.node.floats(home).CopyFrom(d.node.floats(elements))
	default:
		copy(home, elements)
	}
}

// take is fill for a value, which may have another size than the node if a slice is resized.
func (d *delivery) take(v gorgonia.Value) (err error) {
	if elements := d.node.elementsOf(v); elements != nil {
		d.fill(elements)
		return nil
	}

	d.isAdded = false
	d.value, err = gorgonia.CloneValue(v)
	return err
}

// deliver ends a pass. All deliveries must have their values, except the known ones among them.
func (p *pass) deliver(deliveries, known []*delivery) error {
	// A variable may have the tensor of a Read as its value, so all are read before any is written.
	for _, d := range known {
		if err := d.takeKnown(); err != nil {
			return err
		}
	}

	g := p.schedule.graph
	for _, standIn := range g.standIns {
		standIn.Hide()
	}
	for i, v := range p.trace {
		if !g.nodes[i].isGiven() {
			g.nodes[i].bind(v)
		}
	}

	for _, d := range deliveries {
		if err := d.finish(); err != nil {
			return fmt.Errorf("node %v: %w", d.node.source.Name(), err)
		}
	}

	// Gorgonia's solvers compute with the engine of these tensors, which each new machine replaces.
	for _, w := range g.weights {
		gradient, _ := w.source.Grad()
		setEngine(w.source.Value())
		setEngine(gradient)
	}
	return nil
}

func setEngine(v gorgonia.Value) {
	if d, isDense := v.(*tensor.Dense); isDense && !engine.IsEngine(d.Engine()) {
		withEngine(d)
	}
}

func (d *delivery) takeKnown() error {
	n := d.node
	if n.kind == "sizeOp" {
		d.value = scalarOf(n.dtype, float64(n.measured()))
		return nil
	}

	v, err := n.givenValue()
	if err != nil {
		return err
	}
	return d.take(engine.Flattened(v))
}

// finish sets the node, the gradients that accumulate, and the targets of Read.
func (d *delivery) finish() error {
	n, v := d.node, d.currentValue()
	if !n.isGiven() {
		n.bind(v)
	}

	for _, w := range n.gradientOf {
		if w.accumulates && !d.isAdded {
			if err := w.addToGradient(v); err != nil {
				return err
			}
		}
	}

	for _, target := range n.targets {
		if err := read(target, v); err != nil {
			return err
		}
	}
	return nil
}

func (d *delivery) currentValue() gorgonia.Value {
	n := d.node
	switch {
	case d.value != nil:
		return d.value
	case n.kind == "sliceOp" && n.size == 1: // a scalar in Gorgonia, whatever the shape of its node
		return valueOver(d.memory, n.dtype, nil)
	case len(n.shape) == 0:
		return valueOver(d.memory, n.dtype, nil)
	case !d.isAdded:
		return d.newTensor()
	}

	// UnbindAll gives the tensor of a node back to a pool, so it can be used again only if the node still has it.
	isValid := d.view != nil && n.source.Value() == gorgonia.Value(d.view) && slices.Equal(d.view.Shape(), n.shape)
	if !isValid {
		d.view = tensorOver(d.memory, n.dtype, n.shape)
	}
	d.view.Raw = d.memory
	return d.view
}

func (d *delivery) newTensor() *tensor.Dense {
	if d.model == nil {
		d.model = tensorOver(d.memory, d.node.dtype, d.node.shape)
		d.model.Raw = nil
	}
	return tensorLike(d.model, d.memory)
}

// A dualValue is what a node holds if it has a gradient of its own.
type dualValue interface {
	SetValue(gorgonia.Value) error
	SetDeriv(gorgonia.Value) error
}

// bind sets the value of the node, as Gorgonia's machine does.
func (n *node) bind(v gorgonia.Value) {
	bound := unexported.Bound(n.source)
	if dual, isDual := (*bound).(dualValue); isDual {
		_ = dual.SetValue(v) // it checks nothing
		return
	}
	*bound = v
}

// ownGradient returns the gradient to which a variable's passes add. It is zero before the first.
func (n *node) ownGradient() (gorgonia.Value, error) {
	v, err := n.givenValue()
	if err != nil {
		return nil, err
	}

	if _, isDual := (*unexported.Bound(n.source)).(dualValue); !isDual {
		memory := newMemory(n.bytes())
		if _, isScalar := v.(gorgonia.Scalar); isScalar {
			gorgonia.WithGrad(valueOver(memory, v.Dtype(), nil))(n.source)
		} else {
			gorgonia.WithGrad(tensorOver(memory, v.Dtype(), v.Shape()))(n.source)
		}
	}
	return n.source.Grad()
}

func (n *node) addToGradient(v gorgonia.Value) error {
	gradient, err := n.ownGradient()
	if err != nil {
		return err
	}
	addend := n.elementsOf(v)
	if addend == nil || !n.isFloat() {
		return n.misfit(v)
	}

	// A scalar is replaced, as in Gorgonia.
	if old, isScalar := gradient.(gorgonia.Scalar); isScalar && old.Dtype() == n.dtype {
		sum := scalarOf(n.dtype, n.floats(memoryOf(old)).At(0)+n.floats(addend).At(0))
		return (*unexported.Bound(n.source)).(dualValue).SetDeriv(sum)
	}

	d, isDense := gradient.(*tensor.Dense)
	if !isDense || d.Size() != n.size || d.Dtype() != n.dtype {
		return fmt.Errorf("variable %v of %v with the shape %v has a %T as its gradient that does not fit it", n.source.Name(), n.dtype, n.shape, gradient)
	}
	if elements := n.elementsOf(d); elements != nil && n.size == 1 { // the engine takes such a tensor for a scalar
		n.floats(elements).Set(0, n.floats(elements).At(0)+n.floats(addend).At(0))
		return nil
	}
	_, err = engine.Engine{}.Add(d, tensorOver(addend, n.dtype, d.Shape()), tensor.UseUnsafe())
	return err
}

// read does what gorgonia.Read does: it copies into the value of the target, if that has one.
func read(target *gorgonia.Value, v gorgonia.Value) (err error) {
	switch {
	case readable.IsStandIn(v):
		*target = v
	case *target == nil || readable.IsStandIn(*target):
		*target, err = gorgonia.CloneValue(v)
	default:
		_, err = gorgonia.Copy(*target, v)
	}
	return err
}
