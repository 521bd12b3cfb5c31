package loops

import (
	"math"
	"math/rand"
	randv2 "math/rand/v2"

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
	// first is the position of the batch that the training graph has.
	first int
}

func (p *program) newDataset(seed int64, rows int) *dataset {
	random := rand.New(rand.NewSource(seed))
	d := &dataset{x: p.randomTensor(random, 1, rows, features), y: p.randomTensor(random, 0.5, rows, outputs)}
	if p.has("order", "sorted labels") {
		update(d.y, func(i int, _ float64) float64 { return float64(1+i/outputs/(2*p.rows+3)+i%outputs) / 4 })
	}
	return d
}

func (d *dataset) rows() int { return d.x.Shape()[0] }

// rowAt returns the row at a position, which may lie beyond the end.
func (d *dataset) rowAt(position int) int {
	if d.order == nil {
		return position % d.rows()
	}
	return d.order[position%d.rows()]
}

// addOrder decides which rows each batch has.
func (p *program) addOrder() {
	d := p.data
	p.add(BeforePass, func() { d.first = p.b * p.rows })

	switch p.Habits["order"] {
	case "permuted":
		p.add(BeforeEpoch, func() { d.order = p.Ring.Rand().Perm(d.rows()) })

	case "sampled in the body":
		p.add(BeforePass, func() { d.order = p.Ring.Rand().Perm(d.rows()) })

	case "shuffled in place", "shuffled in place, not kept":
		for row := range d.rows() {
			d.order = append(d.order, row)
		}
		if p.has("order", "shuffled in place") {
			p.Ring.Keep("order", d.order)
		}
		swap := func(i, j int) { d.order[i], d.order[j] = d.order[j], d.order[i] }
		p.add(BeforeEpoch, func() { p.Ring.Rand().Shuffle(d.rows(), swap) })

	case "by a kept generator", "by a forgotten generator":
		source := randv2.NewPCG(1, 2)
		if p.has("order", "by a kept generator") {
			p.Ring.Keep("generator", source)
		}
		p.add(BeforeEpoch, func() { d.order = randv2.New(source).Perm(d.rows()) })

	case "by a kept cursor", "by a forgotten cursor", "by a forgotten cursor for each epoch":
		p.addCursor()
	}
}

// addCursor takes the batches from a loader, which has more rows than a training needs.
func (p *program) addCursor() {
	*p.data = *p.newDataset(1, (2*Epochs*Steps+1)*p.rows)
	cursor := 0
	switch p.Habits["order"] {
	case "by a kept cursor":
		p.Ring.Keep("cursor", &cursor)
	case "by a forgotten cursor for each epoch":
		p.add(BeforeEpoch, func() { cursor = 0 })
	}

	p.add(BeforePass, func() {
		p.data.first = cursor
		cursor += p.rows
	})
}

func (p *program) addFeeding() {
	if p.has("feeding", "all data in the graph") {
		return
	}

	p.add(BeforePass, func() {
		p.feed(p.net, p.data, p.data.first)
		if p.has("feeding", "with noise") {
			update(p.net.x.Value(), func(_ int, x float64) float64 { return x + p.Ring.Rand().NormFloat64()/10 })
		}
		if p.has("skipping", "a batch with a NaN") && p.count()%7 == 3 {
			check(G.Let(p.net.y, mapped(p.net.y.Value(), func(i int, x float64) float64 { return []float64{math.NaN(), x}[min(i, 1)] })))
		}
	})
}

// feed gives a network the rows from a position on.
func (p *program) feed(n *network, d *dataset, first int) {
	p.feedOne(n.x, d.x, d, first)
	p.feedOne(n.y, d.y, d, first)
	if n.importance == nil {
		return
	}

	// Most rows of a masked batch are padding, so that some peers have nothing else.
	check(G.Let(n.importance, mapped(n.y.Value(), func(i int, label float64) float64 {
		switch {
		case p.has("loss", "masked") && i/outputs > first%5:
			return 0
		case label > 0.2:
			return 9
		}
		return 1
	})))
}

func (p *program) feedOne(input *G.Node, all *tensor.Dense, d *dataset, first int) {
	size, width := input.Shape()[0], input.Shape()[1]
	if p.has("feeding", "views") && d.order == nil && size > 1 {
		view, err := all.Slice(G.S(first, first+size))
		check(err)
		check(G.Let(input, view))
		return
	}

	if !p.has("feeding", "in place") {
		check(G.Let(input, p.zeros(size, width)))
	}
	source := floatsOf(all)
	update(input.Value(), func(i int, _ float64) float64 { return source[d.rowAt(first+i/width)*width+i%width] })
}

// addTable trains the rows of the data by the gradient of the input, like embeddings that the program looks up itself.
func (p *program) addTable() {
	if !p.has("model", "table outside the graph") {
		return
	}

	d := p.data
	p.Ring.Keep("table", d.x)
	p.add(BeforeStep, func() {
		steps := make([]float64, d.x.Size())
		for i, x := range floatsOf(gradientOf(p.net.x)) {
			steps[d.rowAt(d.first+i/features)*features+i%features] = x
		}
		update(d.x, func(i int, x float64) float64 { return x - steps[i] })
	})
	p.add(AtEnd, func() { p.print("the table", floatsOf(d.x)...) })
}

// addRecurrence passes a hidden state from each batch to the next.
func (p *program) addRecurrence() {
	switch p.Habits["recurrence"] {
	case "in the graph":
		p.add(AfterStep, func() { check(G.Let(p.net.carried, cloneOf(p.net.stateValue))) })

	case "in a kept slice", "in a forgotten slice":
		last := make([]float64, p.rows*outputs)
		if p.has("recurrence", "in a kept slice") {
			p.Ring.Keep("hidden state", last)
		}
		p.add(BeforePass, func() { update(p.net.carried.Value(), func(i int, _ float64) float64 { return last[i] }) })
		p.add(BeforeStep, func() { copy(last, floatsOf(p.net.stateValue)) })
	}
}
