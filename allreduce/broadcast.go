package allreduce

import (
	"context"

	"github.com/ringrun/ringrun/allreduce/internal/board"
	"github.com/ringrun/ringrun/ring"
)

// Broadcast, by three routes. Normally the vector is relayed along the ring by a ringFlow. A small one
// travels down a binomial tree of chords, the links to the peers 2, 4, 8, … ranks ahead: see treeLane.
// If all peers share memory they copy it from the root (onBoard).

// Broadcast replaces x by the x of the peer of rank root. It may return before
// the others have it.
//
// The vector is relayed along the ring in size-1 steps, and every peer but the last
// sends it once. If the ring has chords and more than four peers, a vector of at most
// 4 KiB takes log2(size) steps. Peers that share memory copy it from the root's.
// No codec is used.
func (c *Comm) Broadcast(ctx context.Context, x Vector, root int) error {
	w, err := newBroadcast(c, x, root)
	return c.runIf(ctx, w, err)
}

// StartBroadcast is the non-blocking form of Broadcast; see Start.
func (c *Comm) StartBroadcast(x Vector, root int) *Work {
	return c.startIf(newBroadcast(c, x, root))
}

func newBroadcast(c *Comm, x Vector, root int) (*broadcast, error) {
	w := new(broadcast)
	err := w.initRooted(c.engine, "broadcast from", kindBroadcast, x, nil, root)
	if err != nil {
		return nil, err
	}
	w.chooseRoute(w.bytes <= treeBytes && c.size > fewPeers)
	return w, nil
}

type broadcast struct{ ringBased }

func (*broadcast) names() (trace, wants string) {
	return "broadcast", "a broadcast of $what from rank $root"
}

// Part implements board.Parts: the root owns the whole vector.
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
		return schedule{arrivals: 1, arrival: arrival}
	}
	return schedule{arrivals: 1, forwards: 1, arrival: arrival}
}

// treeBytes is the largest vector that is broadcast over chords, where the root sends
// it log2(size) times.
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
// peer at distance d from the root receives it from the peer at d with its lowest set bit
// cleared, and forwards it over all lanes of a shorter stride, the longest first:
//
//	0 ─┬─▶ 4 ─┬─▶ 6 ──▶ 7
//	   │      └─▶ 5
//	   ├─▶ 2 ──▶ 3
//	   └─▶ 1
//
// So the vector travels at most ceil(log2(size)) hops. Each peer also sends a greeting, an
// empty frame, to the next one, so that a mismatch is detected.
type treeLane struct {
	w      *broadcast
	l      *lane
	greets bool // an empty frame comes first
	done   int  // elements received so far
}

// parentStride returns the stride of the lane over which the vector arrives; at the root, the
// size of the ring.
func (w *broadcast) parentStride() int {
	if d := w.distance(); d > 0 {
		return d & -d
	}
	return w.e.size
}

// childLanes returns the lanes over which this peer forwards the vector.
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

// sendDown queues elements lo to hi for the children. It is called with the engine's lock held.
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
	piece, err := appendFrame(&here, uint64(w.bytes), size, 1, h, b)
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
