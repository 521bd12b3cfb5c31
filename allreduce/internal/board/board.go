// Package board does collectives where the peers of a ring share memory. Nothing is
// sent: each peer reads what it needs from the memory of the others, and writes to its
// own only. Package allreduce calls it, from its board.go.
//
// Each peer has an arena, in which a program may allocate vectors, and a sheet for
// everything else: control words (see pages), slots for small vectors, and stages
// through which large vectors are copied that are not in an arena.
//
// Collectives take turns on the board, in the order of their numbers. A turn
// begins with a post: each peer writes which collective it means, and where its
// vector is. When it has seen the posts of all, it knows that the turn before is
// over everywhere. How an all-reduce goes on depends on the vector:
//
//	up to inlineBytes    it is in the post
//	up to slotBytes      it is copied to a slot, and every peer combines all
//	in the arenas        see reduceDirect
//	elsewhere            see staged
//
// SumEach is several all-reduces in one turn. See also ReduceScatter, Spread for an
// all-gather and a broadcast, and Gather. A barrier is a turn without a vector.
//
// Vectors are bytes, as they lie in memory.
package board

import (
	"context"
	"math/bits"
	"sync/atomic"
	"time"

	"github.com/ringrun/ringrun/allreduce/internal/reduce"
	"github.com/ringrun/ringrun/allreduce/internal/simd"
	"github.com/ringrun/ringrun/ring"
)

// A Board is one peer's view of the memory. Its methods are called by one goroutine at
// a time, a collective between Begin and End. If it fails no other may follow: others
// may still read what was posted.
type Board struct {
	pages
	holder      ring.Holder    // the memory, if its waits can spin; else nil
	held        bool           // Hold(true) is in force
	moved       *atomic.Uint64 // bytes that others have read from us, and we from them
	terms       reduce.Terms
	direct      direct
	stageCopier copier // of vectors, to the stage
	slotCopier  copier // of vectors, to the box or a slot
}

// A Task is a collective, as this peer wants it.
type Task struct {
	Header    *ring.Header      // what all peers must agree on; Count is that of the elements
	X         []byte            // the vector, where the result goes
	From      []byte            // what this peer contributes, if that is not in X
	Reduction *reduce.Reduction // only of collectives that reduce
}

// New returns a Board over memory that it owns from now on. Ended is closed when the ring
// is broken.
func New(mem ring.Board, rank int, peers []string, ended <-chan struct{}, moved *atomic.Uint64) *Board {
	b := &Board{moved: moved, terms: reduce.NewTerms(len(peers)), direct: newDirect(len(peers))}
	b.open(mem, rank, peers, ended)
	b.stageCopier = copier{special: simd.Overwrite, specialLarge: simd.Stream, share: 0.6}
	b.slotCopier = copier{special: simd.Overwrite, share: 1}
	b.holder, _ = mem.(ring.Holder)
	return b
}

// Begin begins the next turn, which fails when the context ends. Alone says that this process
// has nothing else to do until End, so that its waits may spin.
func (b *Board) Begin(ctx context.Context, alone bool) {
	b.turn++
	b.ctx, b.held = ctx, alone && b.leader.oversubscribed && b.holder != nil
	if b.held {
		b.holder.Hold(true)
	}
}

// End ends what Begin began.
func (b *Board) End() {
	if b.held {
		b.holder.Hold(false)
	}
	b.ctx = nil
}

// Fail is called once after a turn that failed, when the ring has ended.
func (b *Board) Fail() {
	b.turn--
	b.depart()
}

// Close is called when no turn will follow.
func (b *Board) Close() {
	b.depart()
	b.mem.Close()
}

// Narrow reports whether one of the peers has a single processor. It is known, alike on
// all peers, after the first turn.
func (b *Board) Narrow() bool { return b.narrow.Load() }

// Oversubscribed makes peers wait for rank 0 from the next turn on, however many processors
// there are. All call it after the same turn.
func (b *Board) Oversubscribed() { b.leader.oversubscribed = true }

// count counts bytes that others have read from this peer, and this peer from them.
func (b *Board) count(bytes int) { b.moved.Add(uint64(bytes)) }

// Barrier is a turn in which nothing moves.
func (b *Board) Barrier(t *Task) error {
	b.post(t.Header, nowhere)
	return b.meet(t.Header)
}

// source returns what this peer contributes.
func (t *Task) source() []byte {
	if len(t.From) > 0 {
		return t.From
	}
	return t.X
}

// inPlace makes the vector where the result goes the one that is reduced.
func (t *Task) inPlace() {
	if len(t.From) > 0 {
		copy(t.X, t.From)
		t.From = nil
	}
}

// chunk returns the bounds of a rank's chunk in X.
func (t *Task) chunk(size, rank int) (lo, hi int) {
	lo, hi = ring.Chunk(int(t.Header.Count), size, rank)
	element := t.Reduction.Type.Size()
	return lo * element, hi * element
}

// A copier chooses, by timing both, between Go's copy and a special one. Where the processors
// of the peers share a cache Go's is faster. Where they do not the special one is, because
// cache lines that another processor has used are slow to get. That may change while a virtual
// machine runs, so now and then, in the same turn on all peers, the copier tries the one that it
// has not chosen. The choice changes no bit of any result.
type copier struct {
	special      func(to, from []byte) // the special copy
	specialLarge func(to, from []byte) // the special copy for large vectors; nil: the same
	share        float64               // the special copy of a small vector must take less than this share of the time of Go's
	large        bool                  // the vector of this turn has streamLeast bytes or more
	useSpecial   bool                  // this turn uses the special copy
	timed        bool                  // this turn is timed
	class        int
	began        time.Time
	nanos        [2][64]float64 // moving average of nanoseconds, by kind of copy and size class
}

const (
	tryEvery    = 256     // turns
	tryFor      = 4       // turns; only the last shows what they take when they follow each other
	timeFor     = 16      // turns of ours that are timed: the clock costs something, too
	streamLeast = 1 << 19 // bytes from which on it may pay to write to the stage past the caches
	faster      = 0.75    // weight of a new time in the average, if it is shorter
	slower      = 0.25    // and if it is longer: others may have had the processor
	worst       = 4       // a new time counts as at most so many times the average
)

func kindOf(other bool) int {
	if other {
		return 1
	}
	return 0
}

// begin chooses for a turn on a vector of so many bytes.
func (k *copier) begin(turn uint64, bytes int) {
	k.large, k.class = bytes >= streamLeast, bits.Len(uint(bytes))
	plain, other := k.nanos[0][k.class], k.nanos[1][k.class]
	if !k.large {
		plain *= k.share
	}
	k.useSpecial = other > 0 && other < plain
	phase := turn % tryEvery
	if phase < tryFor {
		k.useSpecial = !k.useSpecial
	}
	k.timed = phase == tryFor-1 || phase >= 2*tryFor && phase < 2*tryFor+timeFor
	if k.timed {
		k.began = time.Now()
	}
}

// end notes how long the turn took.
func (k *copier) end() {
	if !k.timed {
		return
	}
	took := float64(time.Since(k.began))
	mean := &k.nanos[kindOf(k.useSpecial)][k.class]
	if *mean == 0 {
		*mean = took
	}
	weight := slower
	if took < *mean {
		weight = faster
	}
	*mean += weight * (min(took, worst**mean) - *mean)
}

// copy copies as much as to holds.
func (k *copier) copy(to, from []byte) {
	switch {
	case !k.useSpecial:
		copy(to, from)
	case k.large && k.specialLarge != nil:
		k.specialLarge(to, from)
	default:
		k.special(to, from)
	}
}
