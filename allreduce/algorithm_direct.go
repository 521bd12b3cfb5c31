package allreduce

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/ringrun/ringrun/ring"
)

// byOwners is the all-reduce algorithm Direct, for lossy codecs. In the ring algorithm every peer rounds
// the partial sum, so the error grows with the number of peers. Direct needs a lane (a pair of links)
// to every other peer, and sends each chunk straight to its owner, the peer that sums it:
//
//	step 0   every peer sends its part of each chunk to the chunk's owner
//	step 1   the owner adds the parts, and sends the sum to all peers
//
// So each part is rounded once, and the sum once. The owner does not round its own part, and replaces
// the sum by the value that the others will decode. Traffic, chunks and the order of additions
// are those of the ring algorithm.
//
// Chunks are cut into pieces, and sent in rounds. In one round all peers send a piece to the peer at
// the same distance, so no peer receives more than it sends. A window limits how many rounds a peer
// may be ahead of the pieces that it has received, so no link falls behind. The sum of a piece is sent
// as soon as it is complete.
type byOwners struct{}

func (byOwners) steps(int) float64               { return 2 }
func (byOwners) vectors(n int) float64           { return 2 * float64(n-1) / float64(n) }
func (byOwners) uses(a *allReduce, l *lane) bool { return l.index == 0 || l.index >= a.e.width }

func (byOwners) flow(a *allReduce, l *lane) flow {
	if a.direct == nil {
		a.direct = newDirect(a)
	}
	return &directLane{direct: a.direct, l: l}
}

// direct is the state of one such all-reduce, shared by its lanes.
type direct struct {
	w      *Work
	chunk  func(rank int) (lo, hi int)
	pieces int // of every chunk

	owned []ownedPiece

	// Guarded by the engine's lock.
	lanes []*lane // indexed by stride
	ahead int     // the window: rounds below this number may begin
	round int     // to begin next
}

// An ownedPiece is a piece of the chunk that this peer sums up.
type ownedPiece struct {
	parts [][]byte // encoded, indexed by the distance of the sender
	here  int      // number of parts received
	sum   []byte   // encoded, for all
}

const (
	// directMost is the maximum number of elements in a piece: several pieces should fit in the cache.
	directMost = 64 << 10
	// directLeast is the minimum, unless the chunk is smaller. A piece should take at most
	// directSeconds on a link, so that slow links start to carry sums early.
	directLeast   = 4 << 10
	directSeconds = 0.01
	// directPolled is the largest vector for which the waiting caller polls all lanes. Longer
	// ones are left to the lanes' goroutines, which encode and decode in parallel.
	directPolled = 1 << 20
	// directAhead is the window in bytes, unless twice the bandwidth-delay product is larger. With
	// a larger window some links get ahead of others, and the last ones delay the result.
	directAhead = 256 << 10
	directFar   = 16 << 20 // upper limit of the window
)

// newDirect is called with the engine's lock held, after Work.frame is set.
func newDirect(a *allReduce) *direct {
	w := &a.Work
	d := &direct{w: w, chunk: a.parts.Of}
	if w.codec == nil {
		w.codec = Raw
		w.frame = w.elementsPerFrame()
	}
	longest := (w.x.len + w.e.size - 1) / w.e.size
	most, ahead := min(w.frame, directMost), float64(directAhead)
	if k := cmp.Or(w.costs, w.e.costs); k != nil {
		delay, rate := k.Link()
		ahead = min(max(ahead, 2*delay.Seconds()*rate), directFar)
		if !w.codec.Lossy() { // with a lossy codec the result depends on the piece boundaries
			most = min(most, max(directLeast, int(rate*directSeconds)/w.x.typ.Size()))
		}
	}
	d.pieces = max(1, (longest+most-1)/most)
	d.owned, d.lanes = make([]ownedPiece, d.pieces), make([]*lane, w.e.size)
	d.ahead = max(w.e.size, int(ahead)/w.codec.Bound(w.x.typ, most))
	w.beforeDone(func() { // the sums have been sent
		for _, p := range d.owned {
			w.e.buffers.Put(p.sum)
		}
	})
	return d
}

// piece returns the bounds of piece i of a rank's chunk.
func (d *direct) piece(rank, i int) (lo, hi int) {
	at, end := d.chunk(rank)
	lo, hi = ring.Chunk(end-at, d.pieces, i)
	return at + lo, at + hi
}

// advance begins all rounds that the window allows. It is called with the engine's lock held.
func (d *direct) advance() {
	e := d.w.e
	others := e.size - 1
	for ; d.round < min(d.ahead, d.pieces*others); d.round++ {
		i, away := d.round/others, 1+d.round%others
		lo, hi := d.piece(mod(e.rank+away, e.size), i)
		d.lanes[away].out.push(segment{work: d.w, piece: i, lo: lo, hi: hi, encode: true, fresh: true})
	}
}

// directLane is the flow of Direct on one lane, which sends to one peer and receives from another.
type directLane struct {
	*direct
	l    *lane
	here [2]int // pieces received, by step
}

func (f *directLane) open() segment {
	f.lanes[f.l.stride] = f.l
	if !slices.Contains(f.lanes[1:], nil) {
		f.advance()
	}
	return segment{}
}

func (f *directLane) take(h ring.Header, b body) (bool, error) {
	e, owner := f.w.e, f.w.e.rank
	if h.Step == 1 {
		owner = f.l.previous()
	}
	if h.Step > 1 || f.here[h.Step] == f.pieces {
		return false, fmt.Errorf("received a segment at offset %d, but expected no more segments of its step", h.Offset)
	}
	i := f.here[h.Step]
	lo, hi := f.piece(owner, i)
	if h.Offset != uint64(lo) {
		return false, fmt.Errorf("received a segment at offset %d, expected offset %d", h.Offset, lo)
	}
	x := f.w.x.Slice(lo, hi)
	n, err := f.w.readCount(x, int(h.Length), b)
	if err != nil {
		return false, err
	}
	if n != x.len {
		return false, fmt.Errorf("received %d encoded elements, expected %d", n, x.len)
	}
	enc := e.buffers.Get(int(h.Length) - countBytes)
	if err := b.fill(enc); err != nil {
		return false, err
	}
	if h.Step == 0 {
		err = f.add(i, enc)
	} else {
		err = f.w.codec.Decode(x, enc)
		e.buffers.Put(enc)
	}
	f.here[h.Step]++
	return f.here == [2]int{f.pieces, f.pieces}, err
}

// add stores a peer's part of piece i, and with the last part sends the sum. Pieces are
// completed in order, because each lane delivers its parts in order.
func (f *directLane) add(i int, enc []byte) error {
	p, e := &f.owned[i], f.w.e
	e.mu.Lock()
	if p.parts == nil {
		p.parts = make([][]byte, e.size)
	}
	p.parts[f.l.stride] = enc
	p.here++
	whole := p.here == e.size-1
	f.ahead++
	f.advance()
	e.mu.Unlock()
	if !whole {
		return nil
	}
	lo, hi := f.piece(e.rank, i)
	if err := f.combine(f.w.x.Slice(lo, hi), p.parts); err != nil {
		return err
	}
	p.parts = nil
	p.sum = f.w.frameBody(&segment{work: f.w, lo: lo, hi: hi, encode: true, adopt: f.w.codec.Lossy()})
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, l := range f.lanes[1:] {
		l.out.push(segment{work: f.w, step: 1, lo: lo, hi: hi, body: p.sum, last: i == f.pieces-1})
	}
	return nil
}

// combine decodes and adds the others' parts, the next peer's first, and then adds x.
func (d *direct) combine(x Vector, parts [][]byte) error {
	e := d.w.e
	bytes := len(x.Bytes())
	sum, next := e.buffers.Get(bytes), e.buffers.Get(bytes)
	for away := e.size - 1; away > 0; away-- {
		if err := d.w.codec.Decode(over(next, x.typ, x.len), parts[away]); err != nil {
			return fmt.Errorf("the part of %s: %w", e.peers[mod(e.rank-away, e.size)], err)
		}
		e.buffers.Put(parts[away])
		if away < e.size-1 {
			d.w.reduction.Combine(next, sum)
		}
		sum, next = next, sum
	}
	d.w.reduction.Merge(x.Bytes(), sum, true)
	e.buffers.Put(sum)
	e.buffers.Put(next)
	return nil
}

// meshPeers is the largest ring for which Meshes recommends a mesh: each peer then has 126 sockets.
// At that size the error of int8 is four times as large with Ring.
const meshPeers = 64

// Meshes reports whether a ring of this size should set ring.Config.Mesh for a Comm
// with this codec: the codec is lossy, and there are 3 to 64 peers.
func Meshes(codec Codec, peers int) bool {
	return codec != nil && codec.Lossy() && peers > 2 && peers <= meshPeers
}
