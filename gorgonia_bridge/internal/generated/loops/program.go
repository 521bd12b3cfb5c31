package loops

import (
	"fmt"
	"iter"
	"math/rand"
	"strconv"

	G "gorgonia.org/gorgonia"
)

// A Ring has the methods of bridge.Ring that the programs call.
type Ring interface {
	BatchSize(n int) int
	VM(params ...*G.Node) G.VMOpt
	// Solver passes loss to bridge.Average under that name, unless it is nil.
	Solver(s G.Solver, loss *G.Value) G.Solver
	Epochs(n int) iter.Seq[int]
	Batches(n int) iter.Seq[int]
	Rand() *rand.Rand
	Current() bool
	Keep(name string, what any)
	Total(name string, number any)
	Metric(name string) float64
	Sum(n int, sums []float64, add func(b int, sums []float64))
	Once(f func())
	Save(write func() error)
}

// A Process is one run of a program.
type Process struct {
	Habits Habits
	Ring   Ring
	// Seeds select the initial weights of the first and the second model, unless the program seeds them itself.
	Seeds [2]int64
	// Visit is called at each Place. It may be nil.
	Visit func(Moment)
}

// A Moment is a Place in one step of one training.
type Moment struct {
	Training, Step int
	Place          Place
}

// A Place is a place in the program.
type Place string

// The first three places are in the body of the loop, in this order.
const (
	BeforePass  Place = "before the pass"
	BeforeStep  Place = "before Step"
	AfterStep   Place = "after Step"
	BeforeEpoch Place = "before an epoch"
	AfterEpoch  Place = "after an epoch"
	InSum       Place = "in Sum"
	InSave      Place = "in Save"
	AtEnd       Place = "at the end"
)

// Epochs and Steps are the lengths of a training and of an epoch.
const (
	Epochs = 4
	Steps  = 5
)

// A program is the state of a Process while it trains one model.
type program struct {
	Process
	result Result

	rows    int
	initial *rand.Rand
	data    *dataset

	// net is the graph of the next pass. variables has the last node of each name, whose value a later graph takes over.
	net       *network
	variables map[string]*G.Node
	solvers   []G.Solver
	// isFrozen is set while only the last layer is trained.
	isFrozen bool

	// training counts the loops over the epochs before this one. epoch and b are the variables of the loops.
	training, epoch, b int
	stops              bool
	// hasSeenEpoch is set if this process has run the body for the first batch of the epoch, and has missed none since.
	hasSeenEpoch bool
	// hasOwnWeights is set in the step that shows the Ring random weights. The peers have the same ones only after it.
	hasOwnWeights bool
	// loss is that of the last pass.
	loss G.Value

	// The habits add their code to these.
	in          map[Place][]func()
	isUpdateDue func() bool
}

// Run trains. The caller closes the Ring. As log.Fatal would, an error of a machine ends the program.
func (process Process) Run() (result Result, err error) {
	result = Result{}
	defer func() {
		switch cause := recover().(type) {
		case nil:
		case fatal:
			err = cause.error
		default:
			panic(cause)
		}
	}()

	p := process.newProgram(result, 0)
	switch process.Habits["trainings"] {
	case "after a pretraining":
		p.train(2)
		p.training++
		p.stops = false
		p.replaceSolvers()
		p.train(Epochs - 1)

	case "one for each of two models":
		p.train(2)
		p.pass(AtEnd)
		p = process.newProgram(result, 1)
		p.train(Epochs - 1)

	default:
		p.train(Epochs)
	}
	p.pass(AtEnd)
	return result, nil
}

func (process Process) newProgram(result Result, training int) *program {
	p := &program{Process: process, result: result, training: training, variables: map[string]*G.Node{}, in: map[Place][]func(){}}
	p.initial = rand.New(rand.NewSource(int64(training)))
	if p.has("start", "random") {
		p.initial.Seed(int64(training) + 2*p.Seeds[training])
	}

	p.rows, _ = strconv.Atoi(p.Habits["rows"])
	if !p.has("size", "a constant") {
		p.rows = p.Ring.BatchSize(p.rows)
	}
	p.data = p.newDataset(1, 4*Steps*p.rows)
	p.isFrozen = p.has("steps", "thawed by another solver", "thawed by another graph", "thawed in the body")

	if p.has("machine", "VM after Solver") {
		p.replaceSolvers()
	}
	p.addBuilding()
	if !p.has("machine", "VM after Solver") {
		p.replaceSolvers()
	}

	for _, add := range []func(){
		p.addOrder, p.addFeeding, p.addWeightWrites, p.addAverage, p.addTarget, p.addTemperature, p.addRecurrence, p.addTable,
		p.addFreezing, p.addCritic, p.addGradients, p.addUpdates, p.addRate,
		p.addTotals, p.addHistory, p.addHeldValues, p.addFirstScore, p.addEvaluation, p.addSaving,
	} {
		add()
	}
	p.add(AtEnd, func() { p.print("the model", p.model()...) })
	return p
}

func (p *program) has(habit string, forms ...string) bool { return p.Habits.Has(habit, forms...) }

func (p *program) add(place Place, f func()) { p.in[place] = append(p.in[place], f) }

// count is the number of batches in this training so far.
func (p *program) count() int { return p.epoch*Steps + p.b }

func (p *program) train(epochs int) {
	loop := p.Ring.Epochs
	if p.has("epochs", "counted") {
		loop = upTo
	}

	for p.epoch = range loop(epochs) {
		p.b, p.hasSeenEpoch = 0, false
		p.pass(BeforeEpoch)
		if p.has("trainings", "two calls in each epoch") {
			p.trainOn(0, 2)
			p.trainOn(2, Steps)
		} else {
			p.trainOn(0, Steps)
		}

		p.b = Steps - 1
		p.pass(AfterEpoch)
		if p.stops {
			break
		}
	}
}

// trainOn is one call of Batches.
func (p *program) trainOn(from, to int) {
	for b := range p.Ring.Batches(to - from) {
		p.hasSeenEpoch = p.Ring.Current() && (from+b == 0 || (p.hasSeenEpoch && from+b == p.b+1))
		p.b = from + b
		if p.breaks(BeforePass, Steps-1) {
			return
		}
		if p.skips() {
			continue
		}
		p.learn()
		if p.breaks(AfterStep, Steps-2) {
			return
		}
	}
	p.hasSeenEpoch = p.hasSeenEpoch && p.b == to-1
}

// breaks reports whether the body leaves the loop at this place. That happens in one batch of each epoch, or once, in the
// second epoch, to end the training.
func (p *program) breaks(place Place, b int) bool {
	if p.has("skipping", "end "+string(place)) && p.count() == Steps+b {
		p.stops = true
		return true
	}
	return p.has("skipping", "break "+string(place)) && p.b == b
}

func (p *program) skips() bool {
	return (p.has("skipping", "some steps") && p.count()%4 == 2) || (p.has("skipping", "first step") && p.b == 0)
}

// learn is the body of the loop.
func (p *program) learn() {
	p.hasOwnWeights = p.Habits.drawsWeightsForTheBody() && p.count() <= 1
	defer func() { p.hasOwnWeights = false }()

	p.pass(BeforePass)
	if p.has("building", "a machine for each batch", "a graph for each batch", "a Lisp machine for each batch") {
		p.net.vm = p.trainingMachine(p.net)
		defer p.net.vm.Close()
	}

	// ring.VM makes the pass without a Reset too.
	if p.has("reset", "before the pass") || (p.has("reset", "forgotten") && p.isPlain() && !p.has("machine", "plain")) {
		p.net.vm.Reset()
	}
	check(p.net.vm.RunAll())
	if p.has("building", "a Lisp machine for each batch") {
		p.loss = cloneOf(p.net.cost.Value())
	}

	if isNaN(p.loss) {
		zeroGradients(p.net.differentiated)
	} else {
		p.pass(BeforeStep)
		if p.isUpdateDue() {
			p.update()
		}
		p.pass(AfterStep)
	}

	if p.has("reset", "after Step") {
		p.net.vm.Reset()
	}
}

// pass runs the code that the habits have added at a place.
func (p *program) pass(place Place) {
	p.visit(place)
	call(p.in[place])
}

func (p *program) visit(place Place) {
	if p.Visit != nil {
		p.Visit(Moment{p.training, p.count(), place})
	}
}

// print records a line of the program's output, on every peer that is current.
func (p *program) print(name string, numbers ...float64) {
	p.record(name, Line{Numbers: numbers})
}

// printIfAble is print for a line that a late process or a dead one may leave out.
func (p *program) printIfAble(name string, numbers ...float64) {
	p.record(name, Line{Numbers: numbers, MayBeLost: true})
}

func (p *program) record(name string, line Line) {
	if p.Ring.Current() && !p.hasOwnWeights {
		line.Step = p.count()
		p.result[fmt.Sprintf("training %d: %s", p.training, name)] = line
	}
}

func call(all []func()) {
	for _, f := range all {
		f()
	}
}

// A fatal is the value of the panic with which a program ends on an error.
type fatal struct{ error }

func check(err error) {
	if err != nil {
		panic(fatal{err})
	}
}

func upTo(n int) iter.Seq[int] {
	return func(yield func(int) bool) {
		for i := 0; i < n && yield(i); i++ {
		}
	}
}
