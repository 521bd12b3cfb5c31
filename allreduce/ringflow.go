package allreduce

import (
	"cmp"
	"fmt"

	"github.com/ringrun/ringrun/allreduce/internal/board"
	"github.com/ringrun/ringrun/allreduce/internal/cut"
	"github.com/ringrun/ringrun/allreduce/internal/reduce"
	"github.com/ringrun/ringrun/ring"
)

// ringFlow runs the ring algorithm for one collective on one lane. A lane is a link from the previous
// peer and a link to the next peer.
//
// The method open sends this peer's first chunk. The lane then calls take for each incoming frame. take
// merges the frame into this peer's elements or copies it over them, and forwards the result. An
// all-reduce takes 2(size-1) steps, in each of which a peer sends 1/size of the vector; see ring.Steps.
// Other collectives use ringFlow with a different schedule.
//
// Three words name ranges of the vector:
//
//   - A hop is the range that one peer sends to the next peer in one step.
//   - A piece is a part of a long hop, small enough to stay in the CPU cache; see cut.Waves.
//   - A segment is a range in the lane's send queue, which cuts it into frames.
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
	work *Work
	lane *lane

	// laneCount is the number of parallel lanes among which each hop is divided.
	laneCount int
	// awaitsGreeting is true until the previous peer's greeting has arrived. Only collectives with a
	// root exchange greetings; see checkGreeting.
	awaitsGreeting bool
	// waves tracks which piece of which hop arrives next.
	waves cut.Waves
	// received is the number of elements of the current piece that have arrived.
	received int
}

// subrange narrows a hop to the elements that this lane carries in the given piece.
func (f *ringFlow) subrange(h hop, piece int) hop {
	laneLo, laneHi := ring.Chunk(h.hi-h.lo, f.laneCount, f.lane.index)
	pieceLo, pieceHi := ring.Chunk(laneHi-laneLo, f.waves.Pieces, piece)
	h.lo, h.hi = h.lo+laneLo+pieceLo, h.lo+laneLo+pieceHi
	return h
}

// open queues the segments that this peer can send before it has received anything, except for the last
// one, which it returns for the lane to queue. The caller holds the engine's lock.
func (f *ringFlow) open() segment {
	// A peer that expects a greeting also sends one.
	var segments []segment
	if f.awaitsGreeting {
		segments = append(segments, segment{work: f.work})
	}

	// Only the first pieces are sent now. sendNextPiece sends one more for each piece that arrives.
	for _, h := range f.opening {
		for piece := range min(f.waves.Pieces, f.waves.Ahead) {
			segments = append(segments, f.openingSegment(h, piece))
		}
	}

	last := len(segments) - 1
	for _, s := range segments[:last] {
		f.lane.out.push(s)
	}

	// With nothing to forward and no piece held back, the flow sends nothing after this segment.
	segments[last].last = f.forwards == 0 && f.waves.Pieces <= f.waves.Ahead
	return segments[last]
}

// openingSegment returns the segment for one piece of an opening hop, which carries this peer's own
// elements.
func (f *ringFlow) openingSegment(h hop, piece int) segment {
	h = f.subrange(h, piece)
	return segment{
		work:   f.work,
		step:   h.step,
		piece:  piece,
		lo:     h.lo,
		hi:     h.hi,
		encode: f.work.codec != nil,
		fresh:  true,
	}
}

// sendNextPiece is called when a piece has arrived completely. If that piece belongs to the first
// incoming hop, it queues the next piece of the opening hop. Sending thus stays waves.Ahead pieces ahead
// of receiving.
func (f *ringFlow) sendNextPiece() {
	piece := f.waves.Piece + f.waves.Ahead
	if f.waves.Hop > 0 || piece >= f.waves.Pieces {
		return
	}

	s := f.openingSegment(f.opening[0], piece)
	s.last = f.forwards == 0 && piece == f.waves.Pieces-1
	f.lane.out.forward(s)
}

// take merges or copies one incoming frame into the vector, and forwards the result if the next peer
// needs it. It reports whether this was the last frame that the flow expects.
func (f *ringFlow) take(header ring.Header, b body) (bool, error) {
	if f.awaitsGreeting {
		f.awaitsGreeting = false
		return f.arrivals == 0, checkGreeting(header)
	}

	// The schedule fixes the order of the frames, so any other step or offset violates the protocol.
	expected := f.subrange(f.arrival(f.waves.Hop), f.waves.Piece)
	offset := expected.lo + f.received
	if int(header.Step) != expected.step || header.Offset != uint64(offset) {
		return false, fmt.Errorf("received an unexpected segment at offset %d, expected step %d at offset %d", header.Offset, expected.step, offset)
	}

	out, count, err := f.takeBody(expected, int(header.Length), b)
	if err != nil {
		return false, err
	}
	if count == 0 && expected.lo < expected.hi {
		return false, fmt.Errorf("empty segment of %d elements", expected.hi-expected.lo)
	}

	out.work = f.work
	out.step = expected.next
	out.piece = f.waves.Piece
	out.lo, out.hi = offset, offset+count

	f.received += count
	pieceComplete := out.hi == expected.hi

	// Forward the elements without waiting for the rest of the piece, to keep the next link busy. If they
	// go no further, their buffer must be released here instead of by the send queue.
	if f.waves.Hop < f.forwards {
		out.last = pieceComplete && f.waves.Hop == f.forwards-1 && f.waves.Piece == f.waves.Pieces-1
		f.lane.out.forward(out)
	} else if out.pooled {
		f.work.e.buffers.Put(out.body)
	}
	if !pieceComplete {
		return false, nil
	}

	f.sendNextPiece()
	f.received = 0
	morePieces := f.waves.Next()
	return !morePieces, nil
}

// checkGreeting returns an error unless h is the header of a greeting. A greeting is an empty frame of
// step 0. Its header lets the receiver check that both peers have called the same collective.
func checkGreeting(h ring.Header) error {
	if h.Step != 0 || h.Length != 0 {
		return fmt.Errorf("received a frame of %d bytes, expected an empty frame of step 0 first", h.Length)
	}
	return nil
}

// takeBody reads a frame body of length bytes into the next elements of hop h, and returns their count.
// The returned segment determines how they are forwarded: straight from the vector, as the received
// bytes, or encoded again. The caller fills in its range.
func (f *ringFlow) takeBody(h hop, length int, b body) (out segment, count int, err error) {
	remaining := f.work.x.Slice(h.lo+f.received, h.hi)
	if f.work.codec == nil {
		count, err = f.takeRaw(h, remaining, length, b)
		return segment{}, count, err
	}
	return f.takeEncoded(h, remaining, length, b)
}

// takeRaw merges an unencoded frame body of length bytes into the elements at the start of x, or copies
// it there if h.merge is false. It returns the number of elements. This is where two chunks are summed.
func (f *ringFlow) takeRaw(h hop, x Vector, length int, b body) (int, error) {
	elementBytes := x.typ.Size()
	local := x.Bytes()
	if length%elementBytes != 0 || length > len(local) {
		return 0, fmt.Errorf("received %d bytes of %v, expected at most %d whole elements", length, x.typ, x.len)
	}

	// A copy needs no buffer: it is read straight into the vector.
	if !h.merge {
		return length / elementBytes, b.fill(local[:length])
	}

	// The body may deliver its bytes in several blocks, each valid only until the next is read.
	for offset := 0; offset < length; {
		incoming, err := b.next(length - offset)
		if err != nil {
			return 0, err
		}

		mine := local[offset : offset+len(incoming)]
		if from := f.work.from; from.len > 0 {
			input := from.Slice(h.lo+f.received, h.hi).Bytes()[offset:][:len(mine)]
			f.work.reduction.MergeInto(mine, input, incoming, h.final)
		} else {
			f.work.reduction.Merge(mine, incoming, h.final)
		}
		offset += len(incoming)
	}
	return length / elementBytes, nil
}

// An allReduce is the all-reduce collective. This file has its schedule for the algorithm Ring;
// algorithm.go may choose another algorithm.
type allReduce struct {
	ringBased

	// bruck and direct hold the state of the algorithms Dissemination and Direct, if one of them is used.
	bruck  *bruck
	direct *direct
}

// newAllReduce returns an all-reduce of x that has not been started. codec may be nil.
func newAllReduce(e *engine, x Vector, op Op, codec Codec) *allReduce {
	a := new(allReduce)
	a.initReduce(e, kindAllReduce, x, op, codec)
	return a
}

// allReduce is newAllReduce with the codec that the Comm uses for the element type of x.
func (c *Comm) allReduce(x Vector, op Op) *allReduce {
	return newAllReduce(c.engine, x, op, c.codecFor(x.typ))
}

// names returns the collective's name in a Trace, and the template that describes it in an ErrMismatch.
func (*allReduce) names() (trace, wants string) { return "all-reduce", "the $op of $what ($codec)" }

// onBoard runs the all-reduce in the memory that the peers of one host share.
func (a *allReduce) onBoard(b *board.Board, t *board.Task) error {
	t.From = a.from.Bytes()
	return b.AllReduce(t)
}

// schedule returns this peer's hops in a ring all-reduce. In the first size-1 steps the peer merges each
// incoming chunk with its own elements, which leaves it with one chunk of the result. In the other size-1
// steps it copies the remaining chunks of the result. It forwards every chunk except the last.
func (a *allReduce) schedule() schedule {
	size := a.e.size
	rank := a.e.rank

	return schedule{
		opening:  []hop{a.hop(0, ring.SendChunk(rank, size, 0))},
		arrivals: ring.Steps(size),
		forwards: ring.Steps(size) - 1,
		arrival: func(step int) hop {
			h := a.hop(step, ring.RecvChunk(rank, size, step))
			h.merge = ring.Reduces(size, step)
			h.final = step == size-2
			return h
		},
	}
}

// A schedule lists the hops that one peer sends and receives in one collective. It only computes
// ranges; ringFlow does the I/O.
type schedule struct {
	// opening holds the hops that the peer sends before it has received anything.
	opening []hop
	// arrivals is the number of incoming hops.
	arrivals int
	// forwards is the number of incoming hops, counted from the first, that are passed on to the next peer.
	forwards int
	// arrival returns the i-th incoming hop.
	arrival func(i int) hop
}

// A hop is a range of elements on its way from one peer to the next.
type hop struct {
	// step is the step number in the headers of the hop's frames.
	step int
	// The hop carries the elements from lo up to, but not including, hi.
	lo, hi int
	// merge is true if the receiver combines the elements with its own, and false if it overwrites its own.
	merge bool
	// final is true for the last merge, which produces the result.
	final bool
	// next is the step number under which the receiver forwards the elements.
	next int
}

// ringBased is embedded by the collectives that have a schedule and run as a ringFlow.
type ringBased struct {
	Work

	// parts divides the work's vector into one range for each rank.
	parts cut.Parts
	// rooted is true for a collective with a root, such as a broadcast. Each peer then first sends an empty
	// frame, the greeting, so that a mismatch is detected even between peers that exchange no data.
	rooted bool
	// root is the rank of the root, if there is one.
	root int
}

// initReduce initializes a work that combines the peers' vectors x with op.
func (r *ringBased) initReduce(e *engine, kind uint8, x Vector, op Op, codec Codec) {
	r.init(e, kind+uint8(op), x, codec)

	// A sum can overflow float16 or a lossy encoding although the mean fits. In these cases each peer
	// divides its elements before they are summed.
	divideFirst := op == Mean && (x.typ == Float16 || (codec != nil && codec.Lossy()))
	r.reduction = reduce.Reduction{Type: reduce.Type(x.typ), Op: reduce.Op(op), Size: e.size, Early: divideFirst}
}

// init initializes a work that sends x or parts of it. op identifies the collective in frame headers.
func (r *ringBased) init(e *engine, op uint8, x Vector, codec Codec) {
	r.e = e
	r.x = x
	r.codec = codec
	r.bytes = len(x.Bytes())
	r.chooseRoute(false)
	r.parts = cut.Even(x.len, e.size)

	// Every frame carries this header, so that the receiver can detect a call with different arguments.
	r.head = ring.Header{Op: op, Type: uint8(x.typ), Count: uint64(x.len)}
	if codec != nil {
		r.head.Codec = codec.ID()
	}
}

// distance returns the number of links along the ring from the root to this peer.
func (r *ringBased) distance() int { return mod(r.e.rank-r.root, r.e.size) }

// hop returns the hop that carries a rank's part of the vector in the given step. The rank is taken
// modulo the number of peers.
func (r *ringBased) hop(step, rank int) hop {
	lo, hi := r.parts.Of(mod(rank, r.e.size))
	return hop{step: step, lo: lo, hi: hi, next: step + 1}
}

// whole returns the hop that carries the whole vector to or from the root. It has step 1 on every link,
// because step 0 is the greeting.
func (r *ringBased) whole() hop { return hop{step: 1, hi: r.x.len, next: 1} }

// Part returns the byte range of a rank's part of the vector.
func (r *ringBased) Part(rank int) (lo, hi int) {
	lo, hi = r.parts.Of(rank)
	return lo * r.x.typ.Size(), hi * r.x.typ.Size()
}

// farStep is the latency of one ring step, in nanoseconds, at which keeping the links busy becomes more
// important than keeping the pieces in the CPU cache.
const farStep = 5e6

// narrowBandwidth, in bytes per second, is the same limit for the rate of a link. Such a link must be kept busy also
// while the peer waits for its processor, which the backward pass uses too.
const narrowBandwidth = 350e6

// isLinkBound reports whether the links limit a ring more than the processors do.
func (k *Costs) isLinkBound() bool {
	step, bandwidth := k.Link()
	return step >= farStep || bandwidth < narrowBandwidth
}

// laneBytes is the number of bytes per chunk that justifies one more lane.
const laneBytes = 16 << 10

// lanes returns the number of parallel lanes that carry the vector. All peers compute the same number.
func (r *ringBased) lanes() int { return min(r.e.width, 1+r.bytes/r.e.size/laneBytes) }

// uses reports whether lane l carries a share of the vector.
func (r *ringBased) uses(l *lane) bool { return l.index < r.lanes() }

// flow returns the ringFlow that runs the collective on lane l.
func (r *ringBased) flow(l *lane) flow {
	// The schedule comes from the collective that embeds r.
	scheduler := r.collective.(interface{ schedule() schedule })
	f := &ringFlow{
		work:           &r.Work,
		lane:           l,
		schedule:       scheduler.schedule(),
		laneCount:      r.lanes(),
		awaitsGreeting: r.rooted, // an empty first frame, which shows that the neighbour runs the same collective
		waves:          cut.Waves{Pieces: 1, Ahead: cut.Near},
	}

	// A hop is the transfer of one chunk from the previous peer. waves tracks which piece of which hop arrives next.
	f.waves.Hops = f.schedule.arrivals

	// Long hops are cut into pieces, so that merged elements are forwarded while they are still in the cache.
	if !r.rooted {
		f.waves.Pieces = cut.Pieces(r.bytes/r.e.size/f.laneCount, r.e.ring.FrameBytes())
	}

	// All peers have the same costs, so they agree on the order of the pieces.
	costs := cmp.Or(r.costs, r.e.costs)
	if costs != nil && costs.isLinkBound() {
		f.waves.Ahead = cut.Far
	}

	return f
}
