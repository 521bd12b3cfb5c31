package compiler

import (
	"fmt"
	"reflect"
	"slices"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

// A sequence runs consecutive instructions as one. The tape machine spends over a microsecond on each instruction,
// mostly on a log that it does not write, and that is several times as long as an op on a small tensor takes.
//
// The machine sees an op without operands, whose result and node are those of the last step.
type sequence struct {
	gorgonia.Op // of the last step
	steps       []step
	registers   []gorgonia.Value // the machine's own
	setEngine   tensor.ConsOpt
	operands    []gorgonia.Value // of the current step
}

// A step is an instruction in a sequence.
type step struct {
	op       gorgonia.Op // nil if the step loads the value of an input
	reads    []int
	write    int
	node     *gorgonia.Node
	bound    *gorgonia.Value // the field in which the node holds its value
	isHidden bool            // the node gets no value
}

// Do implements gorgonia.Op.
func (q *sequence) Do(...gorgonia.Value) (gorgonia.Value, error) {
	last := len(q.steps) - 1
	for i := range q.steps[:last] {
		s := &q.steps[i]
		v, err := q.run(s)
		if err != nil {
			return nil, err
		}

		q.registers[s.write] = v
		if s.op != nil && !s.isHidden {
			q.bind(s, v)
		}
	}
	return q.run(&q.steps[last])
}

func (q *sequence) run(s *step) (gorgonia.Value, error) {
	if s.op == nil {
		if *s.bound == nil {
			return nil, fmt.Errorf("no value bound to node %v", s.node)
		}
		return s.node.Value(), nil
	}

	q.operands = q.operands[:0]
	for _, r := range s.reads {
		q.operands = append(q.operands, q.registers[r])
	}
	v, err := s.op.Do(q.operands...)
	clear(q.operands) // a reuseCheck would take them for tensors that the user keeps
	if err != nil {
		return nil, fmt.Errorf("node %v: %w", s.node.Name(), err)
	}
	return v, nil
}

// A dualValue is what a node holds if the machine adds up its gradient.
type dualValue interface{ SetValue(gorgonia.Value) error }

// bind makes v the value of the step's node, as the machine would.
func (q *sequence) bind(s *step, v gorgonia.Value) {
	if d, ok := v.(*tensor.Dense); ok {
		q.setEngine(d)
	}
	if dual, ok := (*s.bound).(dualValue); ok {
		_ = dual.SetValue(v) // it checks nothing
		return
	}
	*s.bound = v
}

// join puts as many instructions as it can into sequences, unless the machine inspects the result of each.
func (t *tape) join(registers []gorgonia.Value) {
	if t.inspects {
		return
	}

	var all []*sequence
	var current *sequence
	for i := range slices.Backward(t.program) {
		in := &t.program[i]
		switch {
		case in.removed:
		case !in.canBeStep() || t.isMisplaced(in.node):
			current = nil
		case i == 0 && in.op != nil && !in.node.IsScalar():
			// The bridge may be refitting from within this instruction. The machine then goes on with the second one.
		case current != nil && (in.op == nil || !t.addsToGradient(in.node)): // the machine adds only after its own instructions
			current.steps = append(current.steps, in.step())
			in.removed = true
		case in.op != nil:
			last := in.step()
			current = &sequence{Op: last.op, steps: []step{last}, registers: registers, setEngine: tensor.WithEngine(t.engine)}
			all = append(all, current)
			in.sequence, in.reads = current, nil
		}
	}
	for _, q := range all {
		slices.Reverse(q.steps)
	}
}

// canBeStep reports whether an instruction only loads an input, or calls the method Do of an op.
func (in *instruction) canBeStep() bool {
	if in.op == nil || in.fast != nil {
		return in.node != nil
	}
	return !in.original.Elem().Elem().FieldByName("preAllocated").Bool()
}

func (in *instruction) step() step {
	return step{op: in.runs(), reads: in.reads, write: in.write, node: in.node, bound: valueField(in.node), isHidden: in.isHidden}
}

// valueField returns the field in which a node holds its value.
func valueField(n *gorgonia.Node) *gorgonia.Value {
	return expose(reflect.ValueOf(n).Elem().FieldByName("boundTo")).Addr().Interface().(*gorgonia.Value)
}
