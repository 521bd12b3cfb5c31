package graph

import (
	"slices"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/elastic/loop/adapter"
	"github.com/ringrun/ringrun/elastic/loop/array"
)

// Homes lets Gorgonia compute gradients where an Adapter sums them. Gorgonia keeps a gradient in the dual value of its
// node. A bound parameter has a tensor there that is backed by one of the Adapter's two buffers, its homes.
type Homes struct {
	adapter *adapter.Adapter
	each    []binding
	// index has the parameter of each tensor in each.
	index map[*tensor.Dense]int
}

// A binding is the zero value unless its parameter is bound.
type binding struct {
	node    NodeRef
	tensors [2]*tensor.Dense
}

// NewHomes returns the homes of an Adapter's parameters, none of which is bound yet.
func NewHomes(a *adapter.Adapter) *Homes {
	return &Homes{adapter: a, each: make([]binding, len(a.Params)), index: map[*tensor.Dense]int{}}
}

// Bind makes the current home the gradient of parameter i, with this engine. It is called between steps, also again: a
// machine that is created on the same graph replaces the engine, and may replace the tensor.
//
// It skips scalars, and column-major parameters, whose gradients may arrive in another layout.
func (h *Homes) Bind(i int, p Param, engine tensor.Engine) {
	if p.Scalar() || p.ColMajor {
		return
	}

	if b := &h.each[i]; b.tensors[0] == nil {
		b.node = RefTo(p.Node)
		for side, memory := range h.adapter.Homes(i) {
			b.tensors[side] = tensor.New(tensor.WithShape(p.Shape...), tensor.WithBacking(memory.Backing()), tensor.WithEngine(engine))
			h.index[b.tensors[side]] = i
		}
	}

	home := h.Current(i)
	if home.Engine() != engine {
		tensor.WithEngine(engine)(home)
	}
	if p.Gradient() != gorgonia.Value(home) {
		gorgonia.WithGrad(home)(p.Node)
	}
}

// Current returns the home that collects this peer's gradient of parameter i, or nil if that is not bound.
func (h *Homes) Current(i int) *tensor.Dense { return h.each[i].tensors[h.adapter.Side()] }

// Find returns the parameter whose current home is d, if there is one.
func (h *Homes) Find(d *tensor.Dense) (i int, ok bool) {
	i, ok = h.index[d]
	return i, ok && d == h.Current(i)
}

// Gradient is the method of adapter.Framework for p, which is parameter i.
func (h *Homes) Gradient(i int, p Param) (a array.Array, home bool, err error) {
	value, a, err := p.Grad()
	return a, err == nil && value == gorgonia.Value(h.Current(i)), err
}

// Show is the method of adapter.Framework.
func (h *Homes) Show(i, side int) {
	b := &h.each[i]
	gorgonia.WithGrad(b.tensors[side])(b.node.Get())
}

// Forget unbinds all parameters, but leaves their nodes as they are. These must not be used any more.
func (h *Homes) Forget() {
	clear(h.each)
	clear(h.index)
	h.adapter.Leave(false)
}

// Release unbinds all parameters. Nodes that refer to a home get a copy of it.
func (h *Homes) Release() {
	for _, b := range h.each {
		node := b.node.Get()
		if node == nil {
			continue
		}

		if result := node.Deriv(); result != nil && b.has(result.Value()) {
			_ = gorgonia.UnsafeLet(result, copyOf(result.Value())) // cannot fail: the copy has the same shape
		}
		if gradient, _ := node.Grad(); b.has(gradient) {
			gorgonia.WithGrad(copyOf(gradient))(node)
		}
	}
	h.Forget()
}

// has reports whether a value has the memory of one of the homes.
func (b binding) has(v gorgonia.Value) bool {
	d, isDense := v.(*tensor.Dense)
	return isDense && slices.ContainsFunc(b.tensors[:], func(home *tensor.Dense) bool { return home.Uintptr() == d.Uintptr() })
}

func copyOf(v gorgonia.Value) *tensor.Dense { return v.(*tensor.Dense).Clone().(*tensor.Dense) }
