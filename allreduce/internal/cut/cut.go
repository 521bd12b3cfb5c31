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

// Parts say where the parts of a vector begin and end, one for each rank.
type Parts struct {
	n, size int
	bounds  []int // nil: even, see ring.Chunk
}

// Even returns the parts of n elements that are as long as each other, but for one element.
func Even(n, size int) Parts { return Parts{n: n, size: size} }

// NewParts checks the lengths of parts, by rank; nil means the even ones.
func NewParts(n, size int, lengths []int) (Parts, error) {
	p := Even(n, size)
	if lengths == nil {
		return p, nil
	}
	if len(lengths) != size {
		return p, fmt.Errorf("%d parts for %d ranks", len(lengths), size)
	}
	bounds, even, at := make([]int, 0, size+1), true, 0
	for rank, length := range lengths {
		if length < 0 || length > n-at {
			return p, fmt.Errorf("part %d of %d elements, after %d of %d", rank, length, at, n)
		}
		lo, hi := ring.Chunk(n, size, rank)
		even = even && lo == at && hi-lo == length
		bounds = append(bounds, at)
		at += length
	}
	if at != n {
		return p, fmt.Errorf("parts of %d elements together, the vector has %d", at, n)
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

// Form returns 0 for even parts, else what Form makes of the bounds.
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

// Waves are the order in which the pieces of long hops travel: not hop after hop, but
// the first pieces of the first hop, then the second hop's first piece as soon as it is
// there, and so on, always so many pieces behind the hop before:
//
//	hop 0   0 1 2 3 4 5 …           of 2 pieces ahead, in columns from the
//	hop 1       0 1 2 3 4 …         bottom up: 0.0 0.1 1.0 0.2 1.1 0.3 2.0 1.2
//	hop 2           0 1 2 …         0.4 …
//
// So what was merged is sent while it is in the cache, and what has been sent is
// replaced while it is there too: a vector that is larger than the cache passes
// through it once, not once in every step. All peers have the same order on every
// link; and every piece is sent after one that it depends on has been received
// from a smaller column, so none waits for another in a circle.
type Waves struct {
	Pieces, Hops int // how many there are
	Hop, Piece   int // the next to arrive
}

const (
	// waveBytes is the size of a piece, but it has no more than waveFrames.
	waveBytes  = 512 << 10
	waveFrames = 16
	// Ahead is how many pieces of one hop are sent before the next hop begins.
	Ahead = 2
)

// Pieces returns into how many pieces a hop is cut.
func Pieces(bytes, frameBytes int) int {
	return max(1, bytes/min(waveBytes, waveFrames*frameBytes))
}

// Next goes on to the piece after, and returns false at the end.
func (v *Waves) Next() bool {
	column := v.Hop*Ahead + v.Piece
	for hop := v.Hop - 1; ; hop-- {
		if hop < 0 {
			column++
			hop = min(v.Hops-1, column/Ahead)
		}
		piece := column - hop*Ahead
		if piece < v.Pieces {
			v.Hop, v.Piece = hop, piece
			return true
		}
		if hop == v.Hops-1 { // and the hops below are further on
			return false
		}
	}
}
