package board

import (
	"encoding/binary"
	"fmt"
	"time"
	"unsafe"

	"github.com/ringrun/ringrun/allreduce/internal/reduce"
	"github.com/ringrun/ringrun/allreduce/internal/simd"
)

// AllReduce and ReduceScatter in shared memory. Each peer writes only its own sheet (control words and
// buffers) and arena (the program's vectors). A small vector is copied to the sheet, into the post or a
// slot, and every peer reduces all of them. Large vectors in the arenas are read in place (direct).
// Other large vectors are copied through the sheet's staging buffers: see staged in collectives.go.

// AllReduce replaces X by the reduction of the inputs of all peers.
func (b *Board) AllReduce(t *Task) error {
	if t.Reduction.Enters() {
		t.inPlace()
		t.Reduction.Enter(t.X)
	}
	mine := t.source()
	if len(mine) > slotBytes {
		return b.large(t)
	}
	slot := b.small(b.me, len(mine))
	if len(mine) > prepareBytes {
		b.slotCopier.begin(b.turn, len(mine))
		b.slotCopier.copy(slot, mine)
		b.slotCopier.end()
	} else {
		copy(slot, mine)
	}
	b.post(t.Header, notInArena)
	b.count((b.size - 1) * len(mine))
	if b.leader.oversubscribed {
		return b.viaLeader(t.Header,
			func() { b.combineSmall(t) },
			func() { copy(slot, t.X) },
			func() { copy(t.X, b.small(leaderRank, len(mine))) })
	}
	b.prefetchNext(len(mine))
	if err := b.awaitPosts(t.Header); err != nil {
		return err
	}
	b.combineSmall(t)
	return nil
}

// combineSmall reduces the small vectors of all peers into X.
func (b *Board) combineSmall(t *Task) {
	for rank := range b.size {
		b.terms.Vectors[rank] = b.small(rank, len(t.X))
	}
	b.terms.Vectors[b.me] = t.source()
	b.terms.CombineAll(t.Reduction, t.X)
}

// small returns the memory for a rank's small vector in this turn: in its post or its slot.
func (b *Board) small(rank, bytes int) []byte {
	if bytes > inlineBytes {
		return b.slot(rank)[:bytes]
	}
	return b.posted(rank).words[:bytes]
}

func (b *Board) slot(rank int) []byte {
	at := slotsAt + int(b.turn&1)*slotBytes
	return b.mem.Sheet(rank)[at : at+slotBytes]
}

// setResult and result access the arena offset of the result, which the post of a large vector holds.
func (p *post) setResult(place uint64) { binary.LittleEndian.PutUint64(p.words[:8], place) }

func (p *post) result() uint64 { return binary.LittleEndian.Uint64(p.words[:8]) }

// setMethod and method access the index into methods that such a post proposes. Any value is valid.
func (p *post) setMethod(index int) { p.words[8] = byte(index) }

func (p *post) method() method { return methods[int(p.words[8])%len(methods)] }

// large is an all-reduce of a vector that does not fit a slot.
func (b *Board) large(t *Task) error {
	result := b.place(t.X)
	if result == notInArena {
		t.inPlace()
	}

	contest := b.direct.contests.of(len(t.X))
	proposal, timed := contest.next()
	b.posted(b.me).setMethod(proposal)
	b.posted(b.me).setResult(result)
	b.post(t.Header, b.place(t.source()))
	if err := b.awaitPosts(t.Header); err != nil {
		return err
	}

	lo, hi := t.chunk(b.size, b.me)
	b.count(len(t.X) + (b.size-2)*(hi-lo))
	for rank := range b.size {
		p := b.posted(rank)
		place, result := p.place, p.result()
		if place == notInArena || result == notInArena {
			t.inPlace()
			return b.staged(t)
		}
		var err error
		if b.terms.Vectors[rank], err = b.at(rank, place, t); err == nil {
			b.direct.results[rank], err = b.at(rank, result, t)
		}
		if err != nil {
			return err
		}
	}
	b.terms.Vectors[b.me], b.direct.results[b.me] = t.source(), t.X

	b.direct.method = b.posted(0).method() // a peer's method affects the speed of the others, so all follow one
	if len(t.X) >= streamBytes {
		b.direct.method.fetch = streamed
	}

	if !timed {
		contest.record(0)
		return b.reduceDirect(t)
	}
	began := time.Now()
	err := b.reduceDirect(t)
	contest.record(time.Since(began))
	return err
}

// place returns the offset of x in our arena, or notInArena.
func (b *Board) place(x []byte) uint64 {
	arena := b.mem.Arena(b.me)
	p, begin := uintptr(unsafe.Pointer(unsafe.SliceData(x))), uintptr(unsafe.Pointer(unsafe.SliceData(arena)))
	if p < begin || p-begin > uintptr(len(arena)) || uintptr(len(x)) > uintptr(len(arena))-(p-begin) {
		return notInArena
	}
	return uint64(p - begin)
}

// at validates an offset in a rank's arena, and returns the vector there, of the task's length and type.
func (b *Board) at(rank int, place uint64, t *Task) ([]byte, error) {
	arena := b.mem.Arena(rank)
	size := uint64(len(t.X))
	if place > uint64(len(arena)) || size > uint64(len(arena))-place || place%uint64(reduce.Type(t.Header.Type).Size()) != 0 {
		return nil, fmt.Errorf("%s has its vector at %d in an arena of %d bytes", b.peers[rank], place, len(arena))
	}
	return arena[place : place+size], nil
}

// direct is the state of an all-reduce whose inputs and results all lie in the arenas. Each peer
// reduces its chunk, block by block, from the memory of all peers, and copies the blocks of the
// other chunks from their owners as they are completed. A block of our vector is overwritten only
// after its owner has reduced it, and no other peer reads it.
//
// At the end all peers wait for each other, because the caller may then change its vector. If peers
// outnumber processors, that wait costs more than a copy. The owner then also writes its chunk to
// its stage, if it fits, and the others copy it from there. That needs no wait: a peer that has
// begun the next turn has finished copying.
//
// A block that a peer copies is still in the owner's cache, and the owner has just read the
// block that it overwrites.
type direct struct {
	copied    []int    // by rank: number of blocks copied
	results   [][]byte // by rank: the result vector, or with viaStages only the rank's chunk
	viaStages bool     // results are in the stages
	method    method   // of this turn
	contests  contests
}

func newDirect(size int) direct {
	return direct{copied: make([]int, size), results: make([][]byte, size)}
}

// reduceDirect runs the all-reduce that direct describes.
func (b *Board) reduceDirect(t *Task) error {
	d := &b.direct
	block := blockBytes(t, b.size)
	lo, hi := t.chunk(b.size, b.me)
	b.locateResults(t)
	clear(d.copied)
	for k := 0; lo+k*block < hi; k++ {
		at := lo + k*block
		end := min(at+block, hi)
		var also []byte
		if d.viaStages {
			also = d.results[b.me][at-lo : end-lo]
		}
		if d.method.sum == claimed {
			simd.Claim(t.X[at:end])
		}
		if d.method.sum == overwritten {
			b.terms.CombineAside(t.Reduction, t.X, b.me, at, end, also)
		} else {
			b.terms.Combine(t.Reduction, t.X, b.me, at, end, also)
		}
		if d.viaStages {
			if err := b.validateReads(); err != nil {
				return err
			}
		}
		b.mem.Post(wordReduced, b.progress+uint64(k+1))
		for i := 1; i < b.size; i++ {
			rank := (b.me + i) % b.size
			if err := b.fetch(t, rank, block, b.mem.Peek(rank, wordReduced)); err != nil {
				return err
			}
		}
	}
	if err := b.syncAtLeader(); err != nil {
		return err
	}
	for i := 1; i < b.size; i++ {
		rank := (b.me + i) % b.size
		for all := blocks(t, b.size, rank, block); d.copied[rank] < all; {
			v, err := b.await(rank, wordReduced, b.progress+uint64(d.copied[rank])+1, b.progress+uint64(all))
			if err == nil {
				err = b.fetch(t, rank, block, v)
			}
			if err != nil {
				return err
			}
		}
	}
	b.progress += uint64(blocks(t, b.size, 0, block))
	if d.viaStages {
		return nil
	}
	return b.finishReads()
}

// borrowBytes is the largest vector that goes through the stages to save a wait.
const borrowBytes = 512 << 10

// locateResults decides whether results go through the stages, and if so points results there.
func (b *Board) locateResults(t *Task) {
	b.direct.viaStages = b.crowded && len(t.X) <= borrowBytes
	if !b.direct.viaStages {
		return
	}
	for rank := range b.direct.results {
		lo, hi := t.chunk(b.size, rank)
		b.direct.results[rank] = b.mem.Sheet(rank)[stagesAt:][:hi-lo]
	}
}

// fetch copies the blocks of a rank's chunk that are complete.
func (b *Board) fetch(t *Task, rank, block int, progress uint64) error {
	d := &b.direct
	if progress < b.progress+uint64(d.copied[rank])+1 {
		return nil // no new block; a value left by an earlier turn is smaller
	}
	if limit := b.progress + uint64(blocks(t, b.size, rank, block)); progress > limit {
		return b.limitError(rank, wordReduced, progress, limit)
	}
	ready := int(progress - b.progress)
	lo, hi := t.chunk(b.size, rank)
	base := 0 // offset in the vector at which results[rank] begins
	if d.viaStages {
		base = lo
	}
	for at, last := lo+d.copied[rank]*block, min(lo+ready*block, hi); at < last; at += block {
		end := min(at+block, last)
		d.method.fetch.copy(t.X[at:end], d.results[rank][at-base:end-base])
	}
	d.copied[rank] = ready
	return nil
}

// streamBytes is the smallest vector that is copied with non-temporal stores, because it
// would not stay in the caches anyway.
const streamBytes = 8 << 20

const (
	maxBlock   = 64 << 10 // bytes copied at a time
	minBlock   = 16 << 10
	roundBytes = 1 << 20 // total of the blocks of all peers that are reduced at a time
)

// blockBytes returns how many bytes of a chunk are reduced at a time, the same on all peers.
// That is half a chunk, so that others can copy while we reduce, but no more than lets
// the blocks of all peers fit in one processor's cache.
func blockBytes(t *Task, size int) int {
	return max(min(len(t.X)/size/2, roundBytes/size), minBlock) &^ (lineBytes - 1)
}

// blocks returns how many blocks the chunk of a rank has.
func blocks(t *Task, size, rank, block int) int {
	lo, hi := t.chunk(size, rank)
	return (hi - lo + block - 1) / block
}

// ReduceScatter reduces this peer's part in one turn, reading the others' data from their
// slots, arenas or stages. Apart from scaling the input, it changes only that part of X.
func (b *Board) ReduceScatter(t *Task, parts Parts) error {
	t.Reduction.Enter(t.X)
	lo, hi := parts.Part(b.me)
	b.count(len(t.X) + (b.size-2)*(hi-lo))
	if len(t.X) <= slotBytes {
		copy(b.slot(b.me), t.X)
		b.post(t.Header, notInArena)
		if err := b.awaitPosts(t.Header); err != nil {
			return err
		}
		for rank := range b.size {
			b.terms.Vectors[rank] = b.slot(rank)[:len(t.X)]
		}
		b.terms.Vectors[b.me] = t.X
		b.combinePart(t, lo, hi)
		return nil
	}
	all, err := b.locateVectors(t)
	switch {
	case err != nil:
		return err
	case !all:
		return b.reduceScatterStaged(t, parts)
	}
	b.combinePart(t, lo, hi)
	return b.finishReads()
}

// combinePart reduces our part, block by block.
func (b *Board) combinePart(t *Task, lo, hi int) {
	for at := lo; at < hi; at += maxBlock {
		b.terms.Combine(t.Reduction, t.X, b.me, at, min(at+maxBlock, hi), nil)
	}
}

// reduceScatterStaged passes the other peers' parts to them through our stage, in steps whose
// data fits one half of the stage. It fills the next half before it reduces from the current
// one, and refills a half when all peers have reduced from it.
func (b *Board) reduceScatterStaged(t *Task, parts Parts) error {
	longest := 0
	for rank := range b.size {
		lo, hi := parts.Part(rank)
		longest = max(longest, hi-lo)
	}
	step := min(max(longest/4, leastPart), halfStage/b.size) &^ (lineBytes - 1)
	steps := (longest + step - 1) / step
	cut := func(owner, j int) (lo, hi int) {
		lo, hi = parts.Part(owner)
		lo = min(lo+j*step, hi)
		return lo, min(lo+step, hi)
	}
	stage := func(rank, owner, j, n int) []byte {
		return b.mem.Sheet(rank)[stagesAt+j&1*halfStage+owner*step:][:n]
	}
	for j := range steps + 1 {
		if err := b.awaitAll(wordReduced, j-1, steps); err != nil {
			return err
		}
		if j < steps {
			for owner := range b.size {
				if lo, hi := cut(owner, j); owner != b.me {
					copy(stage(b.me, owner, j, hi-lo), t.X[lo:hi])
				}
			}
			b.mem.Post(wordStaged, b.progress+uint64(j+1))
		}
		if j == 0 {
			continue
		}
		if err := b.awaitAll(wordStaged, j, steps); err != nil {
			return err
		}
		if lo, hi := cut(b.me, j-1); lo < hi {
			for k := range b.size - 1 {
				b.terms.Order[k] = stage((b.me+1+k)%b.size, b.me, j-1, hi-lo)
			}
			b.terms.Order[b.size-1] = t.X[lo:hi]
			b.terms.Reduce(t.Reduction, t.X[lo:hi], nil)
		}
		b.mem.Post(wordReduced, b.progress+uint64(j))
	}
	b.progress += uint64(steps)
	return nil
}
