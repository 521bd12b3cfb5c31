package loops

import (
	"math"

	G "gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/gorgonia_bridge/solver"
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

// addGradients works on the largest weight of the first solver, which is the one that the peers of a host share.
func (p *program) addGradients() {
	w := p.weightsOf(0)[0]
	for _, other := range p.weightsOf(0) {
		if other.Shape().TotalSize() > w.Shape().TotalSize() {
			w = other
		}
	}

	// held is the slice that the program has fetched or supplied.
	var held any
	fetchOnce := func() any {
		if held == nil {
			held = gradientOf(w).Data()
		}
		return held
	}
	mask := func(i int, x float64) float64 {
		if i >= 1 && i < 4 {
			return 0
		}
		return x
	}

	switch p.Habits["gradients"] {
	case "masked":
		p.add(BeforeStep, func() { update(gradientOf(w), mask) })

	case "masked, fetched once":
		p.add(BeforeStep, func() { updateSlice(fetchOnce(), mask) })

	case "masked from the second epoch":
		p.add(BeforeStep, func() {
			if p.epoch > 0 {
				updateSlice(fetchOnce(), mask)
			}
		})

	case "supplied and halved":
		supplied := p.zeros(w.Shape()...)
		G.WithGrad(supplied)(w)
		held = supplied.Data()
		p.add(BeforeStep, func() { updateSlice(held, func(_ int, x float64) float64 { return x / 2 }) })

	case "penalty before the pass":
		p.add(BeforePass, func() {
			if p.step() == 2 {
				values := floatsOf(w.Value())
				update(gradientOf(w), func(i int, x float64) float64 { return x + 0.1*values[i] })
			}
		})

	case "two passes":
		p.add(BeforeStep, func() { run(p.vm) })

	case "clipped":
		p.add(BeforeStep, func() {
			update(gradientOf(w), func(_ int, x float64) float64 { return min(max(x, -0.001), 0.001) })
		})
	}
}

// weightsOf returns the weights of a solver. A second one has those of the last layer.
func (p *program) weightsOf(solver int) G.Nodes {
	all := p.net.weights
	switch {
	case p.has("steps", "one"):
		return all
	case solver == 0:
		return all[:len(all)-2]
	}
	return all[len(all)-2:]
}

func (p *program) addSolvers() {
	p.own = []G.Solver{p.newSolver()}
	if !p.has("steps", "one") {
		p.own = append(p.own, p.newSolver())
	}
	for _, own := range p.own {
		p.solvers = append(p.solvers, p.Ring.Solver(own))
	}
}

func (p *program) firstRate() float64 {
	if p.has("solver", "vanilla") || p.has("solver", "momentum") {
		return 0.03
	}
	return 0.003
}

// newSolver has a large epsilon, since the adaptive solvers would make a full step of a gradient that is only rounding.
func (p *program) newSolver() G.Solver {
	const epsilon = 1e-3
	rate := G.WithLearnRate(p.firstRate())
	switch p.Habits["solver"] {
	case "momentum":
		return G.NewMomentum(rate)
	case "adam":
		return G.NewAdamSolver(rate, G.WithEps(epsilon))
	case "rmsprop":
		return G.NewRMSPropSolver(rate, G.WithEps(epsilon))
	case "adamw":
		return solver.NewAdamW(solver.WithLearnRate(p.firstRate()), solver.WithEps(epsilon))
	}
	return G.NewVanillaSolver(rate)
}

// setRate applies the option to the results of Ring.Solver where the manual allows that.
func (p *program) setRate(factor float64) {
	solvers := p.solvers
	if p.HasLauncher {
		solvers = p.own
	}
	for _, s := range solvers {
		G.WithLearnRate(factor * p.firstRate())(s)
	}
}

func (p *program) addRate() {
	switch p.Habits["rate"] {
	case "by epoch":
		p.beforeEpoch = append(p.beforeEpoch, func() { p.setRate(math.Pow(0.7, float64(p.epoch))) })

	case "by row":
		p.add(BeforePass, func() { p.setRate(1 / (1 + float64(p.epoch) + float64(p.b*p.size)/50)) })

	case "after Step":
		p.add(AfterStep, func() { p.setRate(math.Pow(0.9, float64(p.count()+1))) })

	case "kept":
		factor := 1.0
		p.Ring.Keep("factor", &factor)
		p.beforeEpoch = append(p.beforeEpoch, func() { p.setRate(factor) })
		p.afterEpoch = append(p.afterEpoch, func() { factor *= 0.7 })

	case "by counter":
		counter := 0
		p.add(BeforePass, func() {
			counter++
			p.setRate(1 / (1 + float64(counter)/10))
		})
	}
}
