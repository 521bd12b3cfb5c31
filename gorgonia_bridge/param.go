package bridge

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"io"
	"slices"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/elastic/loop/adapter"
	"github.com/ringrun/ringrun/elastic/loop/state"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/array"
)

// A model is the list of a Bridge's parameters. This file validates Gorgonia's nodes as parameters,
// and finds the memory of their values and gradients.
type model struct {
	params []param // trained
	frozen []param
}

// all returns the trained parameters followed by the frozen ones.
func (m *model) all() []param { return append(slices.Clone(m.params), m.frozen...) }

// matching checks that the nodes of a new graph match the trained parameters, and returns them.
func (m *model) matching(nodes gorgonia.Nodes) ([]param, error) {
	all, err := newParams(nodes)
	if err != nil {
		return nil, err
	}
	if len(all) != len(m.params) {
		return nil, fmt.Errorf("bridge: the new graph has %d parameters, the old one %d", len(all), len(m.params))
	}
	for i, p := range m.params {
		if q := all[i]; q.name != p.name || q.dtype != p.dtype || !q.shape.Eq(p.shape) || q.colMajor != p.colMajor {
			return nil, fmt.Errorf("bridge: parameter %d of the new graph is %q %v of %v, in the old one it is %q %v of %v", i, q.name, q.shape, q.dtype, p.name, p.shape, p.dtype)
		}
	}
	return all, nil
}

// WriteParams writes the parameters in order, each as its elements in the order
// of memory, little-endian.
func (b *Bridge) WriteParams(w io.Writer) error {
	for _, p := range b.model.all() {
		a, err := p.value()
		if err != nil {
			return err
		}
		if err := a.Write(w); err != nil {
			return fmt.Errorf("bridge: write parameter %q: %w", p.name, err)
		}
	}
	return nil
}

// ParamsHash returns the SHA-256, in hexadecimal, of what WriteParams writes.
// After the same step it is the same on all peers. It panics when a parameter
// has lost its value.
func (b *Bridge) ParamsHash() string {
	h := sha256.New()
	if err := b.WriteParams(h); err != nil {
		panic(err.Error())
	}
	return hex.EncodeToString(h.Sum(nil))
}

// A param is one parameter of the model and its fixed properties. Its value is
// fetched from the node on every use, because gorgonia.Let replaces it.
type param struct {
	node     *gorgonia.Node
	name     string
	dtype    tensor.Dtype
	shape    tensor.Shape // empty: a scalar
	colMajor bool
	len      int
}

// newParams checks that each node has a unique name and a value of float32 or
// float64 in contiguous memory.
func newParams(nodes gorgonia.Nodes) ([]param, error) {
	params := make([]param, len(nodes))
	seen := make(map[string]int)
	unnamed := len(slices.DeleteFunc(slices.Clone(nodes), func(n *gorgonia.Node) bool { return n == nil || isNamed(n) }))
	for i, n := range nodes {
		if n == nil {
			return nil, fmt.Errorf("bridge: parameter %d is nil", i)
		}
		name := nameOf(n, i)
		if unnamed == 1 { // checkpoints and model files have Gorgonia's name for it
			name = n.Name()
		}
		if !isNamed(n) && slices.Contains(nodes[:i], n) {
			first := slices.Index(nodes, n)
			return nil, fmt.Errorf("bridge: parameters %d and %d are one node, because Gorgonia merges unnamed nodes of the same shape %v: give each a unique name with gorgonia.WithName", first, i, n.Shape())
		}
		if first, dup := seen[name]; dup {
			return nil, fmt.Errorf("bridge: parameters %d and %d are both named %q; Gorgonia treats nodes with equal names as one node, so give each a unique name with gorgonia.WithName", first, i, name)
		}
		if len(name) == 0 || len(name) > state.MaxName {
			return nil, fmt.Errorf("bridge: parameter %d has a name of %d bytes, expected 1 to %d", i, len(name), state.MaxName)
		}
		seen[name] = i

		var err error
		if params[i], err = newParam(n, name); err != nil {
			return nil, err
		}
	}
	return params, nil
}

func newParam(n *gorgonia.Node, name string) (param, error) {
	a, err := elementsOf(n.Value())
	if err != nil {
		return param{}, fmt.Errorf("bridge: parameter %q %w", name, err)
	}

	p := param{node: n, name: name, dtype: n.Value().Dtype(), shape: n.Value().Shape().Clone(), len: a.Len()}
	if d, ok := n.Value().(*tensor.Dense); ok {
		p.colMajor = d.DataOrder().IsColMajor()
	}
	if a.Len() == 0 {
		return param{}, fmt.Errorf("bridge: parameter %q has no elements: %v", name, p.shape)
	}
	if len(p.shape) > adapter.MaxDims {
		return param{}, fmt.Errorf("bridge: parameter %q has %d dimensions, expected at most %d", name, len(p.shape), adapter.MaxDims)
	}
	return p, nil
}

func nodesOf(params []param) gorgonia.Nodes {
	nodes := make(gorgonia.Nodes, len(params))
	for i, p := range params {
		nodes[i] = p.node
	}
	return nodes
}

// opsOf returns the ops of type T in the graphs of the parameters.
func opsOf[T any](params []param) (ops []T) {
	for _, g := range graphsOf(params) {
		for _, n := range g.AllNodes() {
			if op, ok := n.Op().(T); ok {
				ops = append(ops, op)
			}
		}
	}
	return ops
}

// elementsOf returns the memory of a scalar, or of a tensor that has dimensions.
func elementsOf(v gorgonia.Value) (array.Array, error) {
	if d, ok := v.(*tensor.Dense); ok && d.Shape().IsScalar() {
		return array.Array{}, fmt.Errorf("is a tensor without dimensions; use a scalar node, or shape (1)")
	}
	return array.Of(v)
}

// adapterParams converts the parameters for the Adapter.
func adapterParams(params []param) []adapter.Param {
	all := make([]adapter.Param, len(params))
	for i, p := range params {
		all[i] = adapter.Param{Name: p.name, Shape: slices.Clone([]int(p.shape)), Size: int(p.dtype.Size()), ColMajor: p.colMajor}
	}
	return all
}

func (p param) scalar() bool { return len(p.shape) == 0 }

// value returns the elements of the parameter as it is now.
func (p param) value() (array.Array, error) {
	a, err := p.check(p.node.Value())
	if err != nil {
		return array.Array{}, fmt.Errorf("bridge: parameter %q %w", p.name, err)
	}
	return a, nil
}

// gradient returns the gradient as Gorgonia holds it now, or nil.
func (p param) gradient() gorgonia.Value {
	v, err := p.node.Grad()
	if err != nil {
		return nil
	}
	return v
}

// grad returns the elements of the gradient as Gorgonia holds it now.
func (p param) grad() (gorgonia.Value, array.Array, error) {
	v := p.gradient()
	if v == nil {
		return nil, array.Array{}, fmt.Errorf("bridge: parameter %q has no gradient: was it passed to gorgonia.Grad, and did the machine run?", p.name)
	}
	a, err := p.check(v)
	if err != nil {
		return nil, array.Array{}, fmt.Errorf("bridge: the gradient of %q %w", p.name, err)
	}
	return v, a, nil
}

// check returns the elements of v, or an error if its type or length is not that of p.
func (p param) check(v gorgonia.Value) (array.Array, error) {
	a, err := elementsOf(v)
	if err != nil {
		return array.Array{}, err
	}
	_, tensorial := v.(*tensor.Dense)
	if a.Size() != int(p.dtype.Size()) || a.Len() != p.len || tensorial == p.scalar() {
		return array.Array{}, fmt.Errorf("has become a %T %v of %v, but was %v of %v", v, v.Shape(), v.Dtype(), p.shape, p.dtype)
	}
	return a, nil
}

// newValue makes an empty value of the kind that a solver keeps for p.
func (p param) newValue(shape tensor.Shape, colMajor bool) gorgonia.Value {
	switch {
	case p.scalar() && p.dtype == tensor.Float32:
		return gorgonia.NewF32(0)
	case p.scalar():
		return gorgonia.NewF64(0)
	}
	opts := []tensor.ConsOpt{tensor.WithShape(shape...), tensor.Of(p.dtype)}
	if colMajor {
		opts = append(opts, tensor.AsFortran(nil))
	}
	if d, ok := p.node.Value().(*tensor.Dense); ok {
		opts = append(opts, tensor.WithEngine(d.Engine()))
	}
	return tensor.New(opts...)
}
