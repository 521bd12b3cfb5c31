package loops

import (
	"bytes"
	"encoding/gob"
	"fmt"
	"math"

	G "gorgonia.org/gorgonia"

	bridge "github.com/ringrun/ringrun/gorgonia_bridge"
)

const (
	evaluationRows    = 8
	evaluationBatches = 3
)

// lossOf evaluates one batch of the test data.
func (p *program) lossOf(n *network, b int) float64 {
	rows := n.x.Shape()[0]
	p.feed(n, p.newDataset(2, evaluationBatches*rows), b*rows)
	run(n.vm)
	return floatsOf(n.cost.Value())[0]
}

func (p *program) copyNorms(to *network) {
	if !p.isPlain() && len(to.norms) > 0 {
		check(bridge.CopyNorms(to.graph, p.net.graph))
		return
	}
	for i, op := range to.norms {
		check(op.SetStats(p.net.norms[i].Stats()))
	}
}

// addFirstScore evaluates the untrained model on a machine that a late process, or most peers, do not create.
func (p *program) addFirstScore() {
	score := func() {
		n := p.newEvaluation(evaluationRows, p.copiedWeights)
		p.copyNorms(n)
		p.lossOf(n, 0)
	}

	switch {
	case p.has("first score", "in Once"):
		p.Ring.Once(score)
	case p.has("first score", "if Current"):
		p.add(BeforeEpoch, func() {
			if p.epoch == 0 && p.Ring.Current() {
				score()
			}
		})
	}
}

// evaluator returns a function that brings a network for evaluating up to date, and returns it.
func (p *program) evaluator() func() *network {
	switch {
	case p.has("evaluation", "on the training machine", "on the training machine in Sum"):
		return func() *network { return p.net }

	case p.has("mistake", "EvalMode on the training graph"):
		return func() *network {
			n := *p.net
			n.vm = p.machine(n.graph, nil, G.EvalMode())
			return &n
		}

	case p.has("evaluation", "on a new graph in each epoch") || p.net == nil:
		return func() *network {
			n := p.newEvaluation(evaluationRows, p.copiedWeights)
			p.copyNorms(n)
			return n
		}
	}

	// A weight that gets another value is no longer shared with a second graph.
	source, isCopy := p.sharedWeights, p.has("weights", "decayed by Let") || p.has("model", "scalar gain")
	if isCopy {
		source = p.copiedWeights
	}
	n := p.newEvaluation(evaluationRows, source)
	return func() *network {
		if isCopy {
			blendAll(n.weights, p.net.weights, 1)
		}
		if !p.has("mistake", "no CopyNorms") {
			p.copyNorms(n)
		}
		return n
	}
}

func (p *program) addEvaluation() {
	if p.has("evaluation", "none") {
		return
	}

	prepare := p.evaluator()
	if p.has("evaluation", "in Once in the body", "in Sum in the body") {
		p.add(AfterStep, func() {
			name := fmt.Sprint("the test loss of step ", p.count())
			switch {
			case p.count()%3 != 0:
			case p.has("evaluation", "in Sum in the body"):
				p.print(name, p.testLoss(prepare()))
			default:
				p.Ring.Once(func() { p.printIfAble(name, p.lossOf(prepare(), 0)) })
			}
		})
		return
	}

	best, patience := math.Inf(1), 2
	p.Ring.Keep("best", &best)
	if !p.has("stopping", "by a forgotten patience") {
		p.Ring.Keep("patience", &patience)
	}
	noteBest := p.addBest()

	p.add(AfterEpoch, func() {
		if !p.Ring.Current() {
			return
		}
		loss := p.testLoss(prepare())
		if !p.Ring.Current() { // this peer was stopped or left out meanwhile
			return
		}
		p.print(fmt.Sprint("the test loss of epoch ", p.epoch), loss)

		patience--
		if loss < best-0.2*math.Abs(loss) {
			best, patience = loss, 2
			noteBest()
		}
		p.stops = p.stops || (patience <= 0 && !p.has("stopping", "never"))
	})
}

func (p *program) testLoss(n *network) float64 {
	sums := make([]float64, 1)
	add := func(b int, sums []float64) {
		sums[0] += p.lossOf(n, b)
		if !p.has("mistake", "gradients of a validation") {
			zeroGradients(n.differentiated)
		}
	}

	if p.has("evaluation", "on each peer", "on the training machine") {
		for b := range evaluationBatches {
			add(b, sums)
		}
	} else {
		p.Ring.Sum(evaluationBatches, sums, func(b int, sums []float64) {
			p.visit(InSum)
			add(b, sums)
		})
	}

	n.vm.Reset()
	return sums[0]
}

// addBest returns what the program does after its best epoch so far. Weights that it has kept replace the last ones in the end.
func (p *program) addBest() (note func()) {
	var values []G.Value
	restore := func() {
		for i, v := range values {
			blend(p.net.weights[i].Value(), v, 1)
		}
	}
	clone := func() {
		values = nil
		for _, w := range p.net.weights {
			values = append(values, cloneOf(w.Value()))
		}
	}

	switch p.Habits["best"] {
	case "in kept tensors":
		p.Ring.Keep("best weights", &values)
		p.add(AtEnd, func() {
			if p.Ring.Current() {
				restore()
			}
		})
		return clone

	case "in a kept gob":
		var encoded []byte
		p.Ring.Keep("best weights", &encoded)
		p.add(AtEnd, func() {
			if p.Ring.Current() && encoded != nil {
				check(gob.NewDecoder(bytes.NewReader(encoded)).Decode(&values))
				restore()
			}
		})
		return func() {
			clone()
			var b bytes.Buffer
			check(gob.NewEncoder(&b).Encode(values))
			encoded = b.Bytes()
		}

	case "saved":
		return func() { p.save(fmt.Sprint("the best file, of epoch ", p.epoch)) }
	}
	return func() {}
}
