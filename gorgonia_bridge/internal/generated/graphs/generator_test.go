package graphs

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"

	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/divide"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/divide/dividetest"
)

// A generator makes the graph of one seed. It evaluates each call at once, for all passes, so that an op can decline
// operands for which rounding would decide its result.
type generator struct {
	*graph
	*rand.Rand

	maxSize  int // of any value, in elements
	hasViews bool
	// isByRows limits the table to rowOps.
	isByRows bool
	// rows is positive if the graph is to look like the pass of a batch.
	rows int
}

// declined is the value of the panic with which an op gives up. The generator removes what the op has added.
type declined struct{}

// require declines the current op unless the condition holds.
func require(condition bool) {
	if !condition {
		panic(declined{})
	}
}

// seldom declines the current op in most cases if a condition holds. It is for graphs on which Gorgonia usually fails.
func (g *generator) seldom(condition bool) { require(!condition || g.chance(0.1)) }

func generate(seed uint64) *graph {
	g := &generator{graph: new(graph), Rand: rand.New(rand.NewPCG(seed, 0)), maxSize: 1200}
	g.dtype = oneOf(g, tensor.Float32, tensor.Float64)
	g.hasViews = g.chance(0.3)
	if g.chance(0.01) {
		g.maxSize = 40_000 // enough for several threads
	}

	g.choosePasses()
	g.chooseBlocking()
	g.isAlsoRefitted = g.chance(0.2)

	count := g.between(1, 10)
	g.isByRows = g.chance(0.3)
	switch {
	case g.chance(0.65):
		count += 2
		g.beginBatch()
	case g.isByRows:
		count += 4
		g.leaf(g.rowsShape())
	}
	for range count {
		for !g.try(g.addOp) {
		}
	}
	if g.chance(0.7) || g.rows > 0 {
		g.addLoss()
	}
	g.chooseOutputs()
	g.startsEmpty = g.chance(0.5)

	// The check for infinities panics on a tensor of one element.
	isSingle := func(v *value) bool { return sizeOf(v.shape) == 1 }
	g.watchesInf = g.loss == nil && !slices.ContainsFunc(g.values, isSingle) && g.chance(0.3)
	g.isAlsoSet = g.chance(0.03)
	return g.graph
}

// choosePasses makes enough passes for a machine to reuse its memory.
func (g *generator) choosePasses() {
	count := g.between(3, 4)
	if g.maxSize < 10_000 && g.chance(0.02) {
		count = 12 // a machine tries both kinds of stores
	}

	g.peers = oneOf(g, 2, 2, 2, 2, 3, 3, 3, 4, 5, 6, 7)
	share := g.share()
	for range count {
		p := pass{accumulates: g.chance(0.3)}
		if g.chance(0.25) {
			p.attempts = append(p.attempts, dividetest.Attempt{Share: share, FailsAt: g.between(1, 4)})
		}
		if p.attempts != nil || g.chance(0.1) {
			share = g.share()
		}
		if p.attempts != nil || g.chance(0.95) {
			p.attempts = append(p.attempts, dividetest.Attempt{Share: share})
		}
		g.passes = append(g.passes, p)
	}
}

// share returns unequal weights, of which some may be 0.
func (g *generator) share() divide.Share {
	weights := make([]int, g.peers)
	for rank := range weights {
		weights[rank] = oneOf(g, 0, 1, 2, 2, 3, 3, 4, 10)
	}
	weights[g.IntN(g.peers)]++

	// Few gradients here are larger than their factors, so most links charge far more for a sum than real ones.
	links := oneOf(g, divide.LinkCosts{}, divide.LinkCosts{}, divide.BetweenHosts, divide.LinkCosts{Sum: 1 << 30, Gather: 1 << g.between(0, 28)},
		divide.LinkCosts{Sum: 1 << 22, Gather: 1 << g.between(14, 22)})
	return divide.Share{Weights: weights, Links: links}
}

// try reports whether f has finished without declining.
func (g *generator) try(f func()) (isDone bool) {
	before := len(g.values)
	defer func() {
		if cause := recover(); cause == (declined{}) {
			g.values = g.values[:before]
		} else if cause != nil {
			panic(cause)
		}
	}()

	f()
	return true
}

// addOp applies an entry of the table, mostly to the latest result.
func (g *generator) addOp() {
	o := g.drawOp()

	fitting := where(g.values, func(v *value) bool { return v.isVariable() && slices.Contains(o.ranks, len(v.shape)) })
	switch {
	case len(fitting) == 0:
		require(len(g.values) == 0 || g.chance(0.3))
		o.add(g, g.leaf(g.shape(oneOf(g, o.ranks...))))
	case g.chance(0.7):
		o.add(g, fitting[len(fitting)-1])
	default:
		o.add(g, oneOf(g, fitting...))
	}

	last := g.values[len(g.values)-1]
	last.op = o.name
	g.seldom(g.rows > 0 && !last.isDeadEnd && !g.hasRows(last.shape))
}

func (v *value) isVariable() bool { return v.role != constant && v.role != indices && !v.isDeadEnd }

func (g *generator) drawOp() op {
	for {
		o := oneOf(g, ops...)
		if g.IntN(mostOften) < o.frequency && (!g.isByRows || slices.Contains(rowOps, o.name)) {
			return o
		}
	}
}

// addLoss adds up most of the results that have no reader, and chooses the weights to differentiate. The other results
// remain as unused branches.
func (g *generator) addLoss() {
	isAlignment := g.chance(0.2) && g.try(g.addAlignmentLoss)
	for _, v := range slices.Backward(g.values) {
		if isAlignment || !isResult(v) || v.isDeadEnd || len(g.readersOf(v)) > 0 || (g.loss != nil && g.chance(0.25)) {
			continue
		}
		g.try(func() {
			term := g.lossTerm(v)
			if g.loss != nil {
				term = g.binary(plus, g.loss, term)
			}
			g.loss = term
		})
	}
	if g.loss == nil {
		return
	}

	hasParams := g.chance(0.9)
	for _, v := range g.trainable() {
		v.gradient = unbound
		if hasParams {
			v.gradient = oneOf(g, bound, bound, bound, bound, bound, supplied, supplied, unbound)
		}
	}
	if !slices.ContainsFunc(g.values, isTrained) {
		g.loss = nil
	}
}

// lossTerm reduces x to a scalar. Mostly each element gets another gradient.
func (g *generator) lossTerm(x *value) *value {
	if len(x.shape) > 1 && g.chance(0.2) {
		x = g.reduce(oneOf(g, sum, mean), x, []int{g.IntN(len(x.shape))})
	}

	switch g.IntN(5) {
	case 0:
	case 1:
		x = g.unary(square, x)
	default:
		x = g.binary(times, x, g.newLeaf(input, x.shape, g.number))
	}

	if len(x.shape) == 0 {
		return x
	}
	return g.reduce(oneOf(g, sum, mean), x, axesOf(x.shape))
}

// chooseOutputs selects the values and the gradients at which the program looks.
func (g *generator) chooseOutputs() {
	for _, v := range g.values {
		v.isRead = v.isRead || v.isDeadEnd || (v.isVariable() && g.chance(0.1))
	}
	for _, v := range where(g.values, isResult) {
		v.isInspected = g.chance(0.3) && g.isDifferentiated(v)
		v.isGradientRead = v.isInspected && g.chance(0.3)
	}
}

// maxMagnitude limits all values, and so their absolute rounding errors.
const maxMagnitude = 50

// apply adds a call to the graph.
func (g *generator) apply(c call) *value {
	// Gorgonia would merge two equal calls into one node.
	text := c.String()
	require(!slices.ContainsFunc(g.values, func(v *value) bool { return isResult(v) && v.call.String() == text }))

	v := &value{role: result, call: c}
	for pass := range g.passes {
		a := c.eval(wantsOf(c.operands, pass))
		require(len(a.data) <= g.maxSize && a.norm() <= maxMagnitude)
		v.want = append(v.want, a)
	}
	return g.addValue(v)
}

func (g *generator) addValue(v *value) *value {
	v.name = fmt.Sprintf("%c%d", map[role]rune{input: 'x', weight: 'w', constant: 'c', indices: 'i', result: 'v'}[v.role], len(g.values))
	v.shape = v.want[0].shape
	g.values = append(g.values, v)
	return v
}

// operand returns a value of the given shape. It often is one that the graph has already, which then has several readers.
func (g *generator) operand(shape ...int) *value {
	fitting := where(g.values, func(v *value) bool { return v.isVariable() && slices.Equal(v.shape, shape) })
	if len(fitting) > 0 && g.chance(0.5) {
		return oneOf(g, fitting...)
	}
	return g.leaf(shape)
}

// leaf adds a weight or an input.
func (g *generator) leaf(shape []int) *value {
	kind := g.IntN(8)
	if g.rows > 0 && g.hasRows(shape) && g.chance(0.8) {
		kind = g.IntN(3)
	}

	switch kind {
	case 0: // with ties and zeros, which tell ≥ from >
		return g.newLeaf(input, shape, func() float64 { return float64(g.between(-2, 2)) / 2 })
	case 1, 2:
		return g.newLeaf(input, shape, g.number)
	}
	return g.newLeaf(weight, shape, g.number)
}

// newLeaf adds a leaf whose elements come from draw.
func (g *generator) newLeaf(r role, shape []int, draw func() float64) *value {
	require(sizeOf(shape) <= g.maxSize)
	var want []array
	for pass := range g.passes {
		if r == constant && pass > 0 {
			want = append(want, want[0])
		} else {
			want = append(want, zeros(shape).each(func(float64) float64 { return draw() }))
		}
	}
	return g.leafWith(r, want)
}

// leafWith adds a leaf with these numbers for each pass.
func (g *generator) leafWith(r role, want []array) *value {
	v := &value{role: r, want: want}
	if r != constant {
		v.feeds = g.feeds(r, want[0].shape)
	}
	return g.addValue(v)
}

func (g *generator) constant(x float64) *value {
	return g.newLeaf(constant, nil, func() float64 { return x })
}

func (g *generator) feeds(r role, shape []int) []feed {
	layouts := []feed{whole}
	if g.hasViews && (r != weight || g.chance(0.2)) {
		layouts = layoutsFor(shape)
	}

	usual := oneOf(g, layouts...)
	later := oneOf(g, []feed{inPlace}, []feed{usual}, append(layouts, inPlace))
	feeds := []feed{usual}
	for range g.passes[1:] {
		feeds = append(feeds, oneOf(g, later...))
	}
	return feeds
}

// number returns a number between -1 and 1 that both types of float represent exactly.
func (g *generator) number() float64 { return float64(float32(2*g.Float64() - 1)) }

// shape returns a shape that leaves some room below maxSize.
func (g *generator) shape(rank int) []int {
	for {
		shape := make([]int, rank)
		for i := range shape {
			shape[i] = g.length()
		}
		if sizeOf(shape) <= g.maxSize/2 {
			return shape
		}
	}
}

// length returns the length of an axis. The long ones lie around the lengths of the kernels' vectors and blocks.
func (g *generator) length() int {
	switch {
	case g.chance(0.1):
		return 1
	case g.maxSize < 10_000 && g.chance(0.8):
		return g.between(2, 6)
	}
	return oneOf(g, 4, 8, 8, 16, 16, 24, 32, 48, 64, 128, 256, 512) + g.between(-1, 1)
}

// margin is the distance that an operand keeps from a jump or a kink of a function. It is far above the rounding errors
// of float32, and above the step of the finite differences.
const margin = 1e-4

// requireAll declines the current op unless all elements of x satisfy a condition in all passes.
func requireAll(x *value, holds func(float64) bool) { require(x.all(holds)) }

func (v *value) all(holds func(float64) bool) bool {
	for _, a := range v.want {
		if slices.ContainsFunc(a.data, func(x float64) bool { return !holds(x) }) {
			return false
		}
	}
	return true
}

// isClearOfKink accepts a distance of exactly 0, which comes from zeros or copies that no rounding and no weight can move.
func isClearOfKink(distance float64) bool { return distance == 0 || math.Abs(distance) > margin }

func (g *generator) chance(p float64) bool  { return g.Float64() < p }
func (g *generator) between(lo, hi int) int { return lo + g.IntN(hi-lo+1) }

func oneOf[T any](g *generator, choices ...T) T { return choices[g.IntN(len(choices))] }

// someAxes returns one or more axes of a shape, in order.
func (g *generator) someAxes(shape []int) []int {
	axes := g.Perm(len(shape))[:g.between(1, len(shape))]
	slices.Sort(axes)
	return axes
}
