package allreduce

import (
	"fmt"
	"math"

	"github.com/ringrun/ringrun/allreduce/internal/reduce"
	"github.com/ringrun/ringrun/ring"
)

// byExchange is the all-reduce algorithm Exchange, for small vectors. Every peer receives the whole
// vector of every other peer and reduces them itself, each chunk in the order of the ring algorithm,
// so the result is the same. Dissemination, at the end of this file, differs only in the route.
//
// Exchange passes the vectors round the ring, in size-1 steps instead of 2(size-1). A peer sends
// size-1 vectors, which is size/2 times the traffic of the ring algorithm.
type byExchange struct{}

func (byExchange) steps(n int) float64   { return float64(n - 1) }
func (byExchange) vectors(n int) float64 { return float64(n - 1) }

// shortBytes is the largest vector for which two peers use their low-latency lane; see ring.Ring.Short.
const shortBytes = 8 << 10

func (byExchange) uses(a *allReduce, l *lane) bool {
	if a.e.size == 2 && a.bytes <= shortBytes {
		return l.index == len(a.e.lanes)-1 // the short lane, if there is one
	}
	return l.index == 0
}

func (byExchange) flow(a *allReduce, l *lane) flow {
	if a.codec != nil {
		return newCodedExchange(&a.Work)
	}
	return &exchange{ringGather: ringGather{w: &a.Work, l: l, unit: a.x.typ.Size()}}
}

// exchange is the flow of an Exchange without a codec.
type exchange struct {
	ringGather
	theirs []byte    // the vectors of the others
	two    [2][]byte // backs parts among two peers, to save an allocation
}

// open sends a copy: results may be written to the vector before it is sent.
func (f *exchange) open() segment {
	e, x := f.w.e, f.w.x.Bytes()
	f.w.reduction.Enter(x)
	f.theirs = e.buffers.Get((e.size - 1) * len(x))
	if f.parts = f.two[:]; e.size > 2 {
		f.parts = make([][]byte, e.size)
	}
	for i := range e.size - 1 {
		at := i * len(x)
		f.parts[mod(e.rank-1-i, e.size)] = f.theirs[at : at : at+len(x)]
	}
	f.parts[e.rank] = x
	mine := e.buffers.Get(len(x))
	copy(mine, x)
	s := segment{work: f.w, body: mine, last: e.size == 2}
	s.pooled = len(mine) <= f.w.frame*f.unit // otherwise it is split, and no single frame can free it
	return splitBody(s, f.unit, f.l.out.push)
}

func (f *exchange) take(h ring.Header, b body) (bool, error) {
	all, err := f.ringGather.take(h, b)
	if !all || err != nil {
		return false, err
	}
	reduce.CombineWhole(&f.w.reduction, f.w.x.Bytes(), func(rank int) []byte { return f.parts[rank] })
	if f.w.e.size == 2 { // otherwise some may still be queued for the next peer
		f.w.e.buffers.Put(f.theirs)
	}
	return true, nil
}

// codedExchange is the flow of two peers with a lossless codec. Each peer reduces the
// two vectors when it has received the other's and sent its own.
type codedExchange struct {
	w      *Work
	theirs Vector
	done   int // elements of theirs received so far
}

func newCodedExchange(w *Work) *codedExchange {
	b := w.e.buffers.Get(w.bytes)
	f := &codedExchange{w: w, theirs: over(b, w.x.typ, w.x.len)}
	w.beforeDone(func() {
		reduce.CombineWhole(&w.reduction, w.x.Bytes(), f.of)
		w.e.buffers.Put(b)
	})
	return f
}

func (f *codedExchange) open() segment {
	return segment{work: f.w, hi: f.w.x.len, encode: true, fresh: true, last: true}
}

func (f *codedExchange) take(h ring.Header, b body) (bool, error) {
	if h.Step != 0 || h.Offset != uint64(f.done) {
		return false, fmt.Errorf("received an unexpected segment at offset %d, expected step 0 at offset %d", h.Offset, f.done)
	}
	rest := f.theirs.Slice(f.done, f.theirs.len)
	n, err := f.w.readCount(rest, int(h.Length), b)
	if err != nil {
		return false, err
	}
	if n == 0 && rest.len > 0 {
		return false, fmt.Errorf("received an empty segment while %d elements are still missing", rest.len)
	}
	enc := f.w.e.buffers.Get(int(h.Length) - countBytes)
	defer f.w.e.buffers.Put(enc)
	if err := b.fill(enc); err != nil {
		return false, err
	}
	f.done += n
	return f.done == f.theirs.len, f.w.codec.Decode(rest.Slice(0, n), enc)
}

// of returns the vector of a rank.
func (f *codedExchange) of(rank int) []byte {
	if rank == f.w.e.rank {
		return f.w.x.Bytes()
	}
	return f.theirs.Bytes()
}

// byChords is the algorithm Dissemination: the vectors travel over chords, the links to the peers
// 2, 4, 8, … ranks ahead, in log2(size) steps; see bruck.
type byChords struct{}

func (byChords) steps(n int) float64             { return math.Ceil(math.Log2(float64(n))) }
func (byChords) vectors(n int) float64           { return float64(n - 1) }
func (byChords) uses(_ *allReduce, l *lane) bool { return l.index == 0 || l.chord() }

func (byChords) flow(a *allReduce, l *lane) flow {
	if a.bruck == nil {
		a.reduction.Enter(a.x.Bytes())
		a.bruck = newBruck(&a.Work)
	}
	return a.bruck.round(l)
}
