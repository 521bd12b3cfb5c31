package divide

import (
	"math/rand/v2"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/allreduce/sparse/rowset"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/compiler"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/unexported"
)

// A pass is a schedule that is compiled for one place. It has nodes of its own, which are in no graph: Gorgonia would merge those
// whose hashes collide, and take quadratic time to compile them. Running it changes nothing of the program's.
type pass struct {
	schedule *schedule
	place    place

	// program is nil on a peer that computes nothing.
	program *compiler.Program
	feeds   []*feed
	norms   norms

	// trace has a copy of each node's value, by its index, if the graph has an inspector.
	trace []gorgonia.Value

	// These are set during a run.
	seed uint64
	ring Ring
}

// An output receives the value of a step. Its fields are those of a compiler.Request.
type output struct {
	take   func(gorgonia.Value) error
	home   func() []byte
	isLent bool
	rows   func(*rowset.Set)

	// shares is set if take can use the home of an earlier output of the step.
	shares bool
}

// A passBuilder turns the steps into requests for the compiler.
type passBuilder struct {
	*pass
	requests []compiler.Request
	// requestOf has the index of each step's request.
	requestOf map[*step]int
	// products has Gorgonia's op for the product of a tensor and a scalar, by the type of the tensor.
	products map[gorgonia.TensorType]gorgonia.Op
	gatherer *gatherer
}

// newPassBuilder needs a gatherer only for a common pass.
func newPassBuilder(s *schedule, at place, g *gatherer) *passBuilder {
	b := &passBuilder{
		pass:      &pass{schedule: s, place: at},
		requestOf: make(map[*step]int, len(s.steps)),
		products:  make(map[gorgonia.TensorType]gorgonia.Op),
		gatherer:  g,
	}
	b.norms = newNorms(b.pass)
	if !b.computes() {
		return b
	}

	for _, step := range s.steps {
		b.requests = append(b.requests, b.requestFor(step))
		b.requestOf[step] = len(b.requests) - 1
	}
	if s.graph.inspector != nil {
		b.traceAll()
	}
	return b
}

// computes is false for an idle peer, unless its machine has to see the values.
func (p *pass) computes() bool { return !p.place.isIdle() || p.schedule.graph.inspector != nil }

// connect gives a step an output.
func (b *passBuilder) connect(s *step, o output) {
	r := &b.requests[b.requestOf[s]]
	earlier := r.Take
	if earlier == nil {
		r.Take, r.Home, r.IsLent, r.Rows = o.take, o.home, o.isLent, o.rows
		return
	}

	// Otherwise each of several outputs makes a copy.
	if !o.shares {
		r.Home = nil
	}
	r.Take = func(v gorgonia.Value) error {
		if err := earlier(v); err != nil {
			return err
		}
		return o.take(v)
	}
}

func (b *passBuilder) finish() *pass {
	if b.computes() {
		b.program = compiler.Compile(b.requests)
	}
	return b.pass
}

// requestFor may first add requests for further operands.
func (b *passBuilder) requestFor(s *step) compiler.Request {
	n, rows := s.node, b.place.own()
	var operands gorgonia.Nodes
	for _, x := range s.operands {
		operands = append(operands, b.requests[b.requestOf[x]].Node)
	}

	switch s.action {
	case load:
		local := newNode(n, rows.shapeOf(n, s.as), nil, nil)
		b.feeds = append(b.feeds, &feed{version: s.version, rows: rows, bound: unexported.Bound(local)})
		return compiler.Request{Node: local}
	case measure:
		return compiler.Request{Node: newConstant(n.dtype, float64(n.measured()))}
	case count:
		return compiler.Request{Node: newConstant(n.dtype, float64(n.copies(rows, s.as)))}
	case snapshot:
		return compiler.Request{Node: newNode(n, n.shape, copying{n.op}, operands), HasEffect: true}
	case receive:
		return compiler.Request{Node: newNode(n, n.shape, b.gatherer.receptionOf(n), nil)}
	case convert:
		return b.conversionFor(s, operands[0])
	}

	shape := rows.shapeOf(n, s.as)
	r := compiler.Request{Node: newNode(n, shape, b.localOp(s, operands, shape), operands), HasEffect: n.hasEffect(), WasInPlace: n.wasInPlace}
	switch {
	case n.kind == "randomOp" || n.kind == "dropoutOp":
		r.Noise = b.noiseOf(n, s.as)
	case n.kind == "dropoutDiffOp":
		r.Noise = b.noiseOf(n.operands[1], s.as)
	case b.norms.combines(s):
		r.Combine, r.HasEffect = b.norms.combinerFor(n), true
	}
	return r
}

// newNode returns a node with the type and the name of n.
func newNode(n *node, shape tensor.Shape, op gorgonia.Op, operands gorgonia.Nodes) *gorgonia.Node {
	local := new(gorgonia.Node)
	gorgonia.WithShape(shape...)(local) // before the type, against which it would be checked
	gorgonia.WithType(n.source.Type())(local)
	gorgonia.WithName(unexported.Name(n.source))(local)
	gorgonia.WithChildren(operands)(local)
	if op != nil {
		gorgonia.WithOp(op)(local)
	}
	return local
}

func newConstant(dt tensor.Dtype, x float64) *gorgonia.Node {
	local := new(gorgonia.Node)
	gorgonia.WithShape()(local)
	gorgonia.WithType(dt)(local)
	*unexported.Bound(local) = scalarOf(dt, x)
	return local
}

// measured returns the value of a sizeOp.
func (n *node) measured() int {
	if shape, axis := n.operands[0].shape, n.number("axis"); axis < len(shape) {
		return shape[axis]
	}
	return 1
}

// copies returns the count of a repeatOp in a layout.
func (n *node) copies(rows span, as layout) int {
	along := n.number("along")
	count := n.size / n.operands[0].size
	if rows.shapeOf(n, as)[along] != n.shape[along] {
		return rows.scale(count)
	}
	return count
}

// noiseOf makes the numbers of a random op follow from the seed and the node, whichever rows of it a peer has.
func (p *pass) noiseOf(n *node, as layout) compiler.Noise {
	noise := compiler.Noise{Seed: func() uint64 { return rand.NewPCG(p.seed, n.stream).Uint64() }}
	if rows := p.place.own(); as.isCut() {
		noise.First, noise.Run, noise.Period = rows.lo*int(as), rows.count()*int(as), rows.all*int(as)
	}
	return noise
}

// run computes this peer's steps, or takes part in the collectives of the others.
func (p *pass) run(seed uint64, r Ring) error {
	p.seed, p.ring = seed, r
	defer func() { p.ring = nil }()

	p.norms.begin()
	if p.program == nil {
		return p.standBy()
	}

	for _, f := range p.feeds {
		if err := f.load(); err != nil {
			return err
		}
	}
	clear(p.trace)
	err := p.program.Run()
	if inspector := p.schedule.graph.inspector; inspector != nil {
		return inspector.replay(p.schedule.graph, p.trace, err)
	}
	return err
}

// standBy makes the calls of the Ring that the other peers make, with nothing to contribute.
func (p *pass) standBy() error {
	if p.schedule.rows == 0 {
		return nil
	}

	for _, s := range p.schedule.steps {
		var err error
		switch {
		case s.sums():
			err = p.ring.Sum(s.node.floats(newMemory(s.node.bytes())))
		case s.gathers():
			_, err = p.ring.Gather(nil)
		case p.norms.combines(s):
			err = p.norms.standBy(s.node)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
