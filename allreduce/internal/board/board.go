// Package board runs collectives in the memory that the peers of one host share (the board).
// Nothing is sent: each peer reads from the memory of the others, and writes only to its own.
// Package allreduce calls it, from its board.go.
//
// Each peer has an arena, in which the program may allocate vectors, and a sheet for the rest:
// control words (see pages), slots for small vectors, and stages, the staging buffers for large
// vectors that are not in an arena.
//
// Collectives run one at a time, in the order of their sequence numbers; each run is a turn. A
// turn begins with a post: each peer writes which collective it runs, and where its vector is.
// A peer that has seen all posts knows that the previous turn has ended everywhere. An all-reduce
// then depends on the vector:
//
//	up to inlineBytes    it is in the post
//	up to slotBytes      it is copied to a slot, and every peer reduces all slots
//	in the arenas        see reduceDirect
//	elsewhere            see staged
//
// SumEach is several all-reduces in one turn. See also ReduceScatter, Spread for an
// all-gather and a broadcast, and Gather. A barrier is a turn without a vector.
//
// Vectors are passed as the bytes of their memory.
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

// A Board is one peer's handle to the shared memory. Its methods must not be called concurrently,
// and each collective between Begin and End. After a failed collective no other may follow,
// because other peers may still be reading its data.
type Board struct {
	pages
	holder      ring.Holder    // the memory, if its waits can spin; else nil
	held        bool           // Hold(true) is in force
	moved       *atomic.Uint64 // counts the traffic, for statistics
	terms       reduce.Terms
	direct      direct
	stageCopier copier // of vectors, to the stage
	slotCopier  copier // of vectors, to the box or a slot
}

// A Task holds this peer's arguments for one collective.
type Task struct {
	Header    *ring.Header      // must be equal on all peers; Count is the number of elements
	X         []byte            // the vector, where the result goes
	From      []byte            // this peer's input, if that is not X
	Reduction *reduce.Reduction // only of collectives that reduce
}

// New returns a Board that owns mem. The caller closes ended when the ring is broken.
func New(mem ring.Board, rank int, peers []string, ended <-chan struct{}, moved *atomic.Uint64) *Board {
	b := &Board{moved: moved, terms: reduce.NewTerms(len(peers)), direct: newDirect(len(peers))}
	b.open(mem, rank, peers, ended)
	b.stageCopier = copier{special: simd.Overwrite, specialLarge: simd.Stream, share: 0.6}
	b.slotCopier = copier{special: simd.Overwrite, share: 1}
	b.holder, _ = mem.(ring.Holder)
	return b
}

// Begin begins the next turn, which fails if ctx ends. alone means that this process has
// nothing else to do until End, so that waits may spin.
func (b *Board) Begin(ctx context.Context, alone bool) {
	b.turn++
	b.ctx, b.held = ctx, alone && b.holder != nil
	if b.held {
		b.holder.Hold(true)
	}
}

// End ends the turn.
func (b *Board) End() {
	if b.held {
		b.holder.Hold(false)
	}
	b.ctx = nil
}

// Fail tells the other peers that the last turn has failed. Call it once, after the ring has ended.
func (b *Board) Fail() {
	b.turn--
	b.depart()
}

// Close leaves the board and unmaps the memory.
func (b *Board) Close() {
	b.depart()
	b.mem.Close()
}

// Narrow reports whether any peer has only one processor. After the first turn the answer
// is the same on all peers.
func (b *Board) Narrow() bool { return b.narrow.Load() }

// Oversubscribed makes rank 0 the leader (see leader) from the next turn on, whatever the
// number of processors. All peers must call it after the same turn.
func (b *Board) Oversubscribed() { b.leader.oversubscribed = true }

// count adds to the traffic statistics.
func (b *Board) count(bytes int) { b.moved.Add(uint64(bytes)) }

// Barrier is a turn without data.
func (b *Board) Barrier(t *Task) error {
	b.post(t.Header, notInArena)
	return b.awaitPosts(t.Header)
}

// source returns this peer's input.
func (t *Task) source() []byte {
	if len(t.From) > 0 {
		return t.From
	}
	return t.X
}

// inPlace copies the input to X, so that X can be reduced in place.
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

// A copier chooses between Go's copy and a special one from package simd, by timing both. Go's is
// faster if the peers' processors share a cache. Otherwise the special one is, because it does not
// fetch cache lines that another processor holds. A virtual machine may move between processors, so
// the copier periodically retries the other copy, in the same turn on all peers. The choice does
// not affect any result.
type copier struct {
	special      func(to, from []byte) // the special copy
	specialLarge func(to, from []byte) // the special copy for large vectors; nil: the same
	share        float64               // the special copy of a small vector must take less than this share of the time of Go's
	large        bool                  // the vector of this turn has streamLeast bytes or more
	useSpecial   bool                  // this turn uses the special copy
	timed        bool                  // this turn is timed
	class        int                   // size class: the bit length of the vector's size
	began        time.Time
	nanos        [2][64]float64 // moving average of nanoseconds, by kind of copy and size class
}

const (
	tryEvery    = 256     // turns between two trials of the other copy
	tryFor      = 4       // turns of a trial; only the last is timed, in the steady state
	timeFor     = 16      // turns of the chosen copy that are timed; reading the clock has a cost
	streamLeast = 1 << 19 // smallest vector for which non-temporal stores to the stage may pay
	faster      = 0.75    // weight of a new time in the average, if it is shorter
	slower      = 0.25    // and if it is longer: the process may have been preempted
	worst       = 4       // a new time counts as at most so many times the average
)

func kindOf(other bool) int {
	if other {
		return 1
	}
	return 0
}

// begin chooses the copy for a turn with a vector of this size.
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

// end adds the time since begin to the average, if the turn is timed.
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

// copy copies len(to) bytes.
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
