package adapter

import (
	"slices"

	"github.com/ringrun/ringrun/allreduce/sparse"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/loop/array"
	"github.com/ringrun/ringrun/ring/shm"
)

// gradients holds this peer's gradients for the current step, in two arenas: flat buffers with one slot
// per tensor. The Adapter calls collect after each pass, the reducer reads the accumulated sums with
// sumOf, and deliver hands the means over all peers back to the framework. A gradient is "at home" if
// the framework writes it directly to its slot.
type gradients struct {
	params    []Param
	framework Framework
	each      []gradient // one per parameter
	passes    int        // that have been collected in this step
	warn      func(string)
	distinct  bool // see Config

	// keepsPassesApart makes each pass begin with zeros, also at home.
	keepsPassesApart bool

	memory  allocator
	slots   []slot   // of the tensors' gradients, in the order in which they become ready
	bytes   int      // of an arena
	arenas  [2]arena // nil until they are needed
	local   int      // index of the arena that holds this peer's own gradients
	buckets []bucket
	vectors []*sparse.Vector // by bucket
	scaled  scaled

	// See host.go.
	onHost    arena      // the means of this step, if the peers of the host keep them once
	reserve   *shm.Arena // if not nil, the second arena is from here, and costs no memory until it is used
	untouched bool       // it was not used yet
}

// An allocator provides memory that communicators can read without a copy, such as shared memory.
type allocator interface {
	Alloc(bytes int) []byte
	Free([]byte)
}

// A gradient is the state of one parameter's gradient in the current step.
type gradient struct {
	grad array.Array // the memory of the framework

	// Unless grad is at home, the passes of the step are added up here.
	sum    array.Array
	passes int // number of passes in sum

	touched touched

	// For tensors, not for scalars.
	slot   slot
	bucket int
	bound  bool        // Adapter.Homes has given the framework its slots
	home   bool        // after the last pass grad was its slot in the local arena
	ready  int         // calls of Adapter.Ready in this pass
	early  bool        // ready but not collected yet, so grad is not in sum
	sent   fingerprint // taken when it was sent early
}

// placed reports whether the sum over the passes is in the gradient's slot of the local arena.
func (g *gradient) placed() bool { return g.passes == 0 && (g.home || (g.bound && g.ready > 0)) }

// cut makes the buckets of a plan.
func (gs *gradients) cut(p plan) {
	gs.buckets, gs.vectors = p.cut(gs.slots), nil
	nameBuckets(gs.buckets, gs.params)
	for k, bucket := range gs.buckets {
		gs.vectors = append(gs.vectors, gs.vector(bucket))
		for _, p := range bucket.parts {
			gs.each[p.param].bucket, gs.each[p.param].slot = k, p
		}
	}
}

// allocate allocates the arenas, once.
func (gs *gradients) allocate() {
	if gs.arenas[0] != nil || gs.bytes == 0 {
		return
	}

	gs.arenas[gs.local] = gs.memory.Alloc(gs.bytes)
	var second []byte
	if gs.reserve != nil {
		second, _ = gs.reserve.Reserve(gs.bytes) // if it is full, Alloc has other memory
	}
	if gs.untouched = second != nil; !gs.untouched {
		second = gs.memory.Alloc(gs.bytes)
	}
	gs.arenas[1-gs.local] = second
}

// useBothArenas is called before an all-reduce.
func (gs *gradients) useBothArenas() {
	if gs.untouched {
		gs.reserve.Populate(gs.means())
		gs.untouched = false
	}
}

// own is the arena in which this peer's passes accumulate; means is the one that receives the results.
func (gs *gradients) own() arena { return gs.arenas[gs.local] }

func (gs *gradients) means() arena {
	if gs.onHost != nil {
		return gs.onHost
	}
	return gs.arenas[1-gs.local]
}

// swap exchanges the arenas, for the next step.
func (gs *gradients) swap() { gs.local = 1 - gs.local }

// unbind undoes Adapter.Homes.
func (gs *gradients) unbind() {
	for i := range gs.each {
		g := &gs.each[i]
		g.bound, g.grad, g.touched.clean = false, array.Array{}, false
	}
}

// release frees the arenas.
func (gs *gradients) release() {
	for i, a := range gs.arenas {
		if a != nil {
			gs.memory.Free(a)
		}
		gs.arenas[i] = nil
	}
}

// sumOf returns one gradient summed over this peer's passes. It is valid after collect.
func (gs *gradients) sumOf(g *gradient) array.Array {
	switch {
	case g.placed():
		return gs.own().at(g.slot)
	case g.passes > 0:
		return g.sum
	}
	return g.grad
}

// copySum copies sumOf(g) to a buffer. It also works during a pass, for a gradient that is ready.
func (gs *gradients) copySum(to array.Array, g *gradient) {
	to.CopyFrom(gs.sumOf(g))
	if g.early && g.passes > 0 {
		Add(to, g.grad)
	}
}

// placed reports whether all gradients of a bucket are in the local arena.
func (gs *gradients) placed(b bucket) bool {
	for _, p := range b.parts {
		if !gs.each[p.param].placed() {
			return false
		}
	}
	return true
}

// gather returns an arena that has this peer's term of the sum of a bucket.
func (gs *gradients) gather(b bucket, w elastic.Weights) arena {
	own := gs.own()
	switch {
	case w.Mine == 0:
		own.bucket(b).Zero()
	case gs.scaled.is:
		return gs.scaled.arena
	default:
		for _, p := range b.parts {
			if g := &gs.each[p.param]; !g.placed() {
				own.at(p).CopyFrom(gs.sumOf(g))
			}
		}
	}
	return own
}

// term is gather without a copy of a gradient that fills its bucket alone.
func (gs *gradients) term(b bucket, w elastic.Weights) array.Array {
	if len(b.parts) == 1 && w.Mine > 0 && !gs.scaled.is {
		return gs.sumOf(&gs.each[b.parts[0].param])
	}
	return gs.gather(b, w).bucket(b)
}

// collect fetches the gradients after a pass, and accumulates them if the step has several passes.
// The framework accumulates gradients at home itself. For other gradients, frameworks and even single
// ops differ in whether the next pass adds to a gradient or overwrites it. A framework whose passes must each
// begin with zeros reports a gradient as at home only in the last one.
func (gs *gradients) collect(more bool) error {
	for i := range gs.each {
		a, home, err := gs.framework.Gradient(i)
		if err != nil {
			return err
		}
		home = home && !(more && gs.keepsPassesApart)
		g := &gs.each[i]
		g.grad, g.home, g.early = a, home, false
		gs.collectRows(i, more)
		if g.passes > 0 || (more && !home) {
			g.accumulate(a)
		}
	}
	return nil
}

// accumulate adds the gradient of one pass to the sum.
func (g *gradient) accumulate(a array.Array) {
	if g.sum.Len() == 0 {
		g.sum = array.New(a.Size(), a.Len())
	}
	t := &g.touched
	if g.passes > 0 {
		t.pass.Add(g.sum.Bytes(), a.Bytes())
	} else {
		if !t.pass.Full() {
			t.sum.Zero(g.sum.Bytes())
		}
		t.sum.Clear()
		t.pass.Copy(g.sum.Bytes(), a.Bytes())
	}
	t.sum.Include(&t.pass)
	g.passes++
}

// zeroForNextPass zeroes the framework's gradients for the next pass of the step. It is not part of
// collect, because two parameters may share one gradient.
func (gs *gradients) zeroForNextPass() {
	for i := range gs.each {
		g := &gs.each[i]
		if !g.home {
			g.touched.pass.Zero(g.grad.Bytes())
		}
		g.touched.endPass()
	}
	gs.passes++
}

// deliver makes the means of a bucket the framework's gradients.
func (gs *gradients) deliver(b bucket) {
	for _, p := range b.parts {
		g := &gs.each[p.param]
		g.touched.step.Fill()
		switch {
		case gs.onHost != nil: // the update reads them there
		case g.home:
			gs.framework.Show(p.param, 1-gs.local)
		default:
			g.grad.CopyFrom(gs.means().at(p))
		}
	}
}

// deliverOwn is deliver for a peer that has reduced nothing: it divides its own sums by total, the weight of its
// passes. A gradient that two parameters may share is not divided in place; one with named rows is never shared.
func (gs *gradients) deliverOwn(total float64) {
	needsDelivery := func(g gradient) bool { return g.bound || g.passes > 0 || !g.touched.step.Full() }
	if total == 1 && !slices.ContainsFunc(gs.each, needsDelivery) {
		return // the framework's own memory has the gradients of the only pass
	}

	for _, p := range gs.slots {
		g := &gs.each[p.param]
		rows := &g.touched.step
		if !g.home && !g.touched.told {
			to := g.grad
			if rows.Fill(); !gs.distinct {
				gs.allocate()
				to = gs.means().at(p)
			}
			scale(to, gs.sumOf(g), 1/total)
			continue
		}
		if !g.placed() {
			rows.Copy(g.grad.Bytes(), gs.sumOf(g).Bytes())
		}
		if total != 1 {
			rows.Scale(g.grad.Bytes(), 1/total)
		}
	}
	for _, p := range gs.slots {
		if g := &gs.each[p.param]; !g.home && !g.touched.told && !gs.distinct {
			g.grad.CopyFrom(gs.means().at(p))
		}
	}
}

// finish zeroes all gradients at the end of a step, committed or not. zeroed is true if the
// optimizer has already zeroed those at home.
func (gs *gradients) finish(zeroed bool) {
	for i := range gs.each {
		g := &gs.each[i]
		t := &g.touched
		if !t.told || g.bound && !g.home {
			t.step.Fill()
		}
		if g.bound && !(g.home && zeroed) {
			t.step.Zero(gs.own().at(g.slot).Bytes())
		}
		if !g.home {
			t.step.Zero(g.grad.Bytes())
			gs.useHugePages(i)
		}
		g.passes, g.home, g.early = 0, false, false
		t.endStep()
	}
	gs.passes, gs.scaled.is, gs.onHost = 0, false, nil
}

// drop discards the gradients accumulated since the last step.
func (gs *gradients) drop() {
	for i := range gs.each {
		g := &gs.each[i]
		g.touched.endStep()
		if g.passes, g.early = 0, false; g.bound {
			gs.own().at(g.slot).Zero()
		} else if a, _, err := gs.framework.Gradient(i); err == nil {
			a.Zero()
		}
	}
	gs.passes = 0
}

// endPass resets the ready counts for the next pass.
func (gs *gradients) endPass() {
	for i := range gs.each {
		gs.each[i].ready = 0
	}
}

// An arena is a buffer for the gradients of all tensors. There are two. This peer's passes accumulate
// in the local one. All-reduces read that and write to the other one, so they can be repeated if the
// ring breaks. The optimizer reads the means in place and zeroes them, and their arena becomes the
// local one of the next step. So nothing is copied back, and nothing is zeroed twice.
type arena []byte

// A slot is the place of one gradient in an arena.
type slot struct {
	param int // index
	size  int // bytes of an element
	off   int // bytes
	len   int // elements
}

func (s slot) bytes() int { return s.len * s.size }

// array returns n elements of size bytes each, starting at byte offset off.
func (a arena) array(size, off, n int) array.Array { return array.Over(a[off:off+n*size], size) }

func (a arena) at(s slot) array.Array { return a.array(s.size, s.off, s.len) }

// bucket returns the whole bucket as one vector.
func (a arena) bucket(b bucket) array.Array {
	off, n := b.span()
	return a.array(b.size, off, n)
}

// clearPadding zeroes the bytes between the slots. A codec with blocks spreads a NaN into them, from where it would spoil
// every later step.
func (a arena) clearPadding(slots []slot) {
	for _, s := range slots {
		end := s.off + s.bytes()
		clear(a[end : (end+alignment-1)/alignment*alignment])
	}
}

// Every slot is aligned to this many bytes. The padding between slots is zero, and is reduced with them.
const alignment = 64

// layOut gives each tensor a slot, in the given order, and returns the size of an arena.
func layOut(params []Param, order []int) ([]slot, int) {
	all, off := make([]slot, 0, len(order)), 0
	for _, i := range order {
		p := slot{i, params[i].Size, off, params[i].Len()}
		all = append(all, p)
		off += (p.bytes() + alignment - 1) / alignment * alignment
	}
	return all, off
}

// reverseOrder returns the default order in which gradients become ready: the last parameter first. It
// omits scalars.
func reverseOrder(params []Param) []int {
	var order []int
	for i, p := range params {
		if !p.scalar() {
			order = append(order, i)
		}
	}
	slices.Reverse(order)
	return order
}
