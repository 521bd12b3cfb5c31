package adapter

import (
	"slices"
	"unsafe"

	"github.com/ringrun/ringrun/elastic/loop/array"
)

// gradients holds what the passes of this peer have computed in the current step. The Adapter calls
// collect after each pass, the reducer reads the sums with of, and deliver hands the means over all
// peers back to the framework.
type gradients struct {
	params    []Param
	framework Framework
	each      []gradient // one per parameter
	passes    int        // that have been collected in this step

	memory  allocator
	slots   []slot   // of the tensors' gradients, in the order in which they become ready
	bytes   int      // of an arena
	arenas  [2]arena // nil until they are needed
	local   int      // which of them has this peer's own gradients
	buckets []bucket
}

// An allocator has memory that communicators can read without a copy, such as shared memory.
type allocator interface {
	Alloc(bytes int) []byte
	Free([]byte)
}

// A gradient is that of one parameter in the current step.
type gradient struct {
	grad array.Array // the memory of the framework

	// Unless grad is at home, the passes of the step are added up here.
	sum    array.Array
	passes int // that are in sum

	// For tensors, not for scalars.
	slot   slot
	bucket int
	bound  bool        // Adapter.Homes has given the framework its slots
	home   bool        // after the last pass grad was its slot in the local arena
	ready  int         // calls of Adapter.Ready in this pass
	early  bool        // it is ready, and not collected yet: grad is not in sum
	sent   fingerprint // taken when it was sent early
}

// placed reports whether the gradient is in its slot of the local arena.
func (g *gradient) placed() bool { return g.home || g.bound && g.ready > 0 }

// cut makes the buckets of a plan.
func (gs *gradients) cut(p plan) {
	gs.buckets = p.cut(gs.slots)
	nameBuckets(gs.buckets, gs.params)
	for k, bucket := range gs.buckets {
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
	for i := range gs.arenas {
		gs.arenas[i] = gs.memory.Alloc(gs.bytes)
	}
}

// own is the arena in which the passes of this peer add up, means the other one.
func (gs *gradients) own() arena   { return gs.arenas[gs.local] }
func (gs *gradients) means() arena { return gs.arenas[1-gs.local] }

// swap exchanges the arenas, for the next step.
func (gs *gradients) swap() { gs.local = 1 - gs.local }

// unbind undoes Adapter.Homes.
func (gs *gradients) unbind() {
	for i := range gs.each {
		gs.each[i].bound, gs.each[i].grad = false, array.Array{}
	}
}

// release gives the memory back.
func (gs *gradients) release() {
	for i, a := range gs.arenas {
		if a != nil {
			gs.memory.Free(a)
		}
		gs.arenas[i] = nil
	}
}

// of returns the sum of this peer's passes for one gradient, after collect.
func (gs *gradients) of(g *gradient) array.Array {
	switch {
	case g.placed():
		return gs.own().at(g.slot)
	case g.passes > 0:
		return g.sum
	}
	return g.grad
}

// put copies that sum to a buffer. It also works during a pass, for a gradient that is ready.
func (gs *gradients) put(to array.Array, g *gradient) {
	to.CopyFrom(gs.of(g))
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

// collect looks up the gradients after a pass, and adds them up if the step has several passes.
// Gradients at home add up by themselves. Elsewhere frameworks differ, some even from op to op, in
// whether the next pass adds to a gradient or replaces it.
func (gs *gradients) collect(more bool) error {
	for i := range gs.each {
		a, home, err := gs.framework.Gradient(i)
		if err != nil {
			return err
		}
		g := &gs.each[i]
		g.grad, g.home, g.early = a, home, false
		if !home && (more || g.passes > 0) {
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
	if g.passes == 0 {
		g.sum.CopyFrom(a)
	} else {
		Add(g.sum, a)
	}
	g.passes++
}

// makeRoom zeroes the framework's gradients for the next pass of the step. It is not part of
// collect, because two parameters may have one gradient.
func (gs *gradients) makeRoom() {
	for i := range gs.each {
		if g := &gs.each[i]; !g.home {
			g.grad.Zero()
		}
	}
	gs.passes++
}

// deliver makes the means the framework's gradients. A peer that is alone has reduced nothing: it
// divides its own sums by total, the weight of its passes.
func (gs *gradients) deliver(alone bool, total float64) {
	for _, p := range gs.slots {
		switch g := &gs.each[p.param]; {
		case !alone:
		case !g.home:
			gs.allocate()
			scale(gs.means().at(p), gs.of(g), 1/total)
		case total != 1:
			scale(gs.of(g), gs.of(g), 1/total)
		}
	}
	for _, p := range gs.slots {
		switch g := &gs.each[p.param]; {
		case !g.home:
			g.grad.CopyFrom(gs.means().at(p))
		case !alone:
			gs.framework.Show(p.param, 1-gs.local)
		}
	}
}

// finish zeroes all gradients at the end of a step, committed or not. zeroed says that the
// optimizer has done so for those at home.
func (gs *gradients) finish(zeroed bool) {
	for i := range gs.each {
		g := &gs.each[i]
		if g.bound && !(g.home && zeroed) {
			gs.own().at(g.slot).Zero()
		}
		if !g.home {
			g.grad.Zero()
		}
		g.passes, g.home, g.early = 0, false, false
	}
	gs.passes = 0
}

// drop forgets the passes since the last step.
func (gs *gradients) drop() {
	for i := range gs.each {
		g := &gs.each[i]
		if g.passes, g.early = 0, false; g.bound {
			gs.own().at(g.slot).Zero()
		} else if a, _, err := gs.framework.Gradient(i); err == nil {
			a.Zero()
		}
	}
	gs.passes = 0
}

// endPass makes ready for the next pass.
func (gs *gradients) endPass() {
	for i := range gs.each {
		gs.each[i].ready = 0
	}
}

// An arena is memory for the gradients of all tensors. There are two. The passes of this peer add
// up in the local one. All-reduces read that and write to the other one, so if the ring breaks,
// they can be repeated. The optimizer reads the means where they are and zeroes them, and that
// arena is the local one of the next step. So nothing is copied back, and nothing zeroed twice.
type arena []byte

// A slot is the place of one gradient in an arena.
type slot struct {
	param int // index
	size  int // bytes of an element
	off   int // bytes
	len   int // elements
}

func (s slot) bytes() int { return s.len * s.size }

// array returns elements of the arena, each of so many bytes.
func (a arena) array(size, off, n int) array.Array {
	at := unsafe.Pointer(&a[off])
	if size == 4 {
		return array.Array{F32: unsafe.Slice((*float32)(at), n)}
	}
	return array.Array{F64: unsafe.Slice((*float64)(at), n)}
}

func (a arena) at(s slot) array.Array { return a.array(s.size, s.off, s.len) }

// bucket returns the whole bucket as one vector.
func (a arena) bucket(b bucket) array.Array {
	off, n := b.span()
	return a.array(b.size, off, n)
}

// alignment is that of every slot. The padding between slots is zero, and is reduced along with
// them.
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

// backwards returns the default order in which gradients become ready: the last parameter first. It
// leaves out scalars.
func backwards(params []Param) []int {
	var order []int
	for i, p := range params {
		if !p.scalar() {
			order = append(order, i)
		}
	}
	slices.Reverse(order)
	return order
}
