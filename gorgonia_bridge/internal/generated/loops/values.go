package loops

import (
	"math"
	"math/rand"

	G "gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

// This file lets the habits compute in float64, whatever the type of the program's values.

func (p *program) dtype() tensor.Dtype {
	if p.has("floats", "32") {
		return tensor.Float32
	}
	return tensor.Float64
}

func (p *program) scalar(x float64) G.Value {
	if p.has("floats", "32") {
		return G.NewF32(float32(x))
	}
	return G.NewF64(x)
}

func (p *program) zeros(shape ...int) *tensor.Dense {
	return tensor.New(tensor.Of(p.dtype()), tensor.WithShape(shape...))
}

func (p *program) randomTensor(random *rand.Rand, deviation float64, shape ...int) *tensor.Dense {
	d := p.zeros(shape...)
	update(d, func(int, float64) float64 { return deviation * math.Tanh(random.NormFloat64()) })
	return d
}

// update changes each element of a value in place.
func update(v G.Value, f func(i int, x float64) float64) {
	switch v := v.(type) {
	case *G.F32:
		*v = G.F32(f(0, float64(*v)))
	case *G.F64:
		*v = G.F64(f(0, float64(*v)))
	default:
		updateSlice(v.Data(), f)
	}
}

func updateSlice(slice any, f func(i int, x float64) float64) {
	switch elements := slice.(type) {
	case []float32:
		for i, x := range elements {
			elements[i] = float32(f(i, float64(x)))
		}
	case []float64:
		for i, x := range elements {
			elements[i] = f(i, x)
		}
	}
}

// mapped is update on a copy.
func mapped(v G.Value, f func(i int, x float64) float64) G.Value {
	v = cloneOf(v)
	update(v, f)
	return v
}

// blend moves a value towards another by a share of their distance.
func blend(v, towards G.Value, share float64) {
	goal := floatsOf(towards)
	update(v, func(i int, x float64) float64 { return (1-share)*x + share*goal[i] })
}

func blendAll(nodes, towards G.Nodes, share float64) {
	for i, n := range nodes {
		blend(n.Value(), towards[i].Value(), share)
	}
}

// floatsOf returns a copy of the elements.
func floatsOf(v G.Value) (all []float64) {
	switch elements := v.Data().(type) {
	case float32:
		return []float64{float64(elements)}
	case float64:
		return []float64{elements}
	case []float32:
		for _, x := range elements {
			all = append(all, float64(x))
		}
	case []float64:
		all = append(all, elements...)
	}
	return all
}

func valuesOf(nodes G.Nodes) (all []float64) {
	for _, n := range nodes {
		all = append(all, floatsOf(n.Value())...)
	}
	return all
}

func isNaN(scalar G.Value) bool { return math.IsNaN(floatsOf(scalar)[0]) }

func cloneOf(v G.Value) G.Value {
	if d, isDense := v.(*tensor.Dense); isDense && d.IsView() {
		return d.Materialize()
	}
	clone, err := G.CloneValue(v)
	check(err)
	return clone
}
