// Package cut computes where package allreduce cuts a vector: into a part for each rank (Parts),
// and long parts into pieces, which travel in an order that suits the caches (Waves).
package cut

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"math"

	"github.com/ringrun/ringrun/ring"
)

// Parts holds the bounds of the parts of a vector, one part for each rank.
type Parts struct {
	n, size int
	bounds  []int // nil: even, see ring.Chunk
}

// Even splits n elements into size parts whose lengths differ by at most one.
func Even(n, size int) Parts { return Parts{n: n, size: size} }

// NewParts validates the lengths of the parts, by rank; nil means an even split.
func NewParts(n, size int, lengths []int) (Parts, error) {
	p := Even(n, size)
	if lengths == nil {
		return p, nil
	}
	if len(lengths) != size {
		return p, fmt.Errorf("got %d parts for %d ranks, expected one per rank", len(lengths), size)
	}
	bounds, even, at := make([]int, 0, size+1), true, 0
	for rank, length := range lengths {
		if length < 0 || length > n-at {
			return p, fmt.Errorf("part %d of %d elements does not fit at offset %d of a vector of %d", rank, length, at, n)
		}
		lo, hi := ring.Chunk(n, size, rank)
		even = even && lo == at && hi-lo == length
		bounds = append(bounds, at)
		at += length
	}
	if at != n {
		return p, fmt.Errorf("the parts have %d elements in total, but the vector has %d", at, n)
	}
	if !even {
		p.bounds = append(bounds, at)
	}
	return p, nil
}

// Of returns the bounds of a rank's part.
func (p *Parts) Of(rank int) (lo, hi int) {
	if p.bounds == nil {
		return ring.Chunk(p.n, p.size, rank)
	}
	return p.bounds[rank], p.bounds[rank+1]
}

// Form returns 0 for an even split, and otherwise the checksum of the bounds.
func (p *Parts) Form() uint32 {
	if p.bounds == nil {
		return 0
	}
	return Form(p.bounds...)
}

// Form returns a 16-bit checksum, never 0, of numbers that peers must agree on but that have no field
// in a header. It is shifted to its place, the upper half of Header.Root.
func Form(numbers ...int) uint32 {
	h := uint32(0)
	for _, n := range numbers {
		var b [8]byte
		binary.LittleEndian.PutUint64(b[:], uint64(n))
		h = crc32.Update(h, crc32.IEEETable, b[:])
	}
	return (h%math.MaxUint16 + 1) << 16
}

// Waves iterates over the pieces of long hops in pipelined order. A hop is the chunk that one
// step of the ring algorithm sends. Hops are interleaved: the first piece of a hop follows as
// soon as it has arrived, and each hop stays Ahead pieces behind the previous one:
//
//	hop 0   0 1 2 3 4 5 …           With Ahead = 2; read each column from the
//	hop 1       0 1 2 3 4 …         bottom up: 0.0 0.1 1.0 0.2 1.1 0.3 2.0 1.2
//	hop 2           0 1 2 …         0.4 …
//
// So a merged piece is sent, and a sent piece overwritten, while it is still in the cache:
// a vector larger than the cache passes through it once, not once per step. The order is
// the same on every link, and a piece depends only on a piece from an earlier column, so
// there is no circular wait.
type Waves struct {
	Pieces, Hops int // how many there are
	Ahead        int // how many pieces of one hop are sent before the next hop begins: Near or Far
	Hop, Piece   int // the next to arrive
}

const (
	// waveBytes is the target size of a piece, unless waveFrames frames are smaller.
	waveBytes  = 512 << 10
	waveFrames = 16

	// Near keeps the pieces in the cache. Far keeps a long line busy, also while a lost packet is sent again.
	Near, Far = 2, 8
)

// Pieces returns into how many pieces a hop is cut.
func Pieces(bytes, frameBytes int) int {
	return max(1, bytes/min(waveBytes, waveFrames*frameBytes))
}

// Next advances to the next piece, and returns false at the end.
func (v *Waves) Next() bool {
	column := v.Hop*v.Ahead + v.Piece
	for hop := v.Hop - 1; ; hop-- {
		if hop < 0 {
			column++
			hop = min(v.Hops-1, column/v.Ahead)
		}
		piece := column - hop*v.Ahead
		if piece < v.Pieces {
			v.Hop, v.Piece = hop, piece
			return true
		}
		if hop == v.Hops-1 { // and the earlier hops have ended before it
			return false
		}
	}
}
