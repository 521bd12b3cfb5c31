package board

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"sync/atomic"
	"time"
	"unsafe"

	"github.com/ringrun/ringrun/allreduce/internal/simd"
	"github.com/ringrun/ringrun/ring"
)

// pages synchronizes the peers in shared memory; all collectives of this package wait through it.
// Each peer has a sheet, a region that only it writes. The first 4 KB hold counters of its progress, on
// which the others wait; each counter has its own cache line. A turn is one collective, and a post
// announces it. The layout of a sheet, by offset:
//
//	  0  post of even turns
//	128  post of odd turns
//	256  staged:  parts of the vector that are in the stage
//	384  reduced: blocks of our chunk that are complete
//	512  done:    the last turn in which we have finished reading
//	640  gone:    when we leave, one more than the turns we have completed
//	768  cores:   how many processors we may use; in the upper half, those of the host
//	896  narrow:  1 if we have a single processor
//	1024 here:    how many sync points we have reached, see leader
//	1152 all:     of the leader: how many sync points all peers have reached
//	4096 slots of even and odd turns, then stages of even and odd parts
//	1 MB boxes of even and odd turns, see SumEach
type pages struct {
	me, size int
	peers    []string
	mem      ring.Board
	posts    [][2]*post // by rank
	ended    <-chan struct{}
	quit     func() error // p.checkAbort, bound once

	turn     uint64          // number of the turn
	progress uint64          // the value of the words staged and reduced when this turn began
	ctx      context.Context // of the current turn; nil between turns
	awaited  int             // the rank that we wait for
	fence    atomic.Uint32   // see validateReads
	crowded  bool            // peers outnumber the processors of one of them
	narrow   atomic.Bool     // some peer has GOMAXPROCS 1
	leader   leader
}

const (
	postBytes   = 128
	wordStaged  = 256
	wordReduced = 384
	wordDone    = 512
	wordGone    = 640
	wordCores   = 768
	wordNarrow  = 896
	wordHere    = 1024
	wordAll     = 1152
	slotsAt     = 4096
	slotBytes   = 32 << 10
	stagesAt    = slotsAt + 2*slotBytes
	boxesAt     = 1 << 20

	inlineBytes = postBytes - 40
	// lineBytes is the size of a cache line.
	lineBytes = 64
)

// A post is the record that a peer writes when a turn begins. Other peers wait on its field turn,
// which is written last.
type post struct {
	turn  uint64
	what  uint64 // operation and type
	count uint64
	name  uint64 // sequence number and root
	place uint64 // offset in the arena, or notInArena; in a gather, the length
	words [inlineBytes]byte
}

// notInArena is the place of a vector that is not in the arena.
const notInArena = ^uint64(0)

func what(h *ring.Header) uint64 { return uint64(h.Op) | uint64(h.Type)<<8 }
func name(h *ring.Header) uint64 { return uint64(h.Seq) | uint64(h.Root)<<32 }

func (p *post) header() ring.Header {
	return ring.Header{Op: uint8(p.what), Type: uint8(p.what >> 8), Count: p.count, Root: uint32(p.name >> 32), Seq: uint32(p.name)}
}

// coresBits is the width of the lower field of wordCores, the processors that a peer may use. The
// upper field holds those of its host.
const coresBits = 32

func (p *pages) open(mem ring.Board, rank int, peers []string, ended <-chan struct{}) {
	mem.Post(wordCores, uint64(ring.Processors())<<coresBits|uint64(runtime.NumCPU()))
	if runtime.GOMAXPROCS(0) == 1 {
		mem.Post(wordNarrow, 1)
	}
	p.me, p.size, p.peers, p.mem, p.ended, p.quit = rank, len(peers), peers, mem, ended, p.checkAbort
	for rank := range peers {
		s := mem.Sheet(rank)
		p.posts = append(p.posts, [2]*post{(*post)(unsafe.Pointer(&s[0])), (*post)(unsafe.Pointer(&s[postBytes]))})
	}
}

// posted returns what a rank has posted in this turn.
func (p *pages) posted(rank int) *post { return p.posts[rank][p.turn&1] }

// post publishes this peer's post for the turn.
func (p *pages) post(h *ring.Header, place uint64) {
	mine := p.posted(p.me)
	mine.what, mine.count, mine.name, mine.place = what(h), h.Count, name(h), place
	p.mem.Post(int(p.turn&1)*postBytes, p.turn)
}

// awaitPosts waits for the posts of all other peers, and checks that they run the same collective.
func (p *pages) awaitPosts(h *ring.Header) error {
	if p.leader.oversubscribed {
		return p.meetAtLeader(h)
	}
	for d := 1; d < p.size; d++ {
		rank := p.me - d // the previous rank first, as on the ring
		if rank < 0 {
			rank += p.size
		}
		if _, err := p.await(rank, int(p.turn&1)*postBytes, p.turn, p.turn); err != nil {
			return err
		}
		if err := p.checkPost(h, rank); err != nil {
			return err
		}
	}
	if p.turn == 1 {
		p.countProcessors()
	}
	return nil
}

// countProcessors decides whether the peers outnumber the processors. It is called after the
// posts of the first turn, and gives the same result on all peers.
func (p *pages) countProcessors() {
	fewest, here := uint64(p.size), uint64(p.size)
	for rank := range p.size {
		cores := p.mem.Peek(rank, wordCores)
		fewest, here = min(fewest, cores&(1<<coresBits-1)), min(here, cores>>coresBits)
		if p.mem.Peek(rank, wordNarrow) != 0 {
			p.narrow.Store(true)
		}
	}
	p.crowded = uint64(p.size) > fewest
	p.leader.oversubscribed = uint64(p.size) > crowdedPeers*here
}

// A Mismatch reports a peer that runs a different collective.
type Mismatch struct {
	Rank   int
	Header ring.Header // of that peer's collective
}

func (m *Mismatch) Error() string {
	return fmt.Sprintf("rank %d has started another collective", m.Rank)
}

// checkPost compares a peer's post with our header.
func (p *pages) checkPost(h *ring.Header, rank int) error {
	t := p.posted(rank)
	if t.what == what(h) && t.count == h.Count && t.name == name(h) {
		return nil
	}
	return &Mismatch{rank, t.header()}
}

// prefetchNext prefetches for writing the cache lines that we write first in the next turn, while
// we wait in this one. Other peers have read them in the previous turn.
func (p *pages) prefetchNext(bytes int) {
	mine, next := p.mem.Sheet(p.me), int(p.turn+1)&1
	simd.Claim(mine[next*postBytes : (next+1)*postBytes])
	if bytes > inlineBytes {
		at := slotsAt + next*slotBytes
		simd.Claim(mine[at : at+min(bytes, prepareBytes)])
	}
}

// prepareBytes is the most that prefetchNext prefetches of a slot.
const prepareBytes = 2 << 10

// depart announces that we take part in no further turn. Our vectors may change from
// then on, so other peers must discard what they read there afterwards.
func (p *pages) depart() { p.mem.Post(wordGone, p.turn+1) }

// gone reports whether a peer has left without completing this turn.
func (p *pages) gone(rank int) bool {
	v := p.mem.Peek(rank, wordGone)
	return v != 0 && v <= p.turn
}

// ErrEnded reports a turn that failed because the ring has ended.
var ErrEnded = errors.New("board: the ring has ended")

// checkAbort is called periodically during a wait. It returns an error if the ring or the
// context has ended, or the awaited peer has left.
func (p *pages) checkAbort() error {
	select {
	case <-p.ended:
		return ErrEnded
	default:
	}
	if err := p.ctx.Err(); err != nil {
		return err
	}
	if p.gone(p.awaited) {
		return p.peerLeft(p.awaited)
	}
	return nil
}

// When a peer has left, we wait reasonTime for the ring to break with a more specific error.
// The time is counted in ticks, so that a suspension of this process counts as only one tick.
const (
	reasonTime  = 50 * time.Millisecond
	reasonTicks = 5
)

// peerLeft returns the error for a peer that has left.
func (p *pages) peerLeft(rank int) error {
	t := time.NewTicker(reasonTime / reasonTicks)
	defer t.Stop()
	for range reasonTicks {
		select {
		case <-p.ended:
			return ErrEnded
		case <-t.C:
		}
	}
	return fmt.Errorf("%s has left", p.peers[rank])
}

// await waits until a word of a peer has reached value, and fails if it exceeds limit.
func (p *pages) await(rank, at int, value, limit uint64) (uint64, error) {
	p.awaited = rank
	v, err := p.mem.Await(rank, at, value, p.quit)
	if err == nil && v > limit {
		err = p.limitError(rank, at, v, limit)
	}
	return v, err
}

func (p *pages) limitError(rank, at int, v, limit uint64) error {
	return fmt.Errorf("peer %s has written %d into word %d of the shared memory, expected at most %d", p.peers[rank], v, at, limit)
}

// awaitPart waits until a peer's progress word shows done of this turn's parts.
func (p *pages) awaitPart(rank, word, done, parts int) error {
	_, err := p.await(rank, word, p.progress+uint64(done), p.progress+uint64(parts))
	return err
}

// awaitAll is awaitPart for all other peers.
func (p *pages) awaitAll(word, done, parts int) error {
	if done <= 0 {
		return nil
	}
	if err := p.syncAtLeader(); err != nil {
		return err
	}
	for d := 1; d < p.size; d++ {
		if err := p.awaitPart((p.me+d)%p.size, word, done, parts); err != nil {
			return err
		}
	}
	return nil
}

// validateReads returns an error if the data read so far may be invalid, because a peer that has
// left may have changed it. The atomic addition is a memory fence: on arm64, earlier loads may be
// reordered after an atomic load, but not after an atomic addition.
func (p *pages) validateReads() error {
	p.fence.Add(1)
	for rank := range p.size {
		if rank != p.me && p.gone(rank) {
			return p.peerLeft(rank)
		}
	}
	return nil
}

// finishReads ends a turn in which peers read each other's vectors: it waits until all have read.
func (p *pages) finishReads() error {
	if err := p.validateReads(); err != nil {
		return err
	}
	p.mem.Post(wordDone, p.turn)
	if err := p.syncAtLeader(); err != nil {
		return err
	}
	for rank := range p.size {
		if rank == p.me {
			continue
		}
		if _, err := p.await(rank, wordDone, p.turn, p.turn); err != nil {
			return err
		}
	}
	return nil
}

// leader is the state of synchronizing through rank 0. If peers far outnumber processors, waiting for
// each other peer in turn would put a peer to sleep once per peer. So all wait only for the
// leader, and the leader waits for all:
//
//	others  post ─────────────── sleep ─────────────▶ read ▶
//	leader       sleep, until all have posted ▶ sum ▶ wake all, with one call
//
// The leader also reduces small vectors for all: one peer reads n vectors, and n peers read
// one result. That needs no extra trust: the leader could wake us too early or never, or
// compute a wrong sum, but so could the owner of any chunk.
type leader struct {
	oversubscribed bool   // peers outnumber processors by far: there is a leader
	syncPoints     uint64 // number of sync points so far
	late           int    // the rank that the leader last had to wait for
}

const (
	leaderRank = 0
	// More than crowdedPeers peers for each processor need a leader; with fewer it is faster
	// to yield the processor and to poll again.
	crowdedPeers = 8
)

// barrier is awaitPosts for the leader. It begins with the peer that was late in the last
// turn: that peer is usually late again, so all others have posted when the leader wakes.
func (p *pages) barrier(h *ring.Header) error {
	first := p.leader.late
	for d := range p.size {
		rank := (first + d) % p.size
		if rank == leaderRank {
			continue
		}
		at := int(p.turn&1) * postBytes
		if p.mem.Peek(rank, at) != p.turn {
			p.leader.late = rank
			if _, err := p.await(rank, at, p.turn, p.turn); err != nil {
				return err
			}
		}
		if err := p.checkPost(h, rank); err != nil {
			return err
		}
	}
	return nil
}

// meetAtLeader is awaitPosts when there is a leader.
func (p *pages) meetAtLeader(h *ring.Header) error {
	if p.me == leaderRank {
		err := p.barrier(h)
		if err == nil {
			p.release()
		}
		return err
	}
	if err := p.awaitLeader(); err != nil {
		return err
	}
	return p.checkPost(h, leaderRank)
}

// release is called by the leader to wake the other peers.
func (p *pages) release() {
	p.leader.syncPoints++
	p.mem.Post(wordAll, p.leader.syncPoints)
}

// awaitLeader waits until the leader calls release.
func (p *pages) awaitLeader() error {
	p.leader.syncPoints++
	_, err := p.await(leaderRank, wordAll, p.leader.syncPoints, p.leader.syncPoints)
	return err
}

// syncAtLeader is a barrier if there is a leader, and otherwise does nothing. After it, every word
// that a peer has posted earlier can be read without waiting.
func (p *pages) syncAtLeader() error {
	next := p.leader.syncPoints + 1
	switch {
	case !p.leader.oversubscribed:
		return nil
	case p.me != leaderRank:
		p.mem.Post(wordHere, next)
		return p.awaitLeader()
	}
	for rank := range p.size {
		if rank == leaderRank {
			continue
		}
		if _, err := p.await(rank, wordHere, next, next); err != nil {
			return err
		}
	}
	p.release()
	return nil
}

// viaLeader finishes a turn after the post. The leader calls combine to compute the result from all
// sheets, and publish to write it to its own; the other peers call take to copy it from there.
func (p *pages) viaLeader(h *ring.Header, combine, publish, take func()) error {
	if p.me != leaderRank {
		err := p.awaitPosts(h)
		if err == nil {
			take()
		}
		return err
	}
	if err := p.barrier(h); err != nil {
		return err
	}
	combine()
	publish()
	p.release()
	return nil
}
