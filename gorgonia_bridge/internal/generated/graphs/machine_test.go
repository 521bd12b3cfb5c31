package graphs

import (
	"fmt"
	"reflect"
	"runtime/debug"
	"slices"
	"strings"
	"unsafe"

	"gonum.org/v1/gonum/blas/gonum"
	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/blas"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/blocking"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/divide"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/divide/dividetest"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/readable"
)

// A record has copies of all that a program has seen in a run. A node that was hidden has no entry.
type record struct {
	seen map[observation]array

	// isOverwritten marks the values of nodes that a later op has used for its own result.
	isOverwritten map[observation]bool

	// plans has that of each pass that was divided.
	plans []*divide.Plan
	// hasFactors is set if the peers have computed a gradient from its factors in one of these.
	hasFactors bool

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

	// statistics are the running mean and variance of batch norm.
	statistics observationKind = "the statistics"

	// These are 1 for a change, and should be 0. A leaf is compared before and after the pass, with the gaps of a view. A
	// value is kept without a copy, and compared after its pass and after the last one.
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
	kind machineKind

	vm    gorgonia.VM
	peer  dividetest.Peer
	nodes map[*value]*gorgonia.Node
	norms map[*gorgonia.Node]*gorgonia.BatchNormOp

	// setUps run after the tape machine has been created, since that resets the modes of ops.
	setUps       []func() error
	beforePasses []func(pass int) error

	owners map[*value]gorgonia.Value // of the memory of the leaves
	read   map[*value]*gorgonia.Value
	kept   map[observation]gorgonia.Value

	// These have the leaves and the gradients of the weights from before the current pass.
	before, gradientsBefore map[*value]array
}

type machineKind int

const (
	// plain is Gorgonia's own machine. It gets flat tensors in place of other views, which it would misread. Some of its ops
	// would also panic on a goroutine of their own, and end the process.
	plain machineKind = iota
	// refitted is that after blas.Refit, which hands its gradients over as a machine with Bridge.VM does.
	refitted
	// takenOver has divide.Option.
	takenOver
)

// runAlone runs a graph on one machine.
func runAlone(g *graph, kind machineKind) record {
	return run(g, kind, 1, func(all []*machine, _ pass) error {
		if kind != plain {
			return all[0].vm.RunAll()
		}
		return runAll(all[0].vm)
	})[0]
}

// runDivided runs a graph on all its peers.
func runDivided(g *graph) []record {
	return run(g, takenOver, g.peers, func(all []*machine, p pass) error {
		var peers []*dividetest.Peer
		var vms []gorgonia.VM
		for _, m := range all {
			peers, vms = append(peers, &m.peer), append(vms, m.vm)
		}

		err := dividetest.Run(peers, vms, p.attempts...)
		if err == nil && p.attempts != nil {
			all[0].plans = append(all[0].plans, peers[0].Machine.Plan())
			all[0].hasFactors = all[0].hasFactors || (peers[0].Gathered > 0 && len(peers[0].Part.Summed()) < len(peers[0].Machine.Plan().Gradients))
		}
		return err
	})
}

// run makes the passes on some machines. It turns a panic into a single record with an error: Gorgonia panics on many operands.
func run(g *graph, kind machineKind, machines int, runPass func(all []*machine, p pass) error) (records []record) {
	if kind != plain {
		gorgonia.Use(blas.Implementation{})
		defer gorgonia.Use(gonum.Implementation{})
		defer blocking.Use(g.blocking)()
	}
	defer func() {
		if cause := recover(); cause != nil {
			records = []record{{err: fmt.Errorf("%v\n%s", cause, debug.Stack())}}
		}
	}()

	var all []*machine
	for range machines {
		all = append(all, newMachine(g, kind))
	}
	for i, p := range g.passes {
		for _, m := range all {
			m.prepare(i)
		}
		check(runPass(all, p))
		for _, m := range all {
			m.observe(i)
			m.vm.Reset()
		}
	}

	for _, m := range all {
		for o, v := range m.kept {
			m.seen[o] = changeOf(v, m.seen[o])
		}
		check(m.vm.Close())
		records = append(records, m.record)
	}
	return records
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func newMachine(g *graph, kind machineKind) *machine {
	m := &machine{
		graph:  g,
		record: record{seen: make(map[observation]array), isOverwritten: make(map[observation]bool)},
		kind:   kind,
		nodes:  make(map[*value]*gorgonia.Node),
		norms:  make(map[*gorgonia.Node]*gorgonia.BatchNormOp),
		owners: make(map[*value]gorgonia.Value),
		read:   make(map[*value]*gorgonia.Value),
		kept:   make(map[observation]gorgonia.Value),
	}
	built, params := m.build()

	var options []gorgonia.VMOpt
	switch {
	case kind == takenOver:
		options = append(options, m.peer.Option(params...))
	case len(params) > 0: // without a list it would bind all nodes
		options = append(options, gorgonia.BindDualValues(params...))
	}
	if m.watchesInf {
		options = append(options, gorgonia.WithInfWatch())
	}

	m.vm = gorgonia.NewTapeMachine(built, options...)
	if kind == refitted {
		check(blas.Refit(m.vm, nil))
	}
	for _, setUp := range m.setUps {
		check(setUp())
	}
	return m
}

// build returns the Gorgonia graph, and the weights that the program gives to its machine.
func (m *machine) build() (g *gorgonia.ExprGraph, params gorgonia.Nodes) {
	g = gorgonia.NewGraph()
	var trained gorgonia.Nodes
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

	if m.hasSet {
		gorgonia.Set(m.nodes[m.values[0]], m.nodes[m.values[len(m.values)-1]])
	}
	if m.loss != nil {
		_, err := gorgonia.Grad(m.nodes[m.loss], trained...)
		check(err)
	}

	for _, v := range m.values {
		if gradient := m.nodes[v].Deriv(); v.isGradientRead && gradient != nil {
			gorgonia.Read(gradient, new(gorgonia.Value))
		}
	}
	return g, params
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

// prepare does what the program does before a pass.
func (m *machine) prepare(pass int) {
	m.peer.Seed = uint64(pass)
	m.before, m.gradientsBefore = make(map[*value]array), make(map[*value]array)
	for _, v := range m.values {
		if v.feeds != nil {
			m.feed(v, pass)
		}
		m.before[v] = arrayOf(m.owners[v])
		if isTrained(v) {
			m.gradientsBefore[v] = m.prepareGradient(v, pass)
		}
	}

	for _, f := range m.beforePasses {
		check(f(pass))
	}
}

// observe records what a pass has computed.
func (m *machine) observe(pass int) {
	writers := lastWriters(m.nodes[m.values[0]].Graph())
	look := func(o observation, n *gorgonia.Node, isRead bool) {
		if readable.IsStandIn(n.Value()) {
			checkHidden(o, n, isRead || m.loss == nil)
			return
		}

		m.seen[o] = arrayOf(n.Value())
		if d, ok := n.Value().(*tensor.Dense); ok && m.kind == plain {
			m.isOverwritten[o] = writers[d.Uintptr()] > n.ID()
		}
	}

	for _, v := range m.values {
		n := m.nodes[v]
		if isResult(v) {
			look(observation{nodeValue, v, pass}, n, v.isRead)
			m.keep(observation{keptChange, v, pass}, n)
		} else {
			m.seen[observation{leafChange, v, pass}] = changeOf(m.owners[v], m.before[v])
		}
		if v.isRead {
			m.seen[observation{readValue, v, pass}] = arrayOf(*m.read[v])
		}
		if v.statistics != nil {
			mean, variance := m.norms[n].Stats()
			m.seen[observation{statistics, v, pass}] = joined(arrayOf(mean), arrayOf(variance))
		}
		if v.isInspected && n.Deriv() != nil { // Gorgonia may have bypassed the node, as in Log(Sigmoid(x))
			look(observation{innerGradient, v, pass}, n.Deriv(), v.isGradientRead)
		}
		if isTrained(v) {
			m.observeGradient(v, pass)
		}
	}
}

func (m *machine) observeGradient(w *value, pass int) {
	gradient, err := m.nodes[w].Grad()
	check(err)
	m.seen[observation{gradientValue, w, pass}] = difference(arrayOf(gradient), m.gradientsBefore[w])

	// The node may show the gradient to which the pass has added, if that was zero. A refitted machine reuses its memory.
	if m.kind == takenOver && (!w.isParam() || m.gradientsBefore[w].norm() != 0) {
		m.keep(observation{keptGradientChange, w, pass}, m.nodes[w].Deriv())
	}
}

// checkHidden panics if a node with a stand-in should have a value, or does not refuse to give one.
func checkHidden(o observation, n *gorgonia.Node, mustBeReadable bool) {
	if v := n.Value(); mustBeReadable || n.IsScalar() || !slices.Equal(v.Shape(), n.Shape()) {
		panic(fmt.Sprintf("%v is hidden, with the shape %v", o, v.Shape()))
	}

	defer func() {
		if cause, _ := recover().(string); !strings.Contains(cause, "gorgonia.Read") {
			panic(fmt.Sprintf("%v is hidden, but Data has panicked with %q", o, cause))
		}
	}()
	n.Value().Data()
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
		if m.kind == plain && layout != rows {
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

// keep holds the value of a node. Our machines promise to leave it alone.
func (m *machine) keep(o observation, n *gorgonia.Node) {
	if v := n.Value(); m.kind != plain && !n.IsVar() && !readable.IsStandIn(v) {
		m.kept[o] = v
		m.seen[o] = arrayOf(v)
	}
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
