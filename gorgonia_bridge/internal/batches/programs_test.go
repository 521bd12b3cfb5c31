package batches

import (
	"fmt"
	"iter"
	"math"
	"math/rand"
	"sync"

	G "gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/graph"
	ours "github.com/ringrun/ringrun/gorgonia_bridge/solver"
)

// The programs of the tests of Ring. Each also runs as plain Gorgonia.

const (
	programSamples = 48
	programRows    = 12
	programEpochs  = 4
)

// A process runs a program. ring is nil for plain Gorgonia.
type process struct {
	ring *Ring
	rows int
	// initial gives the initial weights, which differ between peers, as those of GlorotN do.
	initial *rand.Rand
	// onBody is called before each run of a body.
	onBody func(b int)
	// usesEpochs selects Ring.Epochs in place of a plain loop.
	usesEpochs bool
}

type ringProgram func(p *process) G.Nodes

// building serializes the construction of graphs: Gorgonia's type inference is not safe for concurrent use.
var building sync.Mutex

func must(err error) {
	if err != nil {
		panic(err)
	}
}

func (p *process) solver(s G.Solver) G.Solver {
	if p.ring != nil {
		p.ring.AddSolver(s, graph.SolverOptions{})
	}
	return s
}

// adding is the option of a machine whose passes add to the gradients, and replacing that of one whose passes replace them.
func (p *process) adding(weights ...*G.Node) G.VMOpt {
	if p.ring == nil {
		return G.BindDualValues(weights...)
	}
	return p.ring.VM(weights...)
}

func (p *process) replacing(...*G.Node) G.VMOpt {
	if p.ring == nil {
		return func(G.VM) {}
	}
	return p.ring.VM()
}

func (p *process) keep(name string, what any) {
	if p.ring != nil {
		p.ring.Keep(name, what)
	}
}

func (p *process) total(name string, number any) {
	if p.ring != nil {
		p.ring.Total(name, number)
	}
}

func (p *process) current() bool { return p.ring == nil || p.ring.Current() }

func (p *process) epochs(n int) iter.Seq[int] {
	if p.usesEpochs && p.ring != nil {
		return p.ring.Epochs(n)
	}
	return func(yield func(int) bool) {
		for epoch := 0; epoch < n && yield(epoch); epoch++ {
		}
	}
}

func (p *process) batches() iter.Seq[int] {
	return func(yield func(int) bool) {
		n := programSamples / p.rows
		if p.ring == nil {
			for b := 0; b < n && yield(b); b++ {
			}
			return
		}
		for b := range p.ring.Batches(n, here()) {
			p.onBody(b)
			if !yield(b) {
				return
			}
		}
	}
}

func randomTensor(random *rand.Rand, shape ...int) *tensor.Dense {
	d := tensor.New(tensor.WithShape(shape...), tensor.Of(tensor.Float64))
	for i := range d.Float64s() {
		d.Float64s()[i] = random.NormFloat64() / 2
	}
	return d
}

func dataOf(shape ...int) *tensor.Dense {
	return randomTensor(rand.New(rand.NewSource(int64(shape[0]))), append([]int{programSamples}, shape...)...)
}

func (p *process) weight(g *G.ExprGraph, name string, shape ...int) *G.Node {
	return G.NewTensor(g, tensor.Float64, len(shape), G.WithShape(shape...), G.WithName(name), G.WithValue(randomTensor(p.initial, shape...)))
}

func (p *process) input(g *G.ExprGraph, name string, shape ...int) *G.Node {
	return G.NewTensor(g, tensor.Float64, len(shape)+1, G.WithShape(append([]int{p.rows}, shape...)...), G.WithName(name))
}

func (p *process) let(x *G.Node, data *tensor.Dense, b int) {
	rows, err := data.Slice(G.S(b*p.rows, (b+1)*p.rows))
	must(err)
	must(G.Let(x, rows))
}

func layerOf(x, w *G.Node) *G.Node { return G.Must(G.Tanh(G.Must(G.Mul(x, w)))) }

func errorOf(a, b *G.Node) *G.Node { return G.Must(G.Mean(G.Must(G.Square(G.Must(G.Sub(a, b)))))) }

func machineFor(cost *G.Node, bind func(...*G.Node) G.VMOpt, weights ...*G.Node) G.VM {
	_, err := G.Grad(cost, weights...)
	must(err)
	return G.NewTapeMachine(cost.Graph(), bind(weights...))
}

func adam() G.Solver { return G.NewAdamSolver(G.WithLearnRate(0.02)) }

// stepOn ignores the error, as many programs do.
func stepOn(s G.Solver, weights ...*G.Node) { _ = s.Step(G.NodesToValueGrads(weights)) }

// An mlp has two layers.
type mlp struct {
	*process
	x, y    *G.Node
	xs, ys  *tensor.Dense
	weights G.Nodes
	cost    G.Value
	vm      G.VM
}

func (p *process) mlp(bind func(...*G.Node) G.VMOpt, names ...string) *mlp {
	building.Lock()
	defer building.Unlock()

	names = append(names, "", "")
	g := G.NewGraph()
	m := &mlp{process: p, x: p.input(g, "x", 5), y: p.input(g, "y", 2), xs: dataOf(5), ys: dataOf(2)}
	m.weights = G.Nodes{p.weight(g, names[0], 5, 3), p.weight(g, names[1], 3, 2)}
	cost := errorOf(layerOf(layerOf(m.x, m.weights[0]), m.weights[1]), m.y)
	G.Read(cost, &m.cost)
	m.vm = machineFor(cost, bind, m.weights...)
	return m
}

func (m *mlp) pass(b int) {
	m.vm.Reset()
	m.let(m.x, m.xs, b)
	m.let(m.y, m.ys, b)
	must(m.vm.RunAll())
}

func (m *mlp) epoch(s G.Solver, weights ...*G.Node) {
	for b := range m.batches() {
		m.pass(b)
		stepOn(s, weights...)
	}
}

func unnamedWithSchedule(p *process) G.Nodes {
	m := p.mlp(p.adding)
	s := p.solver(adam())
	for epoch := range p.epochs(programEpochs) {
		for b := range p.batches() {
			G.WithLearnRate(1 / float64(20+epoch*programSamples+b*p.rows))(s)
			m.pass(b)
			stepOn(s, m.weights...)
		}
	}
	return m.weights
}

func convnet(p *process) G.Nodes {
	building.Lock()
	g := G.NewGraph()
	x, y := p.input(g, "x", 2, 4, 4), p.input(g, "y", 2)
	weights := G.Nodes{p.weight(g, "filter", 3, 2, 3, 3), p.weight(g, "out", 12, 2)}
	h := G.Must(G.Rectify(G.Must(G.Conv2d(x, weights[0], tensor.Shape{3, 3}, []int{1, 1}, []int{1, 1}, []int{1, 1}))))
	h = G.Must(G.MaxPool2D(h, tensor.Shape{2, 2}, []int{0, 0}, []int{2, 2}))
	vm := machineFor(errorOf(layerOf(G.Must(G.Reshape(h, tensor.Shape{p.rows, 12})), weights[1]), y), p.adding, weights...)
	building.Unlock()

	m := &mlp{process: p, x: x, y: y, xs: dataOf(2, 4, 4), ys: dataOf(2), vm: vm}
	s := p.solver(ours.NewAdam())
	for range p.epochs(programEpochs) {
		m.epoch(s, weights...)
	}
	return weights
}

// headFirst leaves the random first layer alone at first, and has a new solver for each epoch.
func headFirst(p *process) G.Nodes {
	m := p.mlp(p.replacing)
	for range p.epochs(4) {
		m.epoch(p.solver(adam()), m.weights[1])
	}
	m.epoch(p.solver(adam()), m.weights...)
	return m.weights
}

func twoSolvers(p *process) G.Nodes {
	m := p.mlp(p.adding)
	first, second := p.solver(adam()), p.solver(G.NewMomentum(G.WithLearnRate(0.1)))
	for range p.epochs(programEpochs) {
		for b := range p.batches() {
			m.pass(b)
			stepOn(first, m.weights[0])
			stepOn(second, m.weights[1])
		}
	}
	return m.weights
}

// adversarial has a twin of the critic in the generator's graph, and gives the critic the generator's output as an input.
func adversarial(p *process) G.Nodes {
	building.Lock()
	cg, gg := G.NewGraph(), G.NewGraph()
	critic, generator := p.weight(cg, "critic", 3, 2), p.weight(gg, "generator", 5, 3)
	genuine, fake, noise := p.input(cg, "genuine", 3), p.input(cg, "fake", 3), p.input(gg, "noise", 5)
	criticVM := machineFor(G.Must(G.Mean(G.Must(G.Sub(layerOf(genuine, critic), layerOf(fake, critic))))), p.adding, critic)
	var generated G.Value
	output := layerOf(noise, generator)
	G.Read(output, &generated)
	generatorVM := machineFor(G.Must(G.Mean(layerOf(output, G.NodeFromAny(gg, critic.Value(), G.WithName("twin"))))), p.replacing, generator)
	building.Unlock()

	run := func(vm G.VM) {
		vm.Reset()
		must(vm.RunAll())
	}
	criticSolver, generatorSolver := p.solver(adam()), p.solver(adam())
	for range p.epochs(programEpochs) {
		for b := range p.batches() {
			p.let(noise, dataOf(5), b)
			p.let(genuine, dataOf(3), b)
			run(generatorVM)
			must(G.Let(fake, generated))
			run(criticVM)
			stepOn(criticSolver, critic)
			run(generatorVM)
			stepOn(generatorSolver, generator)
		}
	}
	return G.Nodes{critic, generator}
}

// layerByLayer trains each autoencoder on features that it computes with the previous one.
func layerByLayer(p *process) (all G.Nodes) {
	features := dataOf(5)
	for width := 5; width > 2; width-- {
		building.Lock()
		g := G.NewGraph()
		x := p.input(g, "x", width)
		weights := G.Nodes{p.weight(g, "", width, width-1), p.weight(g, "", width-1, width)}
		vm := machineFor(errorOf(layerOf(layerOf(x, weights[0]), weights[1]), x), p.adding, weights...)
		building.Unlock()

		m := &mlp{process: p, x: x, y: x, xs: features, ys: features, vm: vm}
		s := p.solver(adam())
		for range p.epochs(2) {
			m.epoch(s, weights...)
		}

		var err error
		features, err = features.MatMul(weights[0].Value().(tensor.Tensor))
		must(err)
		all = append(all, weights...)
	}
	return all
}

// characterRNN builds a graph for every batch, whose characters are constants, runs it with the Lisp machine, and
// releases its nodes.
func characterRNN(numberOf func(character int) int) ringProgram {
	const characters, hidden, length = 5, 3, 3
	return func(p *process) (result G.Nodes) {
		values := []*tensor.Dense{randomTensor(p.initial, characters, hidden), randomTensor(p.initial, hidden, hidden), randomTensor(p.initial, hidden, characters)}
		oneHot := func(g *G.ExprGraph, b, at int) *G.Node {
			d := tensor.New(tensor.WithShape(p.rows, characters), tensor.Of(tensor.Float64))
			for row := range p.rows {
				d.Float64s()[row*characters+numberOf((b*p.rows+row+at*at)%characters)] = 1
			}
			return g.AddNode(G.NewConstant(d, G.WithName(fmt.Sprint("character", at))))
		}

		s := p.solver(G.NewRMSPropSolver(G.WithLearnRate(0.01), G.WithClip(5)))
		for range p.epochs(programEpochs) {
			for b := range p.batches() {
				building.Lock()
				g := G.NewGraph()
				var weights G.Nodes
				for _, v := range values {
					weights = append(weights, G.NodeFromAny(g, v))
				}
				h := layerOf(oneHot(g, b, 0), weights[0])
				for at := 1; at < length; at++ {
					h = G.Must(G.Add(layerOf(oneHot(g, b, at), weights[0]), layerOf(h, weights[1])))
				}
				errorOf(layerOf(h, weights[2]), oneHot(g, b, length))
				err := G.NewLispMachine(g, p.lisp(weights...)).RunAll()
				building.Unlock()

				must(err)
				stepOn(s, weights...)
				for _, node := range weights {
					*node = G.Node{} // like ReturnNode, which would also damage Gorgonia's pools
				}
			}
		}

		for _, v := range values {
			result = append(result, G.NewConstant(v))
		}
		return result
	}
}

func (p *process) lisp(weights ...*G.Node) G.VMOpt {
	if p.ring == nil {
		return func(G.VM) {}
	}
	return p.ring.VM(weights...)
}

// foldsStopEarly trains two models, each until its loss has twice failed to halve.
func foldsStopEarly(p *process) (all G.Nodes) {
	for range 2 {
		m := p.mlp(p.replacing)
		s := p.solver(adam())
		best, failures := math.Inf(1), 0
		p.keep("best", &best)
		p.keep("failures", &failures)

		for range p.epochs(10) {
			if failures == 2 {
				break
			}
			m.epoch(s, m.weights...)
			if !p.current() {
				continue
			}
			if loss := m.evaluate(); loss < best/2 {
				best = loss
			} else {
				failures++
			}
		}
		all = append(all, m.weights...)
	}
	return all
}

func (m *mlp) evaluate() float64 {
	n := programSamples / m.rows
	sums := make([]float64, 1)
	add := func(b int, sums []float64) {
		m.pass(b)
		sums[0] += m.cost.Data().(float64) / float64(n)
	}

	if m.ring != nil {
		m.ring.Sum(n, sums, add)
		return sums[0]
	}
	for b := range n {
		add(b, sums)
	}
	return sums[0]
}

func skipsAndBreaks(p *process) G.Nodes {
	m := p.mlp(p.adding)
	s := p.solver(adam())
	for range p.epochs(programEpochs) {
		for b := range p.batches() {
			if b*p.rows < 12 {
				continue
			}
			if b*p.rows >= 36 {
				break
			}
			m.pass(b)
			stepOn(s, m.weights...)
		}
	}
	return m.weights
}

// accumulates makes one update for three batches, across the ends of the epochs.
func accumulates(p *process) G.Nodes {
	m := p.mlp(p.adding)
	s := p.solver(G.NewAdamSolver(G.WithLearnRate(0.02), G.WithBatchSize(3)))
	passes := 0
	p.keep("passes", &passes)

	for range p.epochs(programEpochs) {
		for b := range p.batches() {
			m.pass(b)
			passes++
			if passes%3 == 0 {
				stepOn(s, m.weights...)
			}
		}
	}
	return m.weights
}

// graphForEachBatch builds a graph and a tape machine in the body, on the same tensors.
func graphForEachBatch(p *process) (result G.Nodes) {
	values := []*tensor.Dense{randomTensor(p.initial, 5, 3), randomTensor(p.initial, 3, 2)}
	s := p.solver(adam())

	for range p.epochs(programEpochs) {
		for b := range p.batches() {
			building.Lock()
			g := G.NewGraph()
			m := &mlp{process: p, x: p.input(g, "x", 5), y: p.input(g, "y", 2), xs: dataOf(5), ys: dataOf(2)}
			m.weights = G.Nodes{G.NodeFromAny(g, values[0], G.WithName("in")), G.NodeFromAny(g, values[1], G.WithName("out"))}
			m.vm = machineFor(errorOf(layerOf(layerOf(m.x, m.weights[0]), m.weights[1]), m.y), p.adding, m.weights...)
			building.Unlock()

			m.pass(b)
			stepOn(s, m.weights...)
			must(m.vm.Close())
		}
	}
	return G.Nodes{G.NewConstant(values[0]), G.NewConstant(values[1])}
}

// machineForEachBatch keeps its graph, and fills the inputs before it creates a machine.
func machineForEachBatch(isLisp bool) ringProgram {
	return func(p *process) G.Nodes {
		building.Lock()
		g := G.NewGraph()
		x, y := p.weight(g, "x", p.rows, 5), p.weight(g, "y", p.rows, 2)
		weights := G.Nodes{p.weight(g, "in", 5, 3), p.weight(g, "out", 3, 2)}
		cost := errorOf(layerOf(layerOf(x, weights[0]), weights[1]), y)
		if !isLisp {
			_, err := G.Grad(cost, weights...)
			must(err)
		}
		building.Unlock()

		s := p.solver(adam())
		for range p.epochs(programEpochs) {
			for b := range p.batches() {
				copy(x.Value().Data().([]float64), dataOf(5).Float64s()[5*b*p.rows:])
				copy(y.Value().Data().([]float64), dataOf(2).Float64s()[2*b*p.rows:])

				var vm G.VM
				building.Lock()
				if isLisp {
					vm = G.NewLispMachine(g, p.lisp(weights...))
				} else {
					vm = G.NewTapeMachine(g, p.adding(weights...))
				}
				building.Unlock()

				must(vm.RunAll())
				stepOn(s, weights...)
			}
		}
		return weights
	}
}

// withBody returns a program of two epochs.
func withBody(body func(m *mlp, s G.Solver, epoch, b int)) ringProgram {
	return func(p *process) G.Nodes {
		m := p.mlp(p.adding)
		s := p.solver(adam())
		for epoch := range p.epochs(2) {
			for b := range p.batches() {
				body(m, s, epoch, b)
			}
		}
		return m.weights
	}
}

func withEpochs(program ringProgram) ringProgram {
	return func(p *process) G.Nodes {
		p.usesEpochs = true
		return program(p)
	}
}

func constantOf(values ...float64) *G.Node {
	return G.NewConstant(tensor.New(tensor.WithBacking(values)))
}

var ringPrograms = map[string]ringProgram{
	"unnamed weights and a schedule": unnamedWithSchedule,
	"convnet":                        convnet,
	"head first":                     headFirst,
	"two solvers":                    twoSolvers,
	"adversarial":                    adversarial,
	"layer by layer":                 layerByLayer,
	"character RNN":                  characterRNN(func(c int) int { return c }),
	"folds that stop early":          foldsStopEarly,
	"accumulation":                   accumulates,
	"a graph for each batch":         graphForEachBatch,
	"a tape machine for each batch":  machineForEachBatch(false),
	"a Lisp machine for each batch":  machineForEachBatch(true),
	"continue and break":             skipsAndBreaks,
}
