package divide

import (
	"errors"
	"reflect"

	"gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/unexported"
)

// An inspector serves the options that look at each result: TraceExec, a logger, and the watches for NaN, infinity and pointers.
//
// Nothing is divided or hidden then. A pass keeps the value of every node, and afterwards Gorgonia's machine runs its program with
// ops that only return those values. So it logs and fails as it would by itself, but has the random numbers and the gradients of
// any other pass.
type inspector struct {
	// vm is a copy of the tape machine with its program. It is not valid if the machine only traces.
	vm        reflect.Value
	isRewired bool

	// These are set during a replay. err has ended the pass before it had all values.
	trace []gorgonia.Value
	err   error
}

// newInspector returns nil if a tape machine has none of those options.
func newInspector(vm reflect.Value) *inspector {
	flags := vm.FieldByName("runFlags").Uint() | vm.FieldByName("logFlags").Uint()
	watches := flags&(watchesNaN|watchesInf|watchesPointers) != 0 || !vm.FieldByName("logger").IsNil()
	switch {
	case watches:
		copied := copyOf(vm)
		unexported.Field(copied, "closureQueue").SetZero()
		unexported.Field(copied, "runFlags").SetUint(vm.FieldByName("runFlags").Uint() &^ (traces | bindsGradients))
		return &inspector{vm: copied}
	case flags&traces != 0:
		return new(inspector)
	}
	return nil
}

// traceAll makes the pass keep a copy of each node.
func (b *passBuilder) traceAll() {
	trace := make([]gorgonia.Value, len(b.schedule.graph.nodes))
	b.trace = trace
	for _, s := range b.schedule.steps {
		if s.action == count || s.node.isGiven() {
			continue
		}
		b.connect(s, output{take: func(v gorgonia.Value) (err error) {
			trace[s.node.index], err = gorgonia.CloneValue(v)
			return err
		}})
	}
}

// replay shows the values of a pass to Gorgonia's machine, and returns its error. passErr is that of the pass.
func (in *inspector) replay(g *graph, trace []gorgonia.Value, passErr error) error {
	if !in.vm.IsValid() {
		return passErr
	}
	if !in.isRewired {
		in.rewire(g)
		in.isRewired = true
	}

	// The machine binds each result to its node, which the program must not see yet.
	before := make([]gorgonia.Value, len(g.nodes))
	for i, n := range g.nodes {
		if bound := unexported.Bound(n.source); !n.isVariable() {
			before[i], *bound = *bound, nil
		}
	}
	defer func() {
		in.trace, in.err = nil, nil
		for i, n := range g.nodes {
			if !n.isVariable() {
				*unexported.Bound(n.source) = before[i]
			}
		}
	}()

	in.trace, in.err = trace, passErr
	vm := in.vm.Addr().Interface().(gorgonia.VM)
	vm.Reset()
	if err := vm.RunAll(); err != nil {
		return err
	}
	return passErr
}

// rewire gives the copy of the machine a program of its own, which neither computes nor writes to the targets of Read.
func (in *inspector) rewire(g *graph) {
	program := unexported.Field(in.vm, "p")
	program.Set(copyOf(program.Elem()).Addr())
	byID := unexported.Field(program.Elem(), "r").Interface().(map[int64]*gorgonia.Node)

	instructions := unexported.Field(program.Elem(), "instructions")
	rewired := reflect.MakeSlice(instructions.Type(), 0, instructions.Len())
	for i := range instructions.Len() {
		instruction := instructions.Index(i)
		switch fields := reflect.Indirect(instruction.Elem()); fields.Type().Name() {
		case "execOp":
			if n := g.bySource[byID[fields.FieldByName("id").Int()]]; !n.isGiven() {
				instruction = copyOf(fields).Addr()
				unexported.Field(instruction.Elem(), "op").Set(reflect.ValueOf(replayed{n.op, in, n.index}))
			}
		case "readInstr":
			instruction = copyOf(fields).Addr()
			unexported.Field(instruction.Elem(), "into").Set(reflect.ValueOf(new(gorgonia.Value)))
		}
		rewired = reflect.Append(rewired, instruction)
	}
	instructions.Set(rewired)
}

// replayed is an op that returns what the pass has computed.
type replayed struct {
	gorgonia.Op
	inspector *inspector
	index     int
}

func (op replayed) Do(...gorgonia.Value) (gorgonia.Value, error) {
	if v := op.inspector.trace[op.index]; v != nil {
		return v, nil
	}
	return nil, errors.Join(errNotComputed, op.inspector.err)
}

var errNotComputed = errors.New("the pass has ended before this node")
