package allreduce

import (
	"context"
	"fmt"

	"github.com/ringrun/ringrun/allreduce/internal/board"
	"github.com/ringrun/ringrun/allreduce/internal/cut"
	"github.com/ringrun/ringrun/ring"
)

// The collectives that move parts of a vector, or end at one rank: ReduceScatter, AllGather, Reduce,
// Scatter and GatherTo. Each only defines a schedule, the ranges (hops) that a peer sends and receives;
// ringflow.go executes it. The first two run in shared memory instead if they can (onBoard).

// ReduceScatter reduces the x of all peers and leaves each rank with its part of
// the result, in place in x. The rest of x then holds partial results. parts gives the
// length of each rank's part and must be the same on all peers; nil means the even split
// of Part. With that split, ReduceScatter followed by AllGather equals AllReduce bit for
// bit, except with a lossy codec, which does not round the final part here.
//
// It takes size-1 steps; a peer sends all parts but one. That is half of an
// all-reduce.
func (c *Comm) ReduceScatter(ctx context.Context, x Vector, op Op, parts []int) error {
	w, err := newReduceScatter(c, x, op, parts)
	return c.runIf(ctx, w, err)
}

// StartReduceScatter is the non-blocking form of ReduceScatter; see Start.
func (c *Comm) StartReduceScatter(x Vector, op Op, parts []int) *Work {
	return c.startIf(newReduceScatter(c, x, op, parts))
}

func newReduceScatter(c *Comm, x Vector, op Op, parts []int) (*reduceScatter, error) {
	if err := checkOp("reduce-scatter", x, op); err != nil {
		return nil, err
	}
	w := new(reduceScatter)
	w.initReduce(c.engine, kindReduceScatter, x, op, c.codecFor(x.typ))
	return w, w.cutInto(parts)
}

// cutInto sets the lengths of the ranks' parts.
func (r *ringBased) cutInto(lengths []int) (err error) {
	if r.parts, err = cut.NewParts(r.x.len, r.e.size, lengths); err != nil {
		return fmt.Errorf("%w: %w", ErrParts, err)
	}
	r.head.Root |= r.parts.Form()
	return nil
}

// Part returns the bounds of this rank's part when n elements are split evenly:
// each part has n/size elements, and the first n%size parts have one more.
func (c *Comm) Part(n int) (lo, hi int) { return ring.Chunk(n, c.size, c.rank) }

type reduceScatter struct{ ringBased }

func (*reduceScatter) names() (trace, wants string) {
	return "reduce-scatter", "a reduce-scatter, the $op of $what ($codec)"
}

func (r *reduceScatter) onBoard(b *board.Board, t *board.Task) error { return b.ReduceScatter(t, r) }

func (r *reduceScatter) schedule() schedule {
	n, me := r.e.size, r.e.rank
	return schedule{
		opening:  []hop{r.hop(0, ring.SendChunk(me, n, 0))},
		arrivals: n - 1, forwards: n - 2,
		arrival: func(i int) hop {
			g := r.hop(i, ring.RecvChunk(me, n, i))
			g.merge, g.final = true, i == n-2
			return g
		},
	}
}

// AllGather fills x with the parts of all ranks; each rank supplies its own part in
// place in x. parts gives their lengths and must be the same on all peers; nil means
// the even split of Part. For bytes of unknown lengths see Gather.
//
// It takes size-1 steps; a peer sends all parts but the next peer's. A codec is
// used only if it is lossless.
func (c *Comm) AllGather(ctx context.Context, x Vector, parts []int) error {
	w, err := newAllGather(c, x, parts)
	return c.runIf(ctx, w, err)
}

// StartAllGather is the non-blocking form of AllGather; see Start.
func (c *Comm) StartAllGather(x Vector, parts []int) *Work {
	return c.startIf(newAllGather(c, x, parts))
}

func newAllGather(c *Comm, x Vector, parts []int) (*allGather, error) {
	if err := checkType("all-gather", x); err != nil {
		return nil, err
	}
	w, codec := new(allGather), c.codecFor(x.typ)
	if c.codec.Lossy() {
		codec = nil
	}
	w.init(c.engine, kindAllGather, x, codec)
	return w, w.cutInto(parts)
}

type allGather struct{ ringBased }

func (*allGather) names() (trace, wants string) {
	return "all-gather", "an all-gather of $what ($codec)"
}

func (g *allGather) onBoard(b *board.Board, t *board.Task) error { return b.Spread(t, g) }

func (g *allGather) schedule() schedule {
	n, me := g.e.size, g.e.rank
	return schedule{
		opening:  []hop{g.hop(0, me)},
		arrivals: n - 1, forwards: n - 2,
		arrival: func(i int) hop { return g.hop(i, me-1-i) },
	}
}

// Reduce replaces the x of rank root by the reduction of the x of all peers,
// in the order root+1, root+2, …, root. The x of the others then holds partial
// results. It may return before the root has the result.
//
// Partial results run down the ring in frames: size-1 steps, and every peer but
// the root sends x once, which is less than the 2(size-1)/size of an AllReduce
// when size is above 2. With a lossy codec every sender rounds the partial result.
func (c *Comm) Reduce(ctx context.Context, x Vector, op Op, root int) error {
	w, err := newReduceTo(c, x, op, root)
	return c.runIf(ctx, w, err)
}

// StartReduce is the non-blocking form of Reduce; see Start.
func (c *Comm) StartReduce(x Vector, op Op, root int) *Work {
	return c.startIf(newReduceTo(c, x, op, root))
}

func newReduceTo(c *Comm, x Vector, op Op, root int) (*reduceTo, error) {
	if err := checkOp("reduce", x, op); err != nil {
		return nil, err
	}
	w := new(reduceTo)
	w.initReduce(c.engine, kindReduce, x, op, c.codecFor(x.typ))
	return w, w.setRoot("reduce to", root)
}

func (r *ringBased) setRoot(call string, root int) error {
	r.rooted, r.root, r.algorithm = true, root, Auto
	r.head.Root |= uint32(root)
	return r.e.checkRank(call, root)
}

type reduceTo struct{ ringBased }

func (*reduceTo) names() (trace, wants string) {
	return "reduce", "a reduce, the $op of $what ($codec) to rank $root"
}

func (r *reduceTo) schedule() schedule {
	g := r.whole()
	g.merge, g.final = true, r.e.rank == r.root
	arrival := func(int) hop { return g }
	switch r.distance() {
	case 0:
		return schedule{arrivals: 1, arrival: arrival}
	case 1:
		return schedule{opening: []hop{r.whole()}}
	}
	return schedule{arrivals: 1, forwards: 1, arrival: arrival}
}

// Scatter gives every rank its part of the x of rank root, in place in x. Every peer's
// x must have the full length, and is used to relay: the parts of ranks further from the
// root are overwritten too. parts gives the length of each rank's part; nil means the
// even split of Part.
//
// It takes size-1 steps. The root sends all parts but its own, the furthest
// first; the k-th peer after it sends size-1-k of them. They are never encoded.
func (c *Comm) Scatter(ctx context.Context, x Vector, parts []int, root int) error {
	w := new(scatter)
	return c.runIf(ctx, w, w.initRooted(c.engine, "scatter from", kindScatter, x, parts, root))
}

// StartScatter is the non-blocking form of Scatter; see Start.
func (c *Comm) StartScatter(x Vector, parts []int, root int) *Work {
	w := new(scatter)
	return c.startIf(w, w.initRooted(c.engine, "scatter from", kindScatter, x, parts, root))
}

// initRooted initializes a work that moves parts of x between a root and the others.
func (r *ringBased) initRooted(e *engine, call string, kind uint8, x Vector, parts []int, root int) error {
	if err := checkType(call, x); err != nil {
		return err
	}
	r.init(e, kind, x, nil)
	if err := r.setRoot(call, root); err != nil {
		return err
	}
	return r.cutInto(parts)
}

type scatter struct{ ringBased }

func (*scatter) names() (trace, wants string) { return "scatter", "a scatter of $what from rank $root" }

// schedule forwards the parts, that of the furthest rank first.
func (s *scatter) schedule() schedule {
	n := s.e.size
	arrival := func(i int) hop {
		g := s.hop(1+i, s.root+n-1-i)
		g.next = g.step
		return g
	}
	if k := s.distance(); k > 0 {
		return schedule{arrivals: n - k, forwards: n - k - 1, arrival: arrival}
	}
	var all []hop
	for i := range n - 1 {
		all = append(all, arrival(i))
	}
	return schedule{opening: all}
}

// GatherTo is the inverse of Scatter: it fills the x of rank root with the parts
// of all ranks. On other peers, the parts of x that they relay to the root are
// overwritten too. It may return before the root has everything.
//
// It takes size-1 steps; the k-th peer after the root sends k parts. They are
// never encoded.
func (c *Comm) GatherTo(ctx context.Context, x Vector, parts []int, root int) error {
	w := new(gatherTo)
	return c.runIf(ctx, w, w.initRooted(c.engine, "gather to", kindGatherTo, x, parts, root))
}

// StartGatherTo is the non-blocking form of GatherTo; see Start.
func (c *Comm) StartGatherTo(x Vector, parts []int, root int) *Work {
	w := new(gatherTo)
	return c.startIf(w, w.initRooted(c.engine, "gather to", kindGatherTo, x, parts, root))
}

type gatherTo struct{ ringBased }

func (*gatherTo) names() (trace, wants string) { return "gather", "a gather of $what to rank $root" }

// schedule sends this peer's part first, and then forwards those of the peers before it.
func (g *gatherTo) schedule() schedule {
	n, me := g.e.size, g.e.rank
	arrival := func(i int) hop { return g.hop(1+i, me-1-i) }
	if k := g.distance(); k > 0 {
		return schedule{opening: []hop{g.hop(1, me)}, arrivals: k - 1, forwards: k - 1, arrival: arrival}
	}
	return schedule{arrivals: n - 1, arrival: arrival}
}
