package loops

import (
	"fmt"

	G "gorgonia.org/gorgonia"
)

func (p *program) updateWeights(f func(x float64) float64) {
	for _, w := range p.net.weights {
		update(w.Value(), func(_ int, x float64) float64 { return f(x) })
	}
}

func (p *program) addWeightWrites() {
	decay := func() { p.updateWeights(func(x float64) float64 { return 0.98 * x }) }
	bias := func() *G.Node { return lastLayer(p.net.weights)[1] }

	switch p.Habits["weights"] {
	case "decayed before the pass":
		p.add(BeforePass, decay)
	case "decayed before Step":
		p.add(BeforeStep, decay)
	case "decayed after Step":
		p.add(AfterStep, decay)
	case "decayed after each epoch":
		p.add(AfterEpoch, decay)

	case "decayed by Let":
		p.add(AfterStep, func() {
			check(G.Let(bias(), mapped(bias().Value(), func(_ int, x float64) float64 { return 0.9 * x })))
		})

	case "clamped":
		p.add(AfterStep, func() { p.updateWeights(func(x float64) float64 { return min(max(x, -0.3), 0.3) }) })

	case "shrunk before some steps":
		p.add(BeforePass, func() {
			if p.count()%3 == 2 {
				decay()
			}
		})

	case "shifted once":
		isShifted := false
		p.Ring.Keep("shifted", &isShifted)
		p.add(AfterStep, func() {
			if !isShifted && p.epoch > 0 {
				isShifted = true
				p.updateWeights(func(x float64) float64 { return x + 0.01 })
			}
		})

	case "looked ahead":
		p.addLookahead()

	case "perturbed by the rows":
		p.add(BeforeStep, func() {
			noise := floatsOf(p.net.x.Value())[0] / 100
			p.updateWeights(func(x float64) float64 { return x + noise })
		})
	}
}

// addLookahead returns the weights halfway to where they were four steps ago.
func (p *program) addLookahead() {
	slow := valuesOf(p.net.weights)
	p.Ring.Keep("slow", slow)
	p.add(AfterStep, func() {
		if p.count()%4 != 3 {
			return
		}
		at := -1
		p.updateWeights(func(x float64) float64 {
			at++
			slow[at] = (slow[at] + x) / 2
			return slow[at]
		})
	})
}

// addAverage keeps a moving average of the weights.
func (p *program) addAverage() {
	var averages func() []G.Value
	switch p.Habits["average"] {
	case "none":
		return

	case "in the graph":
		averages = func() []G.Value { return tensorsOf(p.net.averages) }

	case "in another graph":
		n := p.newEvaluation(evaluationRows, p.copiedWeights)
		averages = func() []G.Value { return tensorsOf(n.weights) }
		p.add(AtEnd, func() {
			p.copyNorms(n)
			p.print("the loss of the average", p.lossOf(n, 0))
		})

	case "in kept slices", "in kept tensors":
		var all []G.Value
		for i, w := range p.net.weights {
			average := cloneOf(w.Value())
			all = append(all, average)
			if _, isScalar := average.(G.Scalar); isScalar || p.has("average", "in kept tensors") {
				p.Ring.Keep(fmt.Sprint("average ", i), average)
			} else {
				p.Ring.Keep(fmt.Sprint("average ", i), average.Data())
			}
		}
		averages = func() []G.Value { return all }
	}

	p.add(Place(p.Habits["average time"]), func() {
		for i, average := range averages() {
			blend(average, p.net.weights[i].Value(), 0.1)
		}
	})
	p.add(AtEnd, func() {
		for i, average := range averages() {
			p.print(fmt.Sprint("average ", i), floatsOf(average)...)
		}
	})
}

func tensorsOf(nodes G.Nodes) (all []G.Value) {
	for _, n := range nodes {
		all = append(all, n.Value())
	}
	return all
}

// addTarget adds a network that follows the trained one, and whose prediction is a part of the loss.
func (p *program) addTarget() {
	var pairs func() (targets, online G.Nodes)
	computeGoal := func() {}

	switch p.Habits["target"] {
	case "none":
		return

	case "in the graph":
		pairs = func() (targets, online G.Nodes) { return p.net.targets, lastLayer(p.net.weights) }

	case "in another graph":
		n := p.newEvaluation(p.rows, p.copiedWeights)
		pairs = func() (targets, online G.Nodes) { return n.weights, p.net.weights }
		computeGoal = func() {
			p.copyNorms(n)
			p.feed(n, p.data, p.data.first)
			run(n.vm)
			check(G.Let(p.net.goal, n.predictions()))
		}
	}

	follow := func() {
		targets, online := pairs()
		if p.has("target copy", "by Let") {
			for _, target := range targets {
				check(G.Let(target, cloneOf(target.Value())))
			}
		}
		share := 1.0
		if p.has("target period", "soft") {
			share = 0.2
		}
		blendAll(targets, online, share)
	}

	isDue := p.targetPeriod()
	p.add(Place(p.Habits["target time"]), func() {
		if isDue() {
			follow()
		}
	})
	p.add(BeforePass, computeGoal)
	if p.has("target period", "after each epoch") {
		p.add(AfterEpoch, follow)
	}

	// A newcomer is refused at the first pass with another target, and none follows the last step.
	if p.has("target period", "by a forgotten counter") {
		return
	}
	p.add(AtEnd, func() {
		targets, _ := pairs()
		p.print("the target", valuesOf(targets)...)
	})
}

func (p *program) targetPeriod() (isDue func() bool) {
	counter := 0
	if p.has("target period", "by a kept counter") {
		p.Ring.Keep("since the copy", &counter)
	}

	return func() bool {
		switch p.Habits["target period"] {
		case "by step":
			return p.count()%3 == 2
		case "by batch":
			return p.b%4 == 0
		case "by a kept counter", "by a forgotten counter":
			counter++
			return counter%4 == 0
		}
		return p.has("target period", "soft")
	}
}

// addTemperature changes a scalar of the training graph.
func (p *program) addTemperature() {
	anneal := func(_ int, x float64) float64 { return 0.97 * x }
	switch p.Habits["temperature"] {
	case "annealed in place":
		p.add(AfterStep, func() { update(p.net.temperature.Value(), anneal) })
	case "annealed by Let after each epoch":
		p.add(AfterEpoch, func() { check(G.Let(p.net.temperature, mapped(p.net.temperature.Value(), anneal))) })
	case "set by epoch":
		p.add(BeforePass, func() {
			update(p.net.temperature.Value(), func(int, float64) float64 { return 1 - 0.1*float64(p.epoch) })
		})
	}
}
