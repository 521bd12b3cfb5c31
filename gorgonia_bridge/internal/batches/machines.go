package batches

import (
	"cmp"
	"slices"

	"gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/divide"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/graph"
)

// VM implements the method of bridge.Ring.
func (r *Ring) VM(params ...*gorgonia.Node) gorgonia.VMOpt {
	if r.plain != nil {
		return plainVM(params)
	}

	// A program may use one option for several machines.
	params = slices.Clone(params)
	return func(vm gorgonia.VM) {
		m := &machine{ring: r}
		hooks := divide.Hooks{
			Created: func(created *divide.Machine) { m.register(created, params) },
			Run:     func(*divide.Machine) error { return m.run() },
		}
		divide.Option(params, hooks)(vm)
	}
}

// A machine is one with the option VM. Only the program keeps it alive.
type machine struct {
	*divide.Machine
	ring *Ring

	// weights are those in the state whose gradients it computes, and weightNodes their nodes.
	weights     []*variable
	weightNodes gorgonia.Nodes
	// hasNamedWeights is set if these are the arguments of VM.
	hasNamedWeights bool
	// others are the remaining variables of its graph, with their keys.
	others []input
	// norms are the ops of batch norm in its graph, and modes watches those and Dropout.
	norms []*gorgonia.BatchNormOp
	modes modeWatch

	// layout describes the gradients of a divided pass, or is 0 before the first. homes is their memory outside of sums.
	layout uint64
	homes  ownHomes
	// summed is the layout of those that its last part has not computed from factors.
	summed struct {
		part   *divide.Part
		layout uint64
	}
}

type input struct {
	node *gorgonia.Node
	key  string
}

func (m *machine) register(created *divide.Machine, params gorgonia.Nodes) {
	r := m.ring
	m.Machine = created
	g := m.Graph()
	m.norms = normsOf(g)

	// A Lisp machine has no graph of gradients, so only its arguments show that it trains.
	roles := graphRoles{trains: m.Trains() || (m.IsLisp() && len(params) > 0)}
	if roles.trains {
		r.passes.Lock()
		defer r.passes.Unlock()
		r.seesPasses = r.seesPasses || !m.IsLisp()
		r.recent.handOver(m)
		r.norms.add(m)
		m.modes.begin(m)
	}
	if r.isAlone {
		return
	}

	if roles.trains {
		m.findWeights(params)
		roles.weights, roles.own = m.weightNodes, m.ownRows()
	}
	m.weights = r.state.variables.addGraph(g, roles)
	if at := r.origin(); m.IsLisp() && roles.trains && at.InBody && !at.isSolo {
		r.call.step.lisp = m
		r.state.variables.noteTrained(m.weights)
	}
}

// findWeights takes each variable with a gradient and a value for a weight, unless the program has named them. That may include
// an input, which only costs time: whether a variable is divided does not show what it is.
func (m *machine) findWeights(params gorgonia.Nodes) {
	m.hasNamedWeights = len(params) > 0
	isWeight := map[*gorgonia.Node]bool{}
	for _, node := range params {
		if !isWeight[node] && node.Graph() == m.Graph() && node.IsVar() {
			isWeight[node] = true
			m.weightNodes = append(m.weightNodes, node)
		}
	}

	for _, node := range m.Graph().AllNodes() {
		if !node.IsVar() || isWeight[node] {
			continue
		}

		if !m.hasNamedWeights && node.Deriv() != nil && node.Value() != nil {
			m.weightNodes = append(m.weightNodes, node)
		} else {
			m.others = append(m.others, input{node, graph.KeyOf(node)})
		}
	}
}

// ownRows returns the variables that must not pass from one peer to another.
func (m *machine) ownRows() map[*gorgonia.Node]bool {
	if !m.ring.RandomInputs || m.IsLisp() {
		return nil
	}

	own := map[*gorgonia.Node]bool{}
	for _, v := range m.Plan().Variables {
		own[v.Node] = v.IsCut
	}
	for _, node := range m.weightNodes {
		delete(own, node)
	}
	return own
}

// run takes the place of RunAll.
func (m *machine) run() error {
	r := m.ring
	seed := r.noise.next(m.Evaluates())
	if !m.Trains() {
		if err := r.norms.checkCopied(m); err != nil {
			r.Fail(err)
			return err
		}
		return m.RunAlone(seed)
	}

	r.passes.Lock()
	defer r.passes.Unlock()
	if r.hasEnded && r.call != nil {
		return r.err
	}

	var err error
	if r.call != nil && r.solo == nil {
		err = r.call.step.train(m, seed)
	} else {
		err = r.runOutside(m, seed)
	}

	// The program gets an error of its own graph, as from Gorgonia, and may go on after it.
	if own, isOwn := err.(passError); isOwn {
		return own.error
	}
	r.Fail(err)
	return err
}

// A passError is one that the plain program would have got from RunAll too.
type passError struct{ error }

func (m *machine) runWhole(seed uint64) error {
	if err := m.RunAlone(seed); err != nil {
		return passError{err}
	}
	return nil
}

// runOutside makes a pass of a training machine that belongs to no step.
func (r *Ring) runOutside(m *machine, seed uint64) error {
	if err := m.modes.check(m, false); err != nil {
		return err
	}
	if err := r.outside.add(m, r.call != nil); err != nil {
		return err
	}
	if err := r.state.detachSolvers(); err != nil {
		return err
	}

	if r.solo != nil {
		r.solo.undo = append(r.solo.undo, preserveStatistics(m.norms))
	}
	return m.runWhole(seed)
}

// recentMachines are those that have trained in this step and in the last one, by their graphs. Some programs create a machine
// for each batch, which takes over the division of the graph from its forerunner.
type recentMachines struct {
	now, before map[*gorgonia.ExprGraph]*divide.Machine
}

func (rs *recentMachines) nextStep() {
	rs.now, rs.before = rs.before, rs.now
	clear(rs.now)
}

func (rs *recentMachines) add(m *machine) {
	if rs.now == nil {
		rs.now = map[*gorgonia.ExprGraph]*divide.Machine{}
	}
	rs.now[m.Graph()] = m.Machine
}

func (rs *recentMachines) handOver(m *machine) {
	if earlier := cmp.Or(rs.now[m.Graph()], rs.before[m.Graph()]); earlier != nil {
		m.Adopt(earlier)
	}
}
