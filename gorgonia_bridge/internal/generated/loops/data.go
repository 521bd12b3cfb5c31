package loops

import (
	"math"
	"math/rand"

	G "gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

// The widths of a row. The convnet takes its features for an image of 4 × 4.
const (
	features = 16
	outputs  = 2
)

type dataset struct {
	x, y *tensor.Dense
	// order has the row at each position, or is nil.
	order []int
}

func (p *program) newDataset(seed int64, rows int) *dataset {
	random := rand.New(rand.NewSource(seed))
	d := &dataset{x: p.randomTensor(random, 1, rows, features), y: p.randomTensor(random, 0.5, rows, outputs)}
	if p.has("order", "sorted labels") {
		update(d.y, func(i int, _ float64) float64 { return float64(i/outputs/(2*p.rows+3)+i%outputs) / 4 })
	}
	return d
}

func (p *program) addOrder() {
	d := p.data
	rows := d.x.Shape()[0]
	switch p.Habits["order"] {
	case "permuted":
		p.beforeEpoch = append(p.beforeEpoch, func() { d.order = p.Ring.Rand().Perm(rows) })

	case "shuffled in place":
		for row := range rows {
			d.order = append(d.order, row)
		}
		p.Ring.Keep("order", d.order)
		swap := func(i, j int) { d.order[i], d.order[j] = d.order[j], d.order[i] }
		p.beforeEpoch = append(p.beforeEpoch, func() { p.Ring.Rand().Shuffle(rows, swap) })
	}
}

// feed gives a network batch b.
func (p *program) feed(n *network, d *dataset, b int) {
	p.feedOne(n.x, d.x, d.order, b)
	if n.y != nil {
		p.feedOne(n.y, d.y, d.order, b)
	}
}

func (p *program) feedOne(input *G.Node, all *tensor.Dense, order []int, b int) {
	size, width := input.Shape()[0], input.Shape()[1]
	if p.has("feeding", "views") && order == nil {
		view, err := all.Slice(G.S(b*size, (b+1)*size))
		check(err)
		check(G.Let(input, view))
		return
	}

	if !p.has("feeding", "in place") {
		check(G.Let(input, p.zeros(size, width)))
	}
	source := floatsOf(all)
	update(input.Value(), func(i int, _ float64) float64 {
		row := b*size + i/width
		if order != nil {
			row = order[row]
		}
		return source[row*width+i%width]
	})
}

func (p *program) dtype() tensor.Dtype {
	if p.has("floats", "32") {
		return tensor.Float32
	}
	return tensor.Float64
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

func cloneOf(v G.Value) G.Value {
	clone, err := G.CloneValue(v)
	check(err)
	return clone
}
