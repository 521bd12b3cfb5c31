package allreduce

import (
	"context"

	"github.com/ringrun/ringrun/allreduce/internal/board"
	"github.com/ringrun/ringrun/ring"
)

// This file has Broadcast. It runs down the ring as a ringFlow, or for small vectors down a
// tree of chords: see treeLane.

// Broadcast replaces x by the x of the peer of rank root. It may return before
// the others have it.
//
// The vector runs down the ring in frames: size-1 steps, and every peer but the
// last sends it once. Among more than four peers one of at most 4 KiB goes over
// chords, where there are any, in log2(size) steps. Where peers share
// memory they copy it from the root's. It is never encoded.
func (c *Comm) Broadcast(ctx context.Context, x Vector, root int) error {
	w, err := newBroadcast(c, x, root)
	return c.runIf(ctx, w, err)
}

// StartBroadcast begins what Broadcast does, as Start does for AllReduce.
func (c *Comm) StartBroadcast(x Vector, root int) *Work {
	return c.startIf(newBroadcast(c, x, root))
}

func newBroadcast(c *Comm, x Vector, root int) (*broadcast, error) {
	w := new(broadcast)
	err := w.initRooted(c.engine, "broadcast from", kindBroadcast, x, nil, root)
	if err != nil {
		return nil, err
	}
	w.settleRoute(w.bytes <= treeBytes && c.size > fewPeers)
	return w, nil
}

type broadcast struct{ ringBased }

func (*broadcast) names() (trace, wants string) {
	return "broadcast", "a broadcast of $what from rank $root"
}

// Part returns all of the vector for the root.
func (w *broadcast) Part(rank int) (lo, hi int) {
	if rank == w.root {
		return 0, w.bytes
	}
	return 0, 0
}

func (w *broadcast) onBoard(b *board.Board, t *board.Task) error { return b.Spread(t, w) }

func (w *broadcast) schedule() schedule {
	arrival := func(int) hop { return w.whole() }
	switch w.distance() {
	case 0:
		return schedule{opening: []hop{w.whole()}}
	case w.e.size - 1:
		return schedule{all: 1, arrival: arrival}
	}
	return schedule{all: 1, onward: 1, arrival: arrival}
}

// treeBytes is the largest vector that is broadcast over chords. Of larger ones the root
// would send too much.
const treeBytes = 4 << 10

func (w *broadcast) uses(l *lane) bool {
	if w.algorithm != Dissemination {
		return w.ringBased.uses(l)
	}
	return l.index == 0 || l.chord() && l.stride == w.parentStride()
}

func (w *broadcast) flow(l *lane) flow {
	if w.algorithm != Dissemination {
		return w.ringBased.flow(l)
	}
	if l.index > 0 {
		w.pending-- // this lane only receives
		return &treeLane{w: w, l: l}
	}
	for _, child := range w.childLanes() {
		if child != l {
			w.pending++ // that lane only sends
		}
	}
	return &treeLane{w: w, l: l, greets: true}
}

// A treeLane is the flow of one lane in the broadcast of a small vector over chords. The
// peer that is d further on than the root gets it from the one at d without its lowest
// bit, and passes it on over all lanes that are shorter, the longest first:
//
//	0 ─┬─▶ 4 ─┬─▶ 6 ──▶ 7
//	   │      └─▶ 5
//	   ├─▶ 2 ──▶ 3
//	   └─▶ 1
//
// So it has gone at most log2(size) hops, rounded up, and the root sends it as often.
// Besides, each peer greets the next one with an empty frame, so that those who disagree
// notice.
type treeLane struct {
	w      *broadcast
	l      *lane
	greets bool // an empty frame comes first
	done   int  // elements that are here
}

// parentStride returns the stride of the lane over which the vector arrives; at the root, the
// size of the ring.
func (w *broadcast) parentStride() int {
	if d := w.distance(); d > 0 {
		return d & -d
	}
	return w.e.size
}

// childLanes returns the lanes over which the vector goes on.
func (w *broadcast) childLanes() (all []*lane) {
	e, d, parent := w.e, w.distance(), w.parentStride()
	for i := len(e.lanes) - 1; i >= 0; i-- {
		if l := e.lanes[i]; (i == 0 || l.chord()) && l.stride < parent && d+l.stride < e.size {
			all = append(all, l)
		}
	}
	return all
}

func (f *treeLane) open() segment {
	if f.l.index > 0 {
		return segment{}
	}
	w, children := f.w, f.w.childLanes()
	f.l.out.push(segment{work: &w.Work, last: len(children) == 0 || children[len(children)-1] != f.l})
	if w.e.rank == w.root {
		w.sendDown(0, w.x.len)
	}
	return segment{}
}

// sendDown passes elements on. It is called with the engine's lock held.
func (w *broadcast) sendDown(lo, hi int) {
	for _, l := range w.childLanes() {
		l.out.push(segment{work: &w.Work, step: 1, lo: lo, hi: hi, last: hi == w.x.len})
	}
}

func (f *treeLane) take(h ring.Header, b body) (bool, error) {
	w := f.w
	if f.greets {
		f.greets = false
		return w.parentStride() != f.l.stride, checkGreeting(h)
	}
	size := w.x.typ.Size()
	here := w.x.Bytes()[:f.done*size]
	piece, err := grow(&here, uint64(w.bytes), size, 1, h, b)
	if err != nil {
		return false, err
	}
	n := len(piece) / size
	w.e.mu.Lock()
	w.sendDown(f.done, f.done+n)
	w.e.mu.Unlock()
	f.done += n
	return f.done == w.x.len, nil
}
