package loops

import (
	"runtime"

	G "gorgonia.org/gorgonia"
)

// addBuilding decides when the program builds its training graph, and creates the machine for that.
func (p *program) addBuilding() {
	switch p.Habits["building"] {
	case "before the loop":
		p.build(p.rows)

	case "in the first batch":
		p.add(BeforePass, func() {
			if p.net == nil {
				p.build(p.rows)
			}
		})

	case "a graph for each epoch":
		p.net = p.newTrainingNetwork(p.rows)
		p.add(BeforeEpoch, func() { p.build(p.rows) })

	case "a graph for the last rows":
		whole, last := p.build(p.rows), p.build(p.rows-2)
		p.net = whole
		p.add(BeforePass, func() {
			if p.net = whole; p.b == Steps-1 {
				p.net = last
			}
		})
		p.add(AfterEpoch, func() { p.net = whole })

	case "a machine for each batch":
		p.net = p.newTrainingNetwork(p.rows)

	case "a graph for each batch", "a Lisp machine for each batch":
		p.net = p.newTrainingNetwork(p.rows)
		p.add(BeforePass, func() { p.net = p.newTrainingNetwork(p.rows) })
	}
}

// drawsWeightsForTheBody reports whether the first machine on random weights is created in the body.
func (h Habits) drawsWeightsForTheBody() bool {
	return h.Has("start", "random") && h.buildsInTheBody()
}

func (h Habits) buildsInTheBody() bool {
	return !h.Has("building", "before the loop", "a graph for each epoch", "a graph for the last rows")
}

// build replaces the training graph and its machine. The weights keep their tensors.
func (p *program) build(rows int) *network {
	p.net = p.newTrainingNetwork(rows)
	p.net.vm = p.trainingMachine(p.net)
	return p.net
}

func (p *program) trainingMachine(n *network) G.VM {
	switch {
	case !p.has("building", "a Lisp machine for each batch"):
		return p.machine(n.graph, n.differentiated)
	case p.has("machine", "plain") || p.isPlain():
		return G.NewLispMachine(n.graph)
	}
	return G.NewLispMachine(n.graph, p.Ring.VM(n.differentiated...))
}

func (p *program) machine(g *G.ExprGraph, weights G.Nodes, options ...G.VMOpt) G.VM {
	switch {
	case p.has("machine", "VM without weights"):
		options = append(options, p.Ring.VM())
	case !p.has("machine", "plain"):
		options = append(options, p.Ring.VM(weights...))
	case len(weights) > 0:
		options = append(options, G.BindDualValues(weights...))
	}

	// Go never collects a cycle with a finalizer, and the targets of Read close one. The finalizer is only for CUDA.
	vm := G.NewTapeMachine(g, options...)
	runtime.SetFinalizer(vm, nil)
	return vm
}

// run makes one more pass.
func run(vm G.VM) {
	vm.Reset()
	check(vm.RunAll())
}

// addFreezing changes which parts of the model learn, in the second epoch.
func (p *program) addFreezing() {
	thaw := func() {
		p.isFrozen = false
		if !p.has("steps", "thawed by another solver") {
			p.build(p.rows)
		}
		p.replaceSolvers()
	}

	switch p.Habits["steps"] {
	case "thawed by another solver", "thawed by another graph":
		p.add(BeforeEpoch, func() {
			if p.isFrozen && p.epoch == 1 {
				thaw()
			}
		})

	case "thawed in the body": // before the inputs are filled
		isDue := func() bool {
			return p.isFrozen && (p.count() >= Steps+1 || (p.training > 0 && p.has("trainings", "after a pretraining")))
		}
		p.in[BeforePass] = append([]func(){func() {
			if isDue() {
				thaw()
			}
		}}, p.in[BeforePass]...)
	}

	if p.has("norm", "frozen midway") {
		p.add(BeforeEpoch, func() {
			if p.epoch == 2 {
				check(p.net.norms[0].SetTraining(false))
			}
		})
	}
}
