package bridge

import (
	"slices"
	"sync/atomic"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/blas"
)

// VM replaces the option gorgonia.BindDualValues(params...) of a tape machine. The machine then computes with package
// blas and reuses its tensors, as with [Bridge.VM]. If the body of the loop has one Step, each gradient is all-reduced
// while the machine still computes the next ones.
func (r *Ring) VM(params ...*gorgonia.Node) gorgonia.VMOpt {
	return func(m gorgonia.VM) {
		if !isTapeMachine(m) {
			return
		}

		e := &ringEngine{ring: r}
		gorgonia.WithEngine(e)(m)
		if len(params) > 0 {
			gorgonia.BindDualValues(params...)(m)
		}
		e.unfitted.Store(&m)
	}
}

// A ringEngine notices when the tape machine has added a gradient to that of a weight; see hook.
type ringEngine struct {
	blas.Engine
	ring     *Ring
	unfitted atomic.Pointer[gorgonia.VM]
}

// AllocAccessible is first called when the machine has compiled its program.
func (e *ringEngine) AllocAccessible() bool {
	if e.unfitted.Load() != nil {
		if m := e.unfitted.Swap(nil); m != nil {
			_ = blas.Refit(*m, nil) // a machine that cannot be refitted works as before
		}
	}
	return e.Engine.AllocAccessible()
}

func (e *ringEngine) Add(x, y tensor.Tensor, opts ...tensor.FuncOpt) (tensor.Tensor, error) {
	sum, err := e.Engine.Add(x, y, opts...)
	e.markReady(sum)
	return sum, err
}

func (e *ringEngine) AddScalar(x tensor.Tensor, y any, left bool, opts ...tensor.FuncOpt) (tensor.Tensor, error) {
	sum, err := e.Engine.AddScalar(x, y, left, opts...)
	e.markReady(sum)
	return sum, err
}

// markReady lets the Adapter send a tensor, if it is a gradient of this peer's last batch in a step.
func (e *ringEngine) markReady(sum tensor.Tensor) {
	c := e.ring.call
	if sum == nil || c == nil || c.step == nil || !c.isBeforeStep || !c.step.isLastBatch || len(c.step.turns) > 1 {
		return
	}

	t := c.step.turns[0]
	isSum := func(p param) bool { return !p.scalar() && p.gradient() == gorgonia.Value(sum) && accumulates(p.node) }
	if i := slices.IndexFunc(t.params, isSum); i >= 0 {
		t.adapter.Ready(i)
	}
}
