package allreduce

import (
	"cmp"
	"fmt"

	"github.com/ringrun/ringrun/allreduce/internal/board"
	"github.com/ringrun/ringrun/allreduce/internal/cut"
	"github.com/ringrun/ringrun/allreduce/internal/reduce"
	"github.com/ringrun/ringrun/ring"
)

// ringFlow runs the ring algorithm on one lane (a link from the previous peer and one to the next).
// open sends this peer's first chunk. The lane then calls take for each incoming frame, which adds it
// to this peer's elements or copies it (takeRaw), and forwards the result. An all-reduce takes
// 2(size-1) steps, in each of which a peer sends 1/size of the vector; see ring.Steps. Other
// collectives use ringFlow with another schedule, the list of ranges (hops) to send and receive.
//
// The vector is cut into chunks first, and only then is each hop divided among the lanes,
// so the order of the additions does not depend on the number of lanes or the frame size.
//
// Segments are sent from the vector without a copy. That is safe: an element is overwritten
// only by a value computed, somewhere on the ring, from the value that was sent.
//
// With a codec each peer decodes the partial result, merges its own elements and encodes
// the sum. In an all-reduce the owner of a chunk encodes the result and replaces its own
// copy by the decoded value; the other peers decode and forward exactly these bytes.
type ringFlow struct {
	schedule
	w      *Work
	l      *lane
	lanes  int  // number of lanes that share the vector
	greets bool // a greeting comes first, see checkGreeting
	waves  cut.Waves
	done   int // elements of the current piece that have arrived
}

// subrange restricts a hop to this lane's share, and that share to one piece.
func (f *ringFlow) subrange(g hop, piece int) hop {
	a, b := ring.Chunk(g.hi-g.lo, f.lanes, f.l.index)
	c, d := ring.Chunk(b-a, f.waves.Pieces, piece)
	g.lo, g.hi = g.lo+a+c, g.lo+a+d
	return g
}

func (f *ringFlow) open() segment {
	var all []segment
	if f.greets {
		all = append(all, segment{work: f.w})
	}
	for _, g := range f.opening {
		for piece := range min(f.waves.Pieces, f.waves.Ahead) {
			all = append(all, f.first(g, piece))
		}
	}
	last := len(all) - 1
	for _, s := range all[:last] {
		f.l.out.push(s)
	}
	all[last].last = f.forwards == 0 && f.waves.Pieces <= f.waves.Ahead
	return all[last]
}

// first returns the segment for one piece of an opening hop.
func (f *ringFlow) first(g hop, piece int) segment {
	g = f.subrange(g, piece)
	return segment{work: f.w, step: g.step, piece: piece, lo: g.lo, hi: g.hi, encode: f.w.codec != nil, fresh: true}
}

// sendNextPiece queues the next piece of the opening hop, when a piece of the first
// incoming hop is complete.
func (f *ringFlow) sendNextPiece() {
	piece := f.waves.Piece + f.waves.Ahead
	if f.waves.Hop > 0 || piece >= f.waves.Pieces {
		return
	}
	s := f.first(f.opening[0], piece)
	s.last = f.forwards == 0 && piece == f.waves.Pieces-1
	f.l.out.forward(s)
}

func (f *ringFlow) take(h ring.Header, b body) (bool, error) {
	if f.greets {
		f.greets = false
		return f.arrivals == 0, checkGreeting(h)
	}
	g := f.subrange(f.arrival(f.waves.Hop), f.waves.Piece)
	if int(h.Step) != g.step || h.Offset != uint64(g.lo+f.done) {
		return false, fmt.Errorf("segment at %d, want step %d at %d", h.Offset, g.step, g.lo+f.done)
	}
	s, n, err := f.takeBody(g, int(h.Length), b)
	if err != nil {
		return false, err
	}
	if n == 0 && g.lo < g.hi {
		return false, fmt.Errorf("empty segment of %d elements", g.hi-g.lo)
	}
	s.work, s.step, s.piece, s.lo, s.hi = f.w, g.next, f.waves.Piece, g.lo+f.done, g.lo+f.done+n
	f.done += n
	whole := g.lo+f.done == g.hi
	if f.waves.Hop < f.forwards {
		s.last = whole && f.waves.Hop == f.forwards-1 && f.waves.Piece == f.waves.Pieces-1
		f.l.out.forward(s)
	} else if s.pooled {
		f.w.e.buffers.Put(s.body)
	}
	if !whole {
		return false, nil
	}
	f.sendNextPiece()
	f.done = 0
	return !f.waves.Next(), nil
}

// checkGreeting validates a greeting: an empty frame that is sent only so that peers compare headers.
func checkGreeting(h ring.Header) error {
	if h.Step != 0 || h.Length != 0 {
		return fmt.Errorf("%d bytes, want an empty frame of step 0 first", h.Length)
	}
	return nil
}

// takeBody reads the elements of one frame. It returns their number, and a segment that
// forwards them: from the vector, as the received bytes, or encoded again.
func (f *ringFlow) takeBody(g hop, length int, b body) (s segment, n int, err error) {
	x := f.w.x.Slice(g.lo+f.done, g.hi)
	if f.w.codec == nil {
		n, err = f.takeRaw(g, x, length, b)
		return segment{}, n, err
	}
	return f.takeEncoded(g, x, length, b)
}

// takeRaw is where two chunks are summed: it merges the body of a frame into the elements at the
// start of x, or copies it there, and returns how many elements that were.
func (f *ringFlow) takeRaw(g hop, x Vector, length int, b body) (int, error) {
	size, mine := x.typ.Size(), x.Bytes()
	if length%size != 0 || length > len(mine) {
		return 0, fmt.Errorf("%d bytes of %v, want at most %d elements", length, x.typ, x.len)
	}
	if !g.merge {
		return length / size, b.fill(mine[:length])
	}
	for at := 0; at < length; {
		p, err := b.next(length - at)
		if err != nil {
			return 0, err
		}
		f.w.reduction.Merge(mine[at:at+len(p)], p, g.final)
		at += len(p)
	}
	return length / size, nil
}

// An allReduce is the all-reduce collective. Its schedule is that of Ring; algorithm.go
// may choose another algorithm.
type allReduce struct {
	ringBased
	from   Vector // see StartInto; empty: x
	bruck  *bruck
	direct *direct
}

func newAllReduce(e *engine, x Vector, op Op, codec Codec) *allReduce {
	a := new(allReduce)
	a.initReduce(e, kindAllReduce, x, op, codec)
	return a
}

func (c *Comm) allReduce(x Vector, op Op) *allReduce {
	return newAllReduce(c.engine, x, op, c.codecFor(x.typ))
}

func (*allReduce) names() (trace, wants string) { return "all-reduce", "the $op of $what ($codec)" }

func (a *allReduce) onBoard(b *board.Board, t *board.Task) error {
	t.From = a.from.Bytes()
	return b.AllReduce(t)
}

func (a *allReduce) schedule() schedule {
	n, me := a.e.size, a.e.rank
	return schedule{
		opening:  []hop{a.hop(0, ring.SendChunk(me, n, 0))},
		arrivals: ring.Steps(n), forwards: ring.Steps(n) - 1,
		arrival: func(i int) hop {
			g := a.hop(i, ring.RecvChunk(me, n, i))
			g.merge, g.final = ring.Reduces(n, i), i == n-2
			return g
		},
	}
}

// A schedule lists, for one collective and one peer, the hops that the peer sends first and those
// that it receives. It only computes ranges; ringFlow does the I/O.
type schedule struct {
	opening            []hop           // hops sent before anything has arrived
	arrivals, forwards int             // number of incoming hops; the first forwards of them are forwarded
	arrival            func(i int) hop // returns the i-th incoming hop
}

// A hop is a range of elements on its way from one peer to the next.
type hop struct {
	step   int // in the headers of its frames
	lo, hi int
	merge  bool // with this peer's elements; else it is copied
	final  bool // after this merge the elements are the result
	next   int  // step number under which it is forwarded
}

// ringBased is embedded by the collectives that have a schedule, and run as a ringFlow.
type ringBased struct {
	Work
	parts cut.Parts // of x
	// In a collective with a root, each peer first sends a greeting at step 0, so that
	// a mismatch is detected even between peers that exchange no data.
	rooted bool
	root   int
}

// initReduce initializes a work that reduces x.
func (r *ringBased) initReduce(e *engine, kind uint8, x Vector, op Op, codec Codec) {
	r.init(e, kind+uint8(op), x, codec)
	early := op == Mean && (x.typ == Float16 || codec != nil && codec.Lossy()) // the sum may be out of range
	r.reduction = reduce.Reduction{Type: reduce.Type(x.typ), Op: reduce.Op(op), Size: e.size, Early: early}
}

// init initializes a work that sends x or parts of it.
func (r *ringBased) init(e *engine, op uint8, x Vector, codec Codec) {
	r.e, r.x, r.codec, r.bytes = e, x, codec, len(x.Bytes())
	r.chooseRoute(false)
	r.parts = cut.Even(x.len, e.size)
	r.head = ring.Header{Op: op, Type: uint8(x.typ), Count: uint64(x.len)}
	if codec != nil {
		r.head.Codec = codec.ID()
	}
}

// distance returns the number of hops from the root to this peer.
func (r *ringBased) distance() int { return mod(r.e.rank-r.root, r.e.size) }

// hop returns the hop that carries a rank's part at a step.
func (r *ringBased) hop(step, rank int) hop {
	lo, hi := r.parts.Of(mod(rank, r.e.size))
	return hop{step: step, lo: lo, hi: hi, next: step + 1}
}

// whole returns the hop that carries the whole vector to or from the root.
func (r *ringBased) whole() hop { return hop{step: 1, hi: r.x.len, next: 1} }

// Part returns the byte range of a rank's part.
func (r *ringBased) Part(rank int) (lo, hi int) {
	lo, hi = r.parts.Of(rank)
	return lo * r.x.typ.Size(), hi * r.x.typ.Size()
}

// farStep is the time of a step, in nanoseconds, from which the delay of the links counts for more than caches.
const farStep = 5e6

// laneBytes is the number of bytes per chunk that justifies one more lane.
const laneBytes = 16 << 10

// lanes returns how many lanes share the vector: the same on all peers.
func (r *ringBased) lanes() int { return min(r.e.width, 1+r.bytes/r.e.size/laneBytes) }

func (r *ringBased) uses(l *lane) bool { return l.index < r.lanes() }

func (r *ringBased) flow(l *lane) flow {
	f := &ringFlow{w: &r.Work, l: l, schedule: r.of.(interface{ schedule() schedule }).schedule(), lanes: r.lanes(), greets: r.rooted, waves: cut.Waves{Pieces: 1, Ahead: cut.Near}}
	f.waves.Hops = f.arrivals
	if !r.rooted {
		f.waves.Pieces = cut.Pieces(r.bytes/r.e.size/f.lanes, r.e.ring.FrameBytes())
	}
	if k := cmp.Or(r.costs, r.e.costs); k != nil && k[0].Step >= farStep { // the same on all peers
		f.waves.Ahead = cut.Far
	}
	return f
}
