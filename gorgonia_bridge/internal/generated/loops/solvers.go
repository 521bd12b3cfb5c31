package loops

import (
	"encoding/gob"
	"fmt"
	"io"
	"math"

	G "gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/gorgonia_bridge/solver"
)

// epsilon is large, since the adaptive solvers would make a full step of a gradient that is only rounding.
const epsilon = 1e-3

// replaceSolvers gives the program new solvers.
func (p *program) replaceSolvers() {
	p.solvers = []G.Solver{p.newSolver(0)}
	if p.has("steps", "one for each layer", "a pass for each layer") {
		p.solvers = append(p.solvers, p.newSolver(1))
	}
}

func (p *program) newSolver(number int) G.Solver {
	var averaged *G.Value
	if p.has("totals", "by Metric") {
		averaged = &p.loss
	}

	switch {
	case p.has("mistake", "Gorgonia's AdamW"):
		return p.Ring.Solver(G.NewAdamW(), averaged)
	case p.has("mistake", "no Solver"):
		return G.NewMomentum(G.WithLearnRate(p.firstRate()))
	case p.has("solver", "by hand"):
		m := &momentum{Rate: p.firstRate()}
		p.Ring.Solver(nil, averaged)
		p.Ring.Keep(fmt.Sprint("momentum ", number), m)
		return m
	}
	return p.Ring.Solver(p.chooseSolver(), averaged)
}

func (p *program) chooseSolver() G.Solver {
	rate := G.WithLearnRate(p.firstRate())
	switch p.Habits["solver"] {
	case "momentum", "new in each epoch":
		return G.NewMomentum(rate)
	case "adam":
		return G.NewAdamSolver(rate, G.WithEps(epsilon))
	case "rmsprop":
		return G.NewRMSPropSolver(rate, G.WithEps(epsilon))
	case "adagrad":
		return G.NewAdaGradSolver(rate, G.WithEps(epsilon))
	case "barzilai-borwein":
		return G.NewBarzilaiBorweinSolver(rate, G.WithClip(0.1))
	case "of ringrun":
		return solver.NewAdamW(solver.WithSchedule(solver.Cosine(p.firstRate(), 0, 30)), solver.WithEps(epsilon))
	case "of the program":
		return savedMomentum{&momentum{Rate: p.firstRate()}}
	}
	return G.NewVanillaSolver(rate, G.WithBatchSize(2))
}

func (p *program) firstRate() float64 {
	if p.has("solver", "adam", "rmsprop", "adagrad", "of ringrun") {
		return 0.003
	}
	return 0.03
}

// A momentum is an update that the program has written itself.
type momentum struct {
	Rate       float64
	Velocities [][]float64
}

func (m *momentum) Step(weights []G.ValueGrad) error {
	for i, w := range weights {
		gradient, err := w.Grad()
		if err != nil {
			return err
		}
		if i == len(m.Velocities) {
			m.Velocities = append(m.Velocities, make([]float64, len(floatsOf(gradient))))
		}

		velocity := m.Velocities[i]
		update(gradient, func(at int, x float64) float64 {
			velocity[at] = 0.8*velocity[at] + x
			return 0
		})
		update(w.Value(), func(at int, x float64) float64 { return x - m.Rate*velocity[at] })
	}
	return nil
}

// A savedMomentum is a momentum that Ring.Solver accepts.
type savedMomentum struct{ *momentum }

func (m savedMomentum) Save(w io.Writer) error { return gob.NewEncoder(w).Encode(m.momentum) }

func (m savedMomentum) Load(r io.Reader) error {
	*m.momentum = momentum{}
	return gob.NewDecoder(r).Decode(m.momentum)
}

// setRate changes the results of Ring.Solver.
func (p *program) setRate(factor float64) {
	for _, s := range p.solvers {
		switch s := s.(type) {
		case *momentum:
			s.Rate = factor * p.firstRate()
		case savedMomentum:
			s.Rate = factor * p.firstRate()
		default:
			G.WithLearnRate(factor * p.firstRate())(s)
		}
	}
}

func (p *program) addRate() {
	if p.has("solver", "new in each epoch") {
		p.add(BeforeEpoch, p.replaceSolvers)
	}

	switch p.Habits["rate"] {
	case "by epoch":
		p.add(BeforeEpoch, func() { p.setRate(math.Pow(0.7, float64(p.epoch))) })

	case "by step":
		p.add(BeforePass, func() { p.setRate(1 / (1 + float64(p.count())/5)) })

	case "after Step":
		p.add(AfterStep, func() { p.setRate(math.Pow(0.9, float64(p.count()+1))) })

	case "by the last loss":
		p.add(BeforeStep, func() { p.setRate(1 / (1 + math.Abs(floatsOf(p.loss)[0]))) })

	case "by a kept factor", "by a forgotten factor":
		factor := 1.0
		if p.has("rate", "by a kept factor") {
			p.Ring.Keep("factor", &factor)
		}
		p.add(BeforeEpoch, func() { p.setRate(factor) })
		p.add(AfterEpoch, func() { factor *= 0.7 })

	case "by a kept counter", "by a forgotten counter": // a warm-up
		counter := 0
		if p.has("rate", "by a kept counter") {
			p.Ring.Keep("steps", &counter)
		}
		p.add(BeforePass, func() {
			counter++
			p.setRate(min(1, float64(counter)/8))
		})
	}
}
