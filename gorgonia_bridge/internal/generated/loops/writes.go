package loops

import (
	"strconv"

	G "gorgonia.org/gorgonia"
)

func (p *program) updateWeights(f func(x float64) float64) {
	for _, w := range p.net.weights {
		update(w.Value(), func(_ int, x float64) float64 { return f(x) })
	}
}

func (p *program) addWeightWrites() {
	decay := func() { p.updateWeights(func(x float64) float64 { return 0.98 * x }) }
	decayIf := func(condition func() bool) func() {
		return func() {
			if condition() {
				decay()
			}
		}
	}
	isThird := func() bool { return p.count()%3 == 2 }

	switch p.Habits["weights"] {
	case "decayed before the pass":
		p.add(BeforePass, decay)
	case "decayed before Step":
		p.add(BeforeStep, decay)
	case "decayed after Step":
		p.add(AfterStep, decay)
	case "decayed from the second epoch":
		p.add(BeforeStep, decayIf(func() bool { return p.epoch > 0 }))
	case "shrunk after some steps":
		p.add(AfterStep, decayIf(isThird))
	case "shrunk before some steps":
		p.add(BeforePass, decayIf(isThird))

	case "decayed by Let":
		bias := p.net.weights[len(p.net.weights)-1]
		p.add(AfterStep, func() {
			next := cloneOf(bias.Value())
			update(next, func(_ int, x float64) float64 { return 0.9 * x })
			check(G.Let(bias, next))
		})

	case "clamped": // no weight begins beyond that bound
		bias := p.net.weights[len(p.net.weights)-1]
		update(bias.Value(), func(int, float64) float64 { return 0 })
		p.add(AfterStep, func() { update(bias.Value(), func(_ int, x float64) float64 { return min(max(x, -0.02), 0.02) }) })

	case "clamped between Steps": // as the critic of a Wasserstein GAN is
		critic := p.net.weights[0]
		p.betweenSteps = append(p.betweenSteps, func() { update(critic.Value(), func(_ int, x float64) float64 { return min(max(x, -0.15), 0.15) }) })

	case "shifted once":
		isShifted := false
		p.add(BeforePass, func() {
			if !isShifted && p.epoch == 0 {
				isShifted = true
				p.updateWeights(func(x float64) float64 { return x + 0.01 })
			}
		})

	case "looked ahead":
		p.addLookahead()

	case "noisy":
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

func (p *program) placeOf(habit string) Place {
	if p.has(habit, "before the pass") {
		return BeforePass
	}
	return AfterStep
}

// blend moves some nodes towards others by a share of their distance.
func blend(nodes, towards G.Nodes, share float64) {
	for i, n := range nodes {
		goal := floatsOf(towards[i].Value())
		update(n.Value(), func(at int, x float64) float64 { return (1-share)*x + share*goal[at] })
	}
}

func (p *program) addAverage() {
	var averages G.Nodes
	switch p.Habits["average"] {
	case "none":
		return

	case "in the graph":
		averages = copiesIn(p.net.graph, "average", p.net.weights)

	case "in another graph":
		n := p.newEvaluation(evaluationRows, sameAs(p.net.weights, true))
		vm := p.machine(n.graph, nil, G.EvalMode())
		averages = n.weights
		p.atEnd = append(p.atEnd, func() { p.print("loss of the average", p.lossOf(n, vm, 0)) })

	case "in kept slices":
		averages = copiesIn(G.NewGraph(), "average", p.net.weights)
		for i, n := range averages {
			p.Ring.Keep("average "+strconv.Itoa(i), n.Value().Data())
		}
	}

	p.add(p.placeOf("average time"), func() { blend(averages, p.net.weights, 0.1) })
	p.atEnd = append(p.atEnd, func() { p.print("average", valuesOf(averages)...) })
}

func (p *program) addTarget() {
	n := p.net
	targets, online := n.targets, n.weights[len(n.weights)-2:]
	computeGoal := func() {}

	switch p.Habits["target"] {
	case "none":
		return
	case "in another graph":
		other := p.newNetwork(p.size, sameAs(n.weights, true))
		vm := p.machine(other.graph, nil, G.EvalMode())
		targets, online = other.weights, n.weights
		computeGoal = func() {
			p.feed(other, p.data, p.b)
			run(vm)
			check(G.Let(n.goal, other.prediction.Value()))
		}
	}

	follow := func() {
		if p.has("target copy", "by Let") {
			for _, target := range targets {
				check(G.Let(target, cloneOf(target.Value())))
			}
		}
		share := 1.0
		if p.has("target period", "soft") {
			share = 0.2
		}
		blend(targets, online, share)
	}

	isDue := p.targetPeriod()
	p.add(p.placeOf("target time"), func() {
		if isDue() {
			follow()
		}
	})
	p.add(BeforePass, computeGoal)

	if p.has("target period", "after each epoch") {
		p.afterEpoch = append(p.afterEpoch, follow)
	}
	p.atEnd = append(p.atEnd, func() { p.print("target", valuesOf(targets)...) })
}

func (p *program) targetPeriod() (isDue func() bool) {
	counter := 0
	return func() bool {
		counter++
		switch p.Habits["target period"] {
		case "first of three steps":
			return p.count()%3 == 0
		case "last of three steps":
			return p.count()%3 == 2
		case "by b":
			return p.b%4 == 0
		case "by counter":
			return counter%7 == 0
		}
		return p.has("target period", "soft")
	}
}

func (p *program) addTemperature() {
	node := p.net.temperature
	switch p.Habits["temperature"] {
	case "none":
		return
	case "annealed in place":
		p.add(AfterStep, func() { update(node.Value(), func(_ int, x float64) float64 { return 0.97 * x }) })
	case "set by epoch":
		p.add(BeforePass, func() { update(node.Value(), func(int, float64) float64 { return 1 - 0.1*float64(p.epoch) }) })
	}
}

// addRecurrence passes a state from each batch to the next, which no division of the rows can reproduce.
func (p *program) addRecurrence() {
	if p.has("recurrence", "none") {
		return
	}

	var last []float64
	p.add(BeforePass, func() {
		if p.b == 0 || last == nil {
			last = make([]float64, p.size*outputs)
		}
		update(p.net.carried.Value(), func(i int, _ float64) float64 { return last[i] })
	})
	p.add(BeforeStep, func() {
		inputs := floatsOf(p.net.x.Value())
		for i := range last {
			last[i] = (last[i] + inputs[i/outputs*features]) / 2
		}
	})
}
