package graphs

import (
	"context"
	"fmt"
	"reflect"
	"runtime/debug"
	"slices"
	"unsafe"

	"gonum.org/v1/gonum/blas/gonum"
	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	bridge "github.com/ringrun/ringrun/gorgonia_bridge"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/blocking"
)

// A record has copies of all that a program has seen in a run. It refers to no tensor, because that would count as
// keeping the tensor.
type record struct {
	seen map[observation]array

	// isOverwritten marks the values of nodes that a later op has used for its own result.
	isOverwritten map[observation]bool

	// err is the error or the panic that has ended the run, if any.
	err error
}

// An observation is one thing that the program looks at.
type observation struct {
	kind  observationKind
	value *value
	pass  int
}

type observationKind string

const (
	nodeValue observationKind = "the value"
	readValue observationKind = "the result of Read"

	// gradientValue is what the pass has added to the gradient of a weight.
	gradientValue observationKind = "the gradient"

	// innerGradient is the gradient of a result.
	innerGradient observationKind = "the inner gradient"

	// These are 1 for a change, and should be 0. A leaf is compared before and after the pass, with the gaps of a view. A
	// tensor that is kept is compared after its pass and after the last one.
	leafChange         observationKind = "the change"
	keptChange         observationKind = "the later change of the kept value"
	keptGradientChange observationKind = "the later change of the kept gradient node"
)

func (o observation) String() string {
	return fmt.Sprintf("%s of %s in pass %d", o.kind, o.value.name, o.pass)
}

// A machine is a graph that has been built, with its tape machine and the variables of the program.
type machine struct {
	*graph
	record

	// isPlain is set for Gorgonia's own machine. It gets flat tensors in place of other views, which it would misread.
	// Some of its ops would also panic on a goroutine of their own, and end the process.
	isPlain bool

	vm    gorgonia.VM
	nodes map[*value]*gorgonia.Node

	// setUps run after the tape machine has been created, since that resets the modes of ops.
	setUps []func() error

	owners map[*value]gorgonia.Value // of the memory of the leaves
	read   map[*value]*gorgonia.Value
	kept   map[observation]gorgonia.Value
}

// runPlain runs a graph with Gorgonia alone.
func runPlain(g *graph) record {
	gorgonia.Use(gonum.Implementation{})
	return run(g, func(m *machine) {
		m.isPlain = true
		m.start(func(params ...*gorgonia.Node) gorgonia.VMOpt {
			if len(params) == 0 {
				return func(gorgonia.VM) {} // BindDualValues would bind all nodes
			}
			return gorgonia.BindDualValues(params...)
		})
		for pass := range g.passes {
			m.runPass(pass)
		}
	})
}

// runWithRing runs a graph as a wrapped program does without a launcher.
func runWithRing(g *graph) record {
	defer gorgonia.Use(gonum.Implementation{})
	defer blocking.Use(g.blocking)()
	return run(g, func(m *machine) {
		ring, err := bridge.JoinRing(context.Background())
		check(err)
		m.start(ring.VM)

		for pass := 0; pass < len(g.passes); {
			if !g.passes[pass].isInBatches {
				m.runPass(pass)
				pass++
				continue
			}
			for range ring.Batches(len(where(g.passes, isInBatches))) {
				m.runPass(pass)
				pass++
			}
		}
		check(ring.Close())
	})
}

func isInBatches(p pass) bool { return p.isInBatches }

// run turns a panic of the program into the error of the record. Gorgonia panics on many operands.
func run(g *graph, program func(m *machine)) (r record) {
	m := &machine{
		graph:  g,
		record: record{seen: make(map[observation]array), isOverwritten: make(map[observation]bool)},
		nodes:  make(map[*value]*gorgonia.Node),
		owners: make(map[*value]gorgonia.Value),
		read:   make(map[*value]*gorgonia.Value),
		kept:   make(map[observation]gorgonia.Value),
	}
	defer func() {
		if cause := recover(); cause != nil {
			r.err = fmt.Errorf("%v\n%s", cause, debug.Stack())
		}
	}()

	program(m)
	for o, v := range m.kept {
		m.seen[o] = changeOf(v, m.seen[o])
	}
	check(m.vm.Close())
	return m.record
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

// start builds the graph and creates the tape machine.
func (m *machine) start(option func(params ...*gorgonia.Node) gorgonia.VMOpt) {
	g := gorgonia.NewGraph()
	var trained, params gorgonia.Nodes
	for _, v := range m.values {
		n := m.newNode(g, v)
		m.nodes[v] = n
		if !slices.Equal(n.Shape(), v.shape) {
			panic(fmt.Sprintf("the node of %s has the shape %v", v.name, n.Shape()))
		}

		if isTrained(v) {
			trained = append(trained, n)
		}
		if v.isParam() {
			params = append(params, n)
		}
		if v.isRead {
			m.read[v] = new(gorgonia.Value)
			gorgonia.Read(n, m.read[v])
		}
	}

	if m.loss != nil {
		_, err := gorgonia.Grad(m.nodes[m.loss], trained...)
		check(err)
	}

	options := []gorgonia.VMOpt{option(params...)}
	if m.watchesInf {
		options = append(options, gorgonia.WithInfWatch())
	}
	m.vm = gorgonia.NewTapeMachine(g, options...)
	for _, setUp := range m.setUps {
		check(setUp())
	}
}

func (v *value) isParam() bool { return v.gradient == bound || v.gradient == supplied }

func (m *machine) newNode(g *gorgonia.ExprGraph, v *value) *gorgonia.Node {
	switch v.role {
	case result:
		var operands gorgonia.Nodes
		for _, x := range v.operands {
			operands = append(operands, m.nodes[x])
		}
		return gorgonia.Must(v.build(m, operands))
	case constant:
		m.owners[v] = valueOf(m.dtype, v.want[0])
		return g.AddNode(gorgonia.NewConstant(m.owners[v], gorgonia.WithName(v.name)))
	}

	options := []gorgonia.NodeConsOpt{gorgonia.WithName(v.name), gorgonia.WithShape(v.shape...)}
	if m.hasFirstValue(v) {
		options = append(options, gorgonia.WithValue(valueOf(m.dtypeOf(v), v.want[0])))
	}
	if v.gradient == supplied {
		options = append(options, gorgonia.WithGrad(valueOf(m.dtype, v.want[1]))) // any numbers
	}
	return gorgonia.NewTensor(g, m.dtypeOf(v), len(v.shape), options...)
}

func (m *machine) dtypeOf(v *value) tensor.Dtype {
	if v.role == indices {
		return tensor.Int
	}
	return m.dtype
}

func (m *machine) runPass(pass int) {
	before := make(map[*value]array)
	gradientsBefore := make(map[*value]array)
	for _, v := range m.values {
		if v.feeds != nil {
			m.feed(v, pass)
		}
		before[v] = arrayOf(m.owners[v])
		if isTrained(v) {
			gradientsBefore[v] = m.prepareGradient(v, pass)
		}
	}

	check(runAll(m.vm))

	m.observe(pass, before, gradientsBefore)
	m.vm.Reset()
}

// observe records what a pass has computed. It gets the leaves and the gradients of the weights from before the pass.
func (m *machine) observe(pass int, before, gradientsBefore map[*value]array) {
	writers := lastWriters(m.nodes[m.values[0]].Graph())
	look := func(o observation, n *gorgonia.Node) {
		m.seen[o] = arrayOf(n.Value())
		if d, ok := n.Value().(*tensor.Dense); ok {
			m.isOverwritten[o] = writers[d.Uintptr()] > n.ID()
		}
	}

	for _, v := range m.values {
		n := m.nodes[v]
		if isResult(v) {
			look(observation{nodeValue, v, pass}, n)
		} else {
			m.seen[observation{leafChange, v, pass}] = changeOf(m.owners[v], before[v])
		}
		if v.isRead {
			m.seen[observation{readValue, v, pass}] = arrayOf(*m.read[v])
		}
		if isTrained(v) {
			gradient, err := n.Grad()
			check(err)
			m.seen[observation{gradientValue, v, pass}] = difference(arrayOf(gradient), gradientsBefore[v])
		}

		if v.isInspected && n.Deriv() != nil { // Gorgonia may have bypassed the node, as in Log(Sigmoid(x))
			look(observation{innerGradient, v, pass}, n.Deriv())
		}

		if pass >= v.keptFrom {
			m.keep(observation{keptChange, v, pass}, n.Value())
		}
		if pass >= v.gradientKeptFrom {
			m.keep(observation{keptGradientChange, v, pass}, n.Deriv().Value())
		}
	}
}

// lastWriters returns, for the memory of each tensor, the ID of the last node that has been computed into it.
func lastWriters(g *gorgonia.ExprGraph) map[uintptr]int64 {
	writers := make(map[uintptr]int64)
	for _, n := range g.AllNodes() {
		d, isTensor := n.Value().(*tensor.Dense)
		_, isBinary := n.Op().(gorgonia.BinaryOp)
		if isTensor && isBinary {
			writers[d.Uintptr()] = max(writers[d.Uintptr()], n.ID())
		}
	}
	return writers
}

// feed gives a leaf its numbers for a pass.
func (m *machine) feed(v *value, pass int) {
	n := m.nodes[v]
	switch {
	case v.feeds[pass] == inPlace:
	case pass == 0 && v.feeds[0] == whole && n.Value() != nil:
		m.owners[v] = n.Value() // this tensor has the engine of the machine, which passes it on to the gradient
	case len(v.shape) == 0:
		m.owners[v] = scalarOf(m.dtype, 0)
		check(gorgonia.Let(n, m.owners[v]))
	default:
		layout := v.feeds[pass]
		if m.isPlain && layout != rows {
			layout = whole
		}
		view, owner := newView(m.dtypeOf(v), v.shape, layout)
		m.owners[v] = owner
		check(gorgonia.Let(n, view))
	}
	store(n.Value(), v.want[pass])
}

// prepareGradient zeroes the gradient of a weight, unless the pass accumulates. It returns what the machine will add to.
func (m *machine) prepareGradient(w *value, pass int) array {
	hasGradient := w.gradient == supplied || (w.gradient == bound && pass > 0)
	if !hasGradient {
		return zeros(w.shape)
	}

	gradient, err := m.nodes[w].Grad()
	check(err)
	if !m.passes[pass].accumulates {
		store(gradient, zeros(w.shape))
	}
	return arrayOf(gradient)
}

func (m *machine) keep(o observation, v gorgonia.Value) {
	m.kept[o] = v
	m.seen[o] = arrayOf(v)
}

// changeOf returns a scalar: 1 if a value differs from an earlier copy, and else 0. A NaN equals itself.
func changeOf(v gorgonia.Value, before array) array {
	now := arrayOf(v)
	isSame := slices.Compare(now.data, before.data) == 0 && slices.Equal(now.shape, before.shape)
	return array{data: []float64{oneIf(!isSame)}}
}

// difference returns a - b in the shape of a, or an array without data if the sizes differ.
func difference(a, b array) array {
	if len(a.data) != len(b.data) || a.data == nil {
		return array{}
	}
	return a.with(b.reshaped(a.shape), subtract)
}

// runAll is RunAll, except that a panic of an op reaches the caller. RunAll runs the instructions on a goroutine of its
// own, where a panic would end the process. Here it finds them done, and only finishes the pass.
func runAll(vm gorgonia.VM) error {
	failure := make(chan error, 1)
	runInstructions(reflect.ValueOf(vm).UnsafePointer(), failure, make(chan struct{}, 1))
	if len(failure) > 0 {
		return <-failure
	}
	return vm.RunAll()
}

//go:linkname runInstructions gorgonia.org/gorgonia.(*tapeMachine).runall
func runInstructions(machine unsafe.Pointer, failure chan error, done chan struct{})
