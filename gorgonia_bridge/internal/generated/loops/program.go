package loops

import (
	"iter"
	"math/rand"
	"strconv"
	"sync"

	G "gorgonia.org/gorgonia"
)

// A Ring has the methods of bridge.Ring that the programs call.
type Ring interface {
	BatchSize(n int) int
	VM(params ...*G.Node) G.VMOpt
	Solver(s G.Solver) G.Solver
	Epochs(n int) iter.Seq[int]
	Batches(n int) iter.Seq[int]
	Rand() *rand.Rand
	Current() bool
	Keep(name string, what any)
	Total(name string, number any)
	Sum(n int, sums []float64, add func(b int, sums []float64))
	Once(f func())
}

// A Process is one run of a program.
type Process struct {
	Habits Habits
	Ring   Ring
	// Peer selects the initial weights, unless the program seeds them.
	Peer int
	// HasLauncher is false if options may be applied to the result of Ring.Solver.
	HasLauncher bool
	// Visit is called at each Place of the body. It may be nil.
	Visit func(Place)
}

// A Place is a place in the body of the loop.
type Place int

// The places, in their order.
const (
	BeforePass Place = iota
	BeforeStep
	AfterStep
	places
)

// A Result has the final tensors and the printed numbers of a process, by their names.
type Result map[string][]float64

// Epochs and Steps are the lengths of the training and of an epoch.
const (
	Epochs = 3
	Steps  = 5
)

// building serializes the construction of graphs: Gorgonia's type inference is not safe for concurrent use.
var building sync.Mutex

// A program is the state of a Process.
type program struct {
	Process
	result Result

	// rows are those of a step, and size those of a batch.
	rows, size int
	initial    *rand.Rand
	data       *dataset

	net *network
	vm  G.VM
	// own are the program's solvers, and solvers the results of Ring.Solver.
	own, solvers []G.Solver

	// epoch and b are the variables of the loops.
	epoch, b int
	stops    bool

	// The habits add their code here.
	in                      [places][]func()
	beforeEpoch, afterEpoch []func()
	betweenSteps, atEnd     []func()
}

// Run trains. The caller closes the Ring.
func (process Process) Run() Result {
	p := &program{Process: process, result: Result{}, initial: rand.New(rand.NewSource(0))}
	if p.has("start", "random") {
		p.initial.Seed(int64(p.Peer))
	}
	p.rows, _ = strconv.Atoi(p.Habits["rows"])
	p.size = p.Ring.BatchSize(p.rows)

	p.build()
	p.train()
	for _, f := range p.atEnd {
		f()
	}
	return p.result
}

func (p *program) has(habit, form string) bool { return p.Habits[habit] == form }

func (p *program) add(place Place, f func()) { p.in[place] = append(p.in[place], f) }

// step is the number of the plain program's batch, and count that of its steps so far.
func (p *program) step() int  { return p.b * p.size / p.rows }
func (p *program) count() int { return p.epoch*Steps + p.step() }

func (p *program) build() {
	building.Lock()
	defer building.Unlock()

	p.data = p.newDataset(1, Steps*p.rows)
	p.net = p.newTrainingNetwork()
	p.addOrder()
	p.addWeightWrites()
	p.addAverage()
	p.addTarget()
	p.addTemperature()
	p.addRecurrence()
	p.addGradients()

	if p.has("machine", "VM after Solver") {
		p.addSolvers()
	}
	p.vm = p.machine(p.net.graph, p.net.weights)
	if p.solvers == nil {
		p.addSolvers()
	}

	p.addRate()
	p.addTotals()
	p.addEvaluation()
	p.addKeptResults()
	p.atEnd = append(p.atEnd, p.reportModel)
}

func (p *program) machine(g *G.ExprGraph, weights G.Nodes, options ...G.VMOpt) G.VM {
	switch {
	case !p.has("machine", "plain"):
		options = append(options, p.Ring.VM(weights...))
	case len(weights) > 0:
		options = append(options, G.BindDualValues(weights...))
	}
	return G.NewTapeMachine(g, options...)
}

func (p *program) train() {
	epochs := p.Ring.Epochs
	if p.has("epochs", "counted") {
		epochs = upTo
	}

	for p.epoch = range epochs(Epochs) {
		call(p.beforeEpoch)
		for p.b = range p.Ring.Batches(Steps * p.rows / p.size) {
			if p.breaks("before the pass", Steps-1) {
				break
			}
			if p.skips() {
				continue
			}
			p.learn()
			if p.breaks("after Step", Steps-2) {
				break
			}
		}

		call(p.afterEpoch)
		if p.stops {
			break
		}
	}
}

// breaks reports whether the body leaves the loop at this place. That happens in one step of each epoch, or once, in the
// second epoch, to end the training.
func (p *program) breaks(place string, step int) bool {
	if p.has("skipping", "end "+place) && p.count() == Steps+step {
		p.stops = true
		return true
	}
	return p.has("skipping", "break "+place) && p.step() == step
}

func (p *program) skips() bool {
	return (p.has("skipping", "some steps") && p.count()%4 == 2) || (p.has("skipping", "first step") && p.step() == 0)
}

// learn is the body of the loop.
func (p *program) learn() {
	p.feed(p.net, p.data, p.b)
	p.pass(BeforePass)
	run(p.vm)
	p.pass(BeforeStep)

	for i, solver := range p.solvers {
		weights := p.weightsOf(i)
		if i > 0 {
			call(p.betweenSteps)
		}
		if i > 0 && p.has("steps", "a pass for each layer") {
			zeroGradients(weights)
			run(p.vm)
			zeroGradients(p.weightsOf(0))
		}
		_ = solver.Step(G.NodesToValueGrads(weights)) // many programs ignore the error
	}
	p.pass(AfterStep)
}

func (p *program) pass(place Place) {
	if p.Visit != nil {
		p.Visit(place)
	}
	call(p.in[place])
}

// print records a line of the program's output.
func (p *program) print(name string, numbers ...float64) {
	if p.Ring.Current() {
		p.result[name] = numbers
	}
}

func (p *program) reportModel() {
	p.print("weights", valuesOf(p.net.weights)...)
	for i, op := range p.net.norms {
		mean, variance := op.Stats()
		p.print("statistics "+strconv.Itoa(i), append(floatsOf(mean), floatsOf(variance)...)...)
	}
}

func call(all []func()) {
	for _, f := range all {
		f()
	}
}

func run(vm G.VM) {
	vm.Reset()
	check(vm.RunAll())
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func upTo(n int) iter.Seq[int] {
	return func(yield func(int) bool) {
		for i := 0; i < n && yield(i); i++ {
		}
	}
}
