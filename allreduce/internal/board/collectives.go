package board

import (
	"encoding/binary"
	"fmt"

	"github.com/ringrun/ringrun/allreduce/internal/reduce"
	"github.com/ringrun/ringrun/allreduce/internal/simd"
)

// Gather, Spread (all-gather, broadcast), and the all-reduces staged and SumEach, in shared memory. They
// copy their data to the sheet, the region that one peer writes and all read: small data to a slot or a
// box, and large data piecewise through a stage, a double buffer. Only Spread can also read vectors in
// place. A turn is one collective; its post announces it to the other peers.

// Gather fills blobs with the blobs of all peers; blobs[rank] is this peer's input. The posts carry
// the lengths. Blobs that fit a slot are copied from there; if there is a leader, it first collects
// the lengths and then the blobs in its stage. Longer blobs follow through the stages.
func (b *Board) Gather(t *Task, blobs [][]byte) error {
	mine := blobs[b.me]
	if len(mine) <= slotBytes {
		copy(b.small(b.me, len(mine)), mine)
	}
	b.post(t.Header, uint64(len(mine)))
	lengths, from := make([]int, b.size), b.small
	var err error
	if b.leader.oversubscribed {
		from, err = b.collectAtLeader(t, lengths)
	} else if err = b.awaitPosts(t.Header); err == nil {
		err = b.readLengths(lengths, func(rank int) uint64 { return b.posted(rank).place })
	}
	if err != nil {
		return err
	}
	total, most := 0, 0
	for _, n := range lengths {
		total, most = total+n, max(most, n)
	}
	b.count(total - len(mine))
	if from == nil || most > slotBytes {
		if err := b.syncAtLeader(); err != nil { // all have read the lengths in the stage of the leader
			return err
		}
		return b.gatherStaged(blobs, lengths, most)
	}
	all := make([]byte, 0, total-len(mine))
	for rank, n := range lengths {
		blob := from(rank, n)
		if rank == b.me {
			continue
		}
		at := len(all)
		all = append(all, blob...)
		blobs[rank] = all[at:len(all):len(all)]
	}
	return nil
}

// maxBlob is a sanity limit on the length that a peer announces.
const maxBlob = 1 << 40

// readLengths fills lengths with the validated lengths of the blobs.
func (b *Board) readLengths(lengths []int, of func(rank int) uint64) error {
	for rank := range lengths {
		n := of(rank)
		if n > maxBlob {
			return fmt.Errorf("%s announces an invalid length of %d bytes", b.peers[rank], n)
		}
		lengths[rank] = int(n)
	}
	return nil
}

// collectAtLeader lets the leader copy the blobs to its stage, and fills lengths. It returns a function
// that yields the blobs in rank order, or nil if they do not fit the stage.
func (b *Board) collectAtLeader(t *Task, lengths []int) (from func(rank, bytes int) []byte, err error) {
	stage := b.mem.Sheet(leaderRank)[stagesAt:boxesAt]
	head := 8 * len(lengths)
	if b.me == leaderRank {
		if err := b.barrier(t.Header); err != nil {
			return nil, err
		}
		at := head
		for rank := range lengths {
			n := b.posted(rank).place
			binary.NativeEndian.PutUint64(stage[8*rank:], n)
			if n <= slotBytes && int(n) <= len(stage)-at {
				at += copy(stage[at:], b.small(rank, int(n)))
			}
		}
		b.release()
	} else if err := b.awaitPosts(t.Header); err != nil {
		return nil, err
	}
	if err := b.readLengths(lengths, func(rank int) uint64 { return binary.NativeEndian.Uint64(stage[8*rank:]) }); err != nil {
		return nil, err
	}
	rest := stage[head:]
	for _, n := range lengths {
		if n > len(rest) {
			return nil, nil
		}
		rest = rest[n:]
	}
	rest = stage[head:]
	return func(_, bytes int) []byte {
		blob := rest[:bytes]
		rest = rest[bytes:]
		return blob
	}, nil
}

// gatherStaged passes blobs through the stages. It allocates part by part, not for the
// length that a peer announces.
func (b *Board) gatherStaged(blobs [][]byte, lengths []int, most int) error {
	return b.passStaged((most+halfStage-1)/halfStage, true, func(rank, j int) []byte {
		at := min(j*halfStage, lengths[rank])
		n := min(halfStage, lengths[rank]-at)
		if rank != b.me {
			blobs[rank] = append(blobs[rank], make([]byte, n)...)
		}
		return blobs[rank][at : at+n]
	})
}

// Parts gives the byte range of a vector that each rank owns: its input in Spread, and
// its result in ReduceScatter.
type Parts interface{ Part(rank int) (lo, hi int) }

// Spread is an all-gather or a broadcast in one turn: every peer copies each part of the
// vector from its owner, through a slot, from the owner's arena, or through the stages.
func (b *Board) Spread(t *Task, parts Parts) error {
	most, owners := 0, 0
	for rank := range b.size {
		lo, hi := parts.Part(rank)
		most = max(most, hi-lo)
		if lo < hi {
			owners++
		}
	}
	lo, hi := parts.Part(b.me)
	b.count(len(t.X) - (hi - lo))
	if most <= slotBytes {
		copy(b.slot(b.me), t.X[lo:hi])
		b.post(t.Header, notInArena)
		if err := b.awaitPosts(t.Header); err != nil {
			return err
		}
		for rank := range b.size {
			if lo, hi := parts.Part(rank); rank != b.me {
				copy(t.X[lo:hi], b.slot(rank))
			}
		}
		return nil
	}
	all, err := b.locateVectors(t)
	switch {
	case err != nil:
		return err
	case !all:
		return b.spreadStaged(t, parts, most, owners > 1)
	}
	for d := 1; d < b.size; d++ {
		rank := (b.me + d) % b.size
		lo, hi := parts.Part(rank)
		copyFrom(t.X[lo:hi], b.terms.Vectors[rank][lo:hi], len(t.X) >= streamBytes)
	}
	return b.finishReads()
}

// locateVectors posts the offset of our vector, and waits for the other posts. It reports whether
// all vectors are in the arenas; if so, it has stored them in b.terms.Vectors.
func (b *Board) locateVectors(t *Task) (all bool, err error) {
	b.post(t.Header, b.place(t.X))
	if err := b.awaitPosts(t.Header); err != nil {
		return false, err
	}
	for rank := range b.size {
		place := b.posted(rank).place
		if place == notInArena {
			return false, nil
		}
		if b.terms.Vectors[rank], err = b.at(rank, place, t); err != nil {
			return false, err
		}
	}
	b.terms.Vectors[b.me] = t.X
	return true, nil
}

// copyFrom copies in blocks, so that the garbage collector can preempt it; past bypasses the caches.
func copyFrom(to, from []byte, past bool) {
	for at := 0; at < len(to); at += maxBlock {
		end := min(at+maxBlock, len(to))
		if past {
			simd.Stream(to[at:end], from[at:end])
		} else {
			copy(to[at:end], from[at:end])
		}
	}
}

// leastPart is the smallest part that is worth a wait, which costs a context switch
// where peers share processors.
const leastPart = 64 << 10

// halfStage is the capacity of a stage for one part, rounded down to cache lines.
const halfStage = stageBytes &^ (lineBytes - 1)

// spreadStaged passes each peer's part through its stage.
func (b *Board) spreadStaged(t *Task, parts Parts, most int, all bool) error {
	step := min(max(most/4, leastPart)&^(lineBytes-1), halfStage)
	return b.passStaged((most+step-1)/step, all, func(rank, j int) []byte {
		lo, hi := parts.Part(rank)
		lo = min(lo+j*step, hi)
		return t.X[lo:min(lo+step, hi)]
	})
}

// passStaged copies bytes to all other peers through the stages; all means that several peers send.
// Like staged it works in parts: a peer fills the next part before it copies the current one, and
// refills a buffer two parts later, when all peers have copied it. part returns the source or
// destination of a rank's part j, and is called once for each.
func (b *Board) passStaged(parts int, all bool, part func(rank, j int) []byte) error {
	stage := func(rank, j int) []byte { return b.mem.Sheet(rank)[stagesAt+j&1*halfStage:][:halfStage] }
	for j := range parts + 1 {
		if j < parts {
			if err := b.awaitAll(wordReduced, j-1, parts); err != nil {
				return err
			}
			copy(stage(b.me, j), part(b.me, j))
			b.mem.Post(wordStaged, b.progress+uint64(j+1))
		}
		if j == 0 {
			continue
		}
		if all { // otherwise each peer waits only for the one that sends
			if err := b.syncAtLeader(); err != nil {
				return err
			}
		}
		for d := 1; d < b.size; d++ {
			rank := (b.me + d) % b.size
			to := part(rank, j-1)
			if len(to) == 0 {
				continue
			}
			if err := b.awaitPart(rank, wordStaged, j, parts); err != nil {
				return err
			}
			copy(to, stage(rank, j-1))
		}
		b.mem.Post(wordReduced, b.progress+uint64(j))
	}
	b.progress += uint64(parts)
	return nil
}

// staged is an all-reduce of vectors that other peers cannot read. It passes them through
// the stages in parts, each of which has one block of every chunk. For each part a peer
//
//	fills    its stage with the blocks that others own,
//	reduces  the block that it owns, from the stages of all, into the vector and
//	         into the place of that block in its own stage,
//	copies   the other blocks from the stages of their owners.
//
// It fills the next part before it reduces the current one, so it rarely has to wait.
// A buffer is refilled two parts later: a peer that has filled the next part has copied
// all that it needs from the previous one.
func (b *Board) staged(t *Task) error {
	s := b.newStaging(t)
	b.stageCopier.begin(b.turn, len(t.X))
	defer b.stageCopier.end()
	for j := 0; j <= s.parts; j++ {
		if j < s.parts {
			s.fill(j)
		}
		if j == 0 {
			continue
		}
		if err := s.reduce(j - 1); err != nil {
			return err
		}
		if err := s.copy(j - 1); err != nil {
			return err
		}
	}
	b.progress += uint64(s.parts)
	return nil
}

// staging is one all-reduce through the stages.
type staging struct {
	*Board
	t     *Task
	block int // bytes of a chunk in one part
	parts int
}

// stageBytes is the capacity of a stage for one part.
const stageBytes = (boxesAt - stagesAt) / 2

func (b *Board) newStaging(t *Task) staging {
	block := min(max(len(t.X)/b.size, minStaged), stageBytes/b.size) &^ (lineBytes - 1)
	return staging{b, t, block, blocks(t, b.size, 0, block)}
}

// minStaged is the smallest block that justifies a part of its own.
const minStaged = 8 << 10

// cut returns the bounds of block j of a rank's chunk.
func (s *staging) cut(j, rank int) (lo, hi int) {
	lo, hi = s.t.chunk(s.size, rank)
	lo = min(lo+j*s.block, hi)
	return lo, min(lo+s.block, hi)
}

// place returns the n bytes in the stage of rank that hold block j of the owner's chunk.
func (s *staging) place(rank, j, owner, n int) []byte {
	return s.mem.Sheet(rank)[stagesAt+j&1*stageBytes+owner*s.block:][:n]
}

func (s *staging) fill(j int) {
	for d := 1; d < s.size; d++ {
		owner := (s.me + d) % s.size
		if lo, hi := s.cut(j, owner); lo < hi {
			s.stageCopier.copy(s.place(s.me, j, owner, hi-lo), s.t.X[lo:hi])
		}
	}
	s.mem.Post(wordStaged, s.progress+uint64(j+1))
}

func (s *staging) reduce(j int) error {
	if err := s.awaitAll(wordStaged, j+1, s.parts); err != nil {
		return err
	}
	if lo, hi := s.cut(j, s.me); lo < hi {
		for k := range s.size - 1 {
			s.terms.Order[k] = s.place((s.me+1+k)%s.size, j, s.me, hi-lo)
		}
		mine := s.t.X[lo:hi]
		s.terms.Order[s.size-1] = mine
		place := s.place(s.me, j, s.me, hi-lo)
		if s.stageCopier.useSpecial { // other peers have read these cache lines, so storing sums there is slow
			s.terms.Reduce(s.t.Reduction, mine, nil)
			s.stageCopier.copy(place, mine)
		} else {
			s.terms.Reduce(s.t.Reduction, mine, place)
		}
	}
	s.mem.Post(wordReduced, s.progress+uint64(j+1))
	return nil
}

func (s *staging) copy(j int) error {
	if err := s.syncAtLeader(); err != nil {
		return err
	}
	for d := 1; d < s.size; d++ {
		owner := (s.me + d) % s.size
		if err := s.awaitPart(owner, wordReduced, j+1, s.parts); err != nil {
			return err
		}
		if lo, hi := s.cut(j, owner); lo < hi {
			copy(s.t.X[lo:hi], s.place(owner, j, owner, hi-lo))
		}
	}
	return nil
}

// BoxBytes is the capacity of a box, the buffer of SumEach; each vector takes RoomOf bytes. At
// this size it becomes as fast for two peers to sum one half each.
const BoxBytes = 640 << 10

// A Sum is one of the vectors of SumEach.
type Sum struct {
	To, From  []byte
	Reduction reduce.Reduction
}

// RoomOf returns how many bytes a vector takes in a box.
func RoomOf(bytes int) int { return (bytes + lineBytes - 1) &^ (lineBytes - 1) }

// SumEach all-reduces several small vectors in one turn. Each peer fills its box, and reads the
// boxes of all. Boxes alternate between turns: a peer that has begun the next turn has read them.
func (b *Board) SumEach(t *Task, sums []Sum) error {
	bytes := 0
	for _, s := range sums {
		bytes += len(s.To)
	}
	b.slotCopier.begin(b.turn, bytes)
	b.eachIn(sums, b.me, func(s *Sum, box []byte) { b.slotCopier.copy(box, s.From) })
	b.slotCopier.end()
	b.post(t.Header, notInArena)
	b.count((b.size - 1) * bytes)
	if b.leader.oversubscribed {
		return b.viaLeader(t.Header, func() { b.sumBoxes(sums) }, func() {
			b.eachIn(sums, leaderRank, func(s *Sum, box []byte) { copy(box, s.To) })
		}, func() {
			b.eachIn(sums, leaderRank, func(s *Sum, box []byte) { copy(s.To, box) })
		})
	}
	b.prefetchNext(0)
	if err := b.awaitPosts(t.Header); err != nil {
		return err
	}
	b.sumBoxes(sums)
	return nil
}

func (b *Board) box(rank int) []byte {
	at := boxesAt + int(b.turn&1)*BoxBytes
	return b.mem.Sheet(rank)[at : at+BoxBytes]
}

// eachIn calls f for each of the sums with its place in a rank's box.
func (b *Board) eachIn(sums []Sum, rank int, f func(s *Sum, box []byte)) {
	box := b.box(rank)
	for i := range sums {
		s := &sums[i]
		f(s, box[:len(s.To)])
		box = box[RoomOf(len(s.To)):]
	}
}

// sumBoxes computes all sums from the boxes of all peers.
func (b *Board) sumBoxes(sums []Sum) {
	at := 0
	for i := range sums {
		s := &sums[i]
		for rank := range b.size {
			b.terms.Vectors[rank] = b.box(rank)[at:][:len(s.To)]
		}
		b.terms.Vectors[b.me] = s.From
		b.terms.CombineAll(&s.Reduction, s.To)
		at += RoomOf(len(s.To))
	}
}
