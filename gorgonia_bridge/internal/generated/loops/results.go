package loops

import (
	"fmt"
	"math"
	"slices"

	G "gorgonia.org/gorgonia"

	bridge "github.com/ringrun/ringrun/gorgonia_bridge"
)

const (
	evaluationRows    = 9
	evaluationBatches = 3
)

func (p *program) addTotals() {
	if p.has("totals", "none") {
		return
	}

	loss, rows := 0.0, 0
	p.beforeEpoch = append(p.beforeEpoch, func() {
		loss = 0
		rows = 0
		p.Ring.Total("loss", &loss)
		p.Ring.Total("rows", &rows)
	})

	place := BeforeStep
	if p.has("totals", "after Step") {
		place = AfterStep
	}
	p.add(place, func() {
		loss += floatsOf(p.net.loss)[0] * float64(p.size)
		rows += p.size
	})
	p.afterEpoch = append(p.afterEpoch, func() { p.print(fmt.Sprint("loss of epoch ", p.epoch), loss/100, float64(rows)) })
}

// lossOf evaluates one batch of the test data.
func (p *program) lossOf(n *network, vm G.VM, b int) float64 {
	p.feed(n, p.newDataset(2, evaluationBatches*evaluationRows), b)
	run(vm)
	return floatsOf(n.loss)[0]
}

func (p *program) copyNorms(to *network) {
	if _, isPlain := p.Ring.(plain); !isPlain && len(to.norms) > 0 {
		check(bridge.CopyNorms(to.graph, p.net.graph))
		return
	}
	for i, op := range to.norms {
		check(op.SetStats(p.net.norms[i].Stats()))
	}
}

func (p *program) addEvaluation() {
	if p.has("evaluation", "none") {
		return
	}

	// A weight that gets another tensor is no longer shared with a second graph.
	isCopy := p.has("evaluation", "of a copy, in the body") || p.has("weights", "decayed by Let")
	n := p.newEvaluation(evaluationRows, sameAs(p.net.weights, isCopy))
	vm := p.machine(n.graph, nil, G.EvalMode())
	prepare := func() {
		if isCopy {
			blend(n.weights, p.net.weights, 1)
		}
		p.copyNorms(n)
	}

	if p.has("evaluation", "of a copy, in the body") {
		p.add(BeforePass, func() {
			if p.b*p.size == 2*p.rows || p.b == 0 {
				p.Ring.Once(func() {
					prepare()
					p.print(fmt.Sprint("test loss in step ", p.count()), p.lossOf(n, vm, 0))
				})
			}
		})
		return
	}

	best := math.Inf(1)
	p.Ring.Keep("best", &best)
	p.afterEpoch = append(p.afterEpoch, func() {
		if !p.Ring.Current() {
			return
		}
		prepare()
		loss := p.testLoss(n, vm)
		p.print(fmt.Sprint("test loss of epoch ", p.epoch), loss)

		p.stops = p.stops || (p.has("evaluation", "with early stopping") && loss > 0.9*best)
		best = min(best, loss)
	})
}

func (p *program) testLoss(n *network, vm G.VM) float64 {
	sums := make([]float64, 1)
	add := func(b int, sums []float64) { sums[0] += p.lossOf(n, vm, b) }
	if !p.has("evaluation", "on each peer") {
		p.Ring.Sum(evaluationBatches, sums, add)
		return sums[0]
	}

	for b := range evaluationBatches {
		add(b, sums)
	}
	return sums[0]
}

// addKeptResults keeps the values of a node without copying them, and prints how many have changed in the end.
func (p *program) addKeptResults() {
	var values []G.Value
	var copies [][]float64
	keep := func(n *G.Node) {
		values = append(values, n.Value())
		copies = append(copies, floatsOf(n.Value()))
	}

	switch p.Habits["kept"] {
	case "nothing":
		return

	case "some predictions":
		p.add(BeforeStep, func() {
			if p.epoch > 0 && p.step() >= 3 {
				keep(p.net.prediction)
			}
		})

	case "features at the end":
		n := p.newEvaluation(evaluationRows, sameAs(p.net.weights, false))
		vm := p.machine(n.graph, nil, G.EvalMode())
		p.afterEpoch = append(p.afterEpoch, func() {
			for b := range evaluationBatches {
				p.lossOf(n, vm, b)
				if p.epoch == Epochs-1 {
					keep(n.hidden)
				}
			}
		})
	}

	p.atEnd = append(p.atEnd, func() {
		changed := 0.0
		for i, v := range values {
			if !slices.Equal(floatsOf(v), copies[i]) {
				changed++
			}
		}
		p.print("kept results that have changed", changed)
	})
}
