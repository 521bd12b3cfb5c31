package allreduce

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/ringrun/ringrun/allreduce/internal/board"
	"github.com/ringrun/ringrun/allreduce/internal/reduce"
	"github.com/ringrun/ringrun/ring"
)

// Gather and Barrier, by two all-gather algorithms that small all-reduces use too (algorithm_exchange.go).
// ringGather passes each peer's part round the ring. bruck needs only log2(size) steps, over chords: links
// to the peers 2, 4, 8, … ranks ahead. Both are flows, the state machine of a collective on one lane (a pair
// of links): open returns the first segment to send, and take handles each incoming frame. If all peers
// share memory, the collectives run there instead (onBoard).

// Gather returns, on every peer, the byte slices (blobs) of all peers in rank order.
// The lengths may differ and need not be known. It takes log2(size) steps if the ring
// has chords and more than four peers, and otherwise size-1. A peer sends size-1 blobs.
// For vectors of known lengths see AllGather, and GatherTo for a single receiver.
func (c *Comm) Gather(ctx context.Context, mine []byte) ([][]byte, error) {
	w := newGather(c, mine)
	if err := c.run(ctx, w); err != nil {
		return nil, err
	}
	return w.blobs, nil
}

// StartGather is the non-blocking form of Gather. The blobs are valid after the Work
// has succeeded; the caller must not change mine until the Work is done.
func (c *Comm) StartGather(mine []byte) (w *Work, blobs [][]byte) {
	g := newGather(c, mine)
	return c.start(g), g.blobs
}

// fewPeers is the largest ring in which Gather and Broadcast ignore the chords: up to this size,
// polling one link for size-1 steps is as fast as polling several links for fewer steps.
const fewPeers = 4

func newGather(c *Comm, mine []byte) *gather {
	w := &gather{blobs: make([][]byte, c.size)}
	w.blobs[c.rank] = mine
	w.e, w.bytes = c.engine, c.size*len(mine)
	w.head = ring.Header{Op: kindGather, Count: anyCount}
	if w.chooseRoute(c.size > fewPeers); w.algorithm == Dissemination {
		all := binary.AppendUvarint(make([]byte, 0, binary.MaxVarintLen64+len(mine)), uint64(len(mine)))
		all = append(all, mine...)
		w.bruck = &bruck{w: &w.Work, unit: 1, all: all, blobs: w.blobs, ends: []int{len(all)}, have: 1}
	}
	return w
}

type gather struct {
	Work
	blobs [][]byte // by rank; only this peer's is set at first
	bruck *bruck   // over chords
}

func (*gather) names() (trace, wants string) { return "gather", "a gather" }

func (g *gather) flow(l *lane) flow {
	if g.bruck != nil {
		return g.bruck.round(l)
	}
	return &ringGather{w: &g.Work, l: l, unit: 1, parts: g.blobs}
}

func (g *gather) onBoard(b *board.Board, t *board.Task) error { return b.Gather(t, g.blobs) }

// Barrier returns when all peers have called it. It takes log2(size)
// steps over chords, else size-1, and empty frames.
func (c *Comm) Barrier(ctx context.Context) error {
	w := new(barrier)
	w.e, w.head.Op = c.engine, kindBarrier
	w.chooseRoute(true)
	return c.run(ctx, w)
}

// A barrier is a gather of nothing.
type barrier struct {
	Work
	bruck *bruck // over chords
}

func (*barrier) names() (trace, wants string) { return "barrier", "a barrier" }

func (w *barrier) flow(l *lane) flow {
	if w.algorithm != Dissemination {
		return &ringGather{w: &w.Work, l: l, unit: 1, parts: make([][]byte, w.e.size)}
	}
	if w.bruck == nil {
		w.bruck = newBruck(&w.Work)
	}
	return w.bruck.round(l)
}

func (w *barrier) onBoard(b *board.Board, t *board.Task) error { return b.Barrier(t) }

// ringGather is an all-gather round the ring, on one lane. At step 0 each peer sends its own part,
// and at step s it forwards the part that it received at step s-1.
type ringGather struct {
	w     *Work
	l     *lane
	unit  int      // unit of a frame's Offset, in bytes
	parts [][]byte // by rank: our part, and the bytes received of the others
	step  int      // of the next incoming frame
}

func (f *ringGather) open() segment {
	mine := f.parts[f.w.e.rank]
	return splitBody(segment{work: f.w, body: mine, count: len(mine), last: f.w.e.size == 2}, f.unit, f.l.out.push)
}

// splitBody splits s.body, whose elements have size bytes, into frames. It passes all but the
// last to push, and returns the last.
func splitBody(s segment, size int, push func(segment)) segment {
	for frame := s.work.frame; len(s.body) > frame*size; {
		t := s
		t.body, t.last = s.body[:frame*size], false
		push(t)
		s.body, s.lo = s.body[frame*size:], s.lo+frame
	}
	return s
}

// take appends a frame to the part that is arriving, and forwards it unless the next peer owns that part.
func (f *ringGather) take(h ring.Header, b body) (bool, error) {
	size := f.w.e.size
	part := &f.parts[mod(f.w.e.rank-1-f.step, size)]
	at, length := len(*part), h.Count*uint64(f.unit)
	piece, err := appendFrame(part, length, f.unit, f.step, h, b)
	if err != nil {
		return false, err
	}
	whole := uint64(len(*part)) == length
	if f.step+1 < size-1 {
		last := whole && f.step+1 == size-2
		f.l.out.forward(segment{work: f.w, step: f.step + 1, lo: at / f.unit, body: piece, count: int(h.Count), last: last})
	}
	if whole {
		f.step++
	}
	return f.step == size-1, nil
}

// appendFrame validates a frame and appends its body to part, whose final size is length. It
// allocates only for bytes that have arrived, not for the length that a peer announces.
func appendFrame(part *[]byte, length uint64, unit, step int, h ring.Header, b body) (piece []byte, err error) {
	at, n := len(*part), int(h.Length)
	if int(h.Step) != step || h.Offset != uint64(at/unit) || n%unit != 0 || uint64(at+n) > length || n == 0 && length > 0 {
		return nil, fmt.Errorf("received an invalid frame with %d of %d bytes at offset %d, expected step %d at offset %d", n, length, h.Offset, step, at/unit)
	}
	*part = slices.Grow(*part, n)[:at+n]
	piece = (*part)[at:]
	return piece, b.fill(piece)
}

// A bruck is an all-gather over chords (Bruck, Ho, Kipnis, Upfal and Weathersby, "Efficient
// algorithms for all-to-all communications in multiport message-passing systems", 1997).
// In step k, of ceil(log2(size)), each peer sends the first min(2^k, size-2^k) parts that
// it has, its own first, to the peer 2^k ranks ahead. A step is sent as soon as the parts
// that it carries have arrived. A peer sends size-1 parts in all, as with ringGather.
//
// The parts are vectors of equal length, or blobs with a length prefix. The body of a step is
// one byte sequence, cut into frames:
//
//	+---------+------+---------+------+---
//	| uvarint | blob | uvarint | blob | …     Count is the length of all of it
//	+---------+------+---------+------+---
type bruck struct {
	w      *Work
	unit   int           // unit of a frame's Offset, in bytes
	all    []byte        // the parts, ordered by the distance of their peers; ours first
	blobs  [][]byte      // by rank; nil if the parts are vectors, for which all is preallocated
	ends   []int         // end offset of each blob in all
	rounds []*bruckRound // by step

	// Guarded by the engine's lock.
	have    int  // number of parts in all that have arrived without a gap
	missing int  // rounds that have not arrived
	adding  bool // a goroutine appends blobs, and owns all and ends meanwhile
}

// A bruckRound is one step of a bruck, on a lane of its own.
type bruckRound struct {
	*bruck
	l          *lane
	step       int
	peers      int    // how many parts are sent in the step, and received
	received   []byte // bytes received so far
	ends       []int  // end offset of each blob in received
	sent, here bool   // completely; guarded by the engine's lock
}

// newBruck returns the bruck of an all-reduce or a barrier. It copies our vector, because the
// result may overwrite the vector before all steps are sent.
func newBruck(w *Work) *bruck {
	d := &bruck{w: w, unit: 1, all: w.e.buffers.Get(w.e.size * w.bytes), have: 1}
	if copy(d.all, w.x.Bytes()); w.x.typ != 0 {
		d.unit = w.x.typ.Size()
	}
	w.beforeDone(func() { w.e.buffers.Put(d.all) })
	return d
}

// round returns the flow of a lane. It must be called for the lanes in the order of their steps.
func (d *bruck) round(l *lane) *bruckRound {
	f := &bruckRound{bruck: d, l: l, step: len(d.rounds), peers: min(l.stride, l.e.size-l.stride)}
	if d.blobs == nil {
		at := l.stride * d.w.bytes
		f.received = d.all[at : at : at+f.peers*d.w.bytes]
	}
	d.rounds = append(d.rounds, f)
	d.missing++
	return f
}

// open sends the step at once if it carries only our own part.
func (f *bruckRound) open() segment {
	if f.peers > 1 {
		return segment{}
	}
	return f.send()
}

// send queues all frames of the step but the last, which it returns. It is called with
// the engine's lock held.
func (f *bruckRound) send() segment {
	f.sent = true
	end := f.peers * f.w.bytes
	if f.blobs != nil {
		end = f.bruck.ends[f.peers-1]
	}
	return splitBody(segment{work: f.w, step: f.step, body: f.all[:end], count: end, last: true}, f.unit, f.l.out.push)
}

// take stores a frame of the step. In an all-reduce, the step that completes last also reduces the vectors.
func (f *bruckRound) take(h ring.Header, b body) (bool, error) {
	length := h.Count
	if f.blobs == nil {
		length = uint64(f.peers * f.w.bytes)
	}
	if _, err := appendFrame(&f.received, length, f.unit, f.step, h, b); err != nil || uint64(len(f.received)) < length {
		return false, err
	}
	if f.blobs != nil {
		blobs, ends, err := splitBlobs(f.received, f.peers)
		if err != nil {
			return false, err
		}
		f.ends = ends
		for i, blob := range blobs {
			f.blobs[mod(f.w.e.rank-f.l.stride-i, f.w.e.size)] = blob
		}
	}
	if f.add(f) && f.blobs == nil && f.w.bytes > 0 {
		reduce.CombineWhole(&f.w.reduction, f.w.x.Bytes(), f.of)
	}
	return true, nil
}

var errBlobs = errors.New("blob lengths do not match the data")

// splitBlobs parses b as exactly n length-prefixed blobs, and returns them with their end offsets.
func splitBlobs(b []byte, n int) (blobs [][]byte, ends []int, err error) {
	at := 0
	for i := range n {
		length, k := binary.Uvarint(b[at:])
		if k <= 0 || length > uint64(len(b)-at-k) {
			return nil, nil, fmt.Errorf("%w: blob %d of %d has an invalid length at offset %d of %d bytes", errBlobs, i, n, at, len(b))
		}
		from := at + k
		at = from + int(length)
		blobs, ends = append(blobs, b[from:at:at]), append(ends, at)
	}
	if at < len(b) {
		return nil, nil, fmt.Errorf("%w: all %d blobs end after %d of %d bytes", errBlobs, n, at, len(b))
	}
	return blobs, ends, nil
}

// add records that round f has arrived, extends the gapless parts as far as possible, and sends the
// rounds whose parts are now present. It reports whether f was the last round to arrive.
func (d *bruck) add(f *bruckRound) (last bool) {
	e := d.w.e
	e.mu.Lock()
	defer e.mu.Unlock()
	f.here = true
	d.missing--
	last = d.missing == 0
	if d.adding {
		return last
	}
	d.adding = true
	for f := d.next(); f != nil; f = d.next() {
		if d.blobs != nil {
			e.mu.Unlock() // the copy may take long
			base := len(d.all)
			d.all = append(d.all, f.received...)
			for _, end := range f.ends {
				d.ends = append(d.ends, base+end)
			}
			e.mu.Lock()
		}
		d.have += f.peers
		for _, f := range d.rounds {
			if !f.sent && f.peers <= d.have {
				f.l.out.push(f.send())
			}
		}
	}
	d.adding = false
	return last
}

// next returns the round that has arrived and continues the parts without a gap. The parts of
// the last round are never forwarded, so it is skipped.
func (d *bruck) next() *bruckRound {
	for _, f := range d.rounds[:len(d.rounds)-1] {
		if f.here && f.l.stride == d.have {
			return f
		}
	}
	return nil
}

// of returns the vector of a rank.
func (d *bruck) of(rank int) []byte {
	return d.all[mod(d.w.e.rank-rank, d.w.e.size)*d.w.bytes:][:d.w.bytes]
}
