package loops

import (
	"fmt"
	"math"

	G "gorgonia.org/gorgonia"
)

func gradientOf(w *G.Node) G.Value {
	gradient, err := w.Grad()
	check(err)
	return gradient
}

func zeroGradients(weights G.Nodes) {
	for _, w := range weights {
		update(gradientOf(w), func(int, float64) float64 { return 0 })
	}
}

// addGradients adds what the body does to the gradients. Most habits work on the matrix of the last layer.
func (p *program) addGradients() {
	matrix := func() *G.Node { return lastLayer(p.net.weights)[0] }
	change := func(f func(i int, x float64) float64) func() {
		return func() { update(gradientOf(matrix()), f) }
	}
	mask := func(i int, x float64) float64 {
		if i >= 1 && i < 4 {
			return 0
		}
		return x
	}

	switch p.Habits["gradients"] {
	case "masked":
		p.add(BeforeStep, change(mask))

	case "masked, fetched once":
		var held any
		p.add(BeforeStep, func() {
			if held == nil {
				held = gradientOf(matrix()).Data()
			}
			updateSlice(held, mask)
		})

	case "supplied and halved":
		supplied := p.zeros(matrix().Shape()...)
		G.WithGrad(supplied)(matrix())
		p.add(BeforeStep, func() { update(supplied, func(_ int, x float64) float64 { return x / 2 }) })

	case "penalty before the pass":
		p.add(BeforePass, func() {
			if values := floatsOf(matrix().Value()); p.b == 2 {
				update(gradientOf(matrix()), func(i int, x float64) float64 { return x + 0.1*values[i] })
			}
		})

	case "two passes":
		p.add(BeforeStep, func() { run(p.net.vm) })

	case "clipped":
		p.add(BeforeStep, change(func(_ int, x float64) float64 { return min(max(x, -0.01), 0.01) }))

	case "clipped by norm":
		p.add(BeforeStep, p.clipByNorm)

	case "noisy":
		p.add(BeforeStep, change(func(_ int, x float64) float64 { return x + p.Ring.Rand().NormFloat64()/100 }))
	}
}

func (p *program) clipByNorm() {
	squares := 0.0
	for _, w := range p.net.differentiated {
		for _, x := range floatsOf(gradientOf(w)) {
			squares += x * x
		}
	}
	norm := math.Sqrt(squares)
	p.print(fmt.Sprint("the norm of step ", p.count()), norm)

	for _, w := range p.net.differentiated {
		update(gradientOf(w), func(_ int, x float64) float64 { return x * min(1, 0.3/norm) })
	}
}

// addUpdates decides after which batches the body calls Step. The gradients add up in between.
func (p *program) addUpdates() {
	switch p.Habits["updates"] {
	case "in each batch":
		p.isUpdateDue = func() bool { return true }

	case "in each third batch":
		p.isUpdateDue = func() bool { return p.count()%3 == 2 }

	case "in pairs, and the rest after the loop":
		p.isUpdateDue = func() bool { return p.b%2 == 1 }
		p.add(AfterEpoch, func() {
			if p.Ring.Current() {
				p.update()
			}
		})

	case "by a kept counter", "by a forgotten counter":
		counter := 0
		if p.has("updates", "by a kept counter") {
			p.Ring.Keep("batches", &counter)
		}
		p.isUpdateDue = func() bool {
			counter++
			return counter%3 == 0
		}
	}
}

// update calls Step of each solver.
func (p *program) update() {
	all := p.net.weights
	head, body := lastLayer(all), all[:len(all)-2]
	step := func(solver int, weights G.Nodes) { check(p.solvers[solver].Step(G.NodesToValueGrads(weights))) }

	switch {
	case p.isFrozen:
		step(0, head)
		zeroGradients(p.net.differentiated)

	case p.has("steps", "one for each layer"):
		step(0, body)
		step(1, head)

	case p.has("steps", "a pass for each layer"):
		step(0, body)
		zeroGradients(head)
		run(p.net.vm)
		step(1, head)
		zeroGradients(body)

	default:
		step(0, all)
	}
}

// addCritic trains a second graph on the predictions of the first, which computes with its weight, as in a Wasserstein GAN.
func (p *program) addCritic() {
	if !p.has("steps", "with a critic") {
		return
	}

	graphBuilding.Lock()
	g := G.NewGraph()
	weight := p.node(g, "critic", p.net.critic.Value())
	fake, genuine := p.input(g, "fake", p.rows, outputs), p.input(g, "genuine", p.rows, outputs)
	_, err := G.Grad(G.Must(G.Sub(scoreOf(fake, weight), scoreOf(genuine, weight))), weight)
	graphBuilding.Unlock()
	check(err)

	vm := p.machine(g, G.Nodes{weight})
	solver := p.Ring.Solver(G.NewRMSPropSolver(G.WithLearnRate(0.01), G.WithEps(epsilon)), nil)
	p.add(AfterStep, func() {
		check(G.Let(fake, p.net.predictions()))
		check(G.Let(genuine, cloneOf(p.net.y.Value())))
		for range 1 + p.b%2 {
			run(vm)
			check(solver.Step(G.NodesToValueGrads(G.Nodes{weight})))
			update(weight.Value(), func(_ int, x float64) float64 { return min(max(x, -0.15), 0.15) })
		}
	})
	p.add(AtEnd, func() { p.print("the critic", floatsOf(weight.Value())...) })
}
