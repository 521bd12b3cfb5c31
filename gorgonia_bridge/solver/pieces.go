package solver

import (
	"cmp"
	"slices"
	"sync/atomic"
	"unsafe"

	loops "github.com/ringrun/ringrun/gorgonia_bridge/internal/kernels"
)

// A step in pieces, which the threads share. Each element is updated by itself, so no bit depends on their number.

// piecework is the memory for such a step.
type piecework struct {
	pieces   []piece
	elements int
	regions  []region

	isUnusable atomic.Bool
	// These are checkPiece and updatePiece, bound once to avoid an allocation.
	checkTask, updateTask func(i int)
}

// A piece is elements lo to hi-1 of a parameter. Its gradient is zeroed while that is still in the cache.
type piece struct {
	item   *item
	lo, hi int
}

const (
	pieceLength = 2 * block

	// updateCost is that of one element, in the unit of loops.ParallelFor.
	updateCost = 48
)

// A region is the memory of a weight or of a gradient.
type region struct{ begin, end uintptr }

// cutIntoPieces reports whether the step in progress can be taken in pieces.
func (s *Solver) cutIntoPieces() bool {
	s.pieces, s.elements = s.pieces[:0], 0
	if !Elementwise(s) || slices.ContainsFunc(s.work, func(it item) bool { return it.rows != nil }) || s.sharesMemory() {
		return false
	}

	for i := range s.work {
		it := &s.work[i]
		s.elements += it.w.Len()
		for lo := 0; lo < it.w.Len(); lo += pieceLength {
			s.pieces = append(s.pieces, piece{it, lo, min(lo+pieceLength, it.w.Len())})
		}
	}
	return true
}

// sharesMemory reports whether two weights or gradients overlap. The order of their updates then matters.
func (s *Solver) sharesMemory() bool {
	s.regions = s.regions[:0]
	for _, it := range s.work {
		for _, memory := range [...][]byte{it.w.Bytes(), it.g.Bytes()} {
			begin := uintptr(unsafe.Pointer(unsafe.SliceData(memory)))
			s.regions = append(s.regions, region{begin, begin + uintptr(len(memory))})
		}
	}

	slices.SortFunc(s.regions, func(a, b region) int { return cmp.Compare(a.begin, b.begin) })
	for i := 1; i < len(s.regions); i++ {
		if s.regions[i].begin < s.regions[i-1].end {
			return true
		}
	}
	return false
}

// stepInPieces returns false, and changes nothing, if the step is to be skipped.
func (s *Solver) stepInPieces() (isTaken bool) {
	if s.checkTask == nil {
		s.checkTask, s.updateTask = s.checkPiece, s.updatePiece
	}

	s.isUnusable.Store(false)
	loops.ParallelFor(len(s.pieces), loops.ScanCost*s.elements, s.checkTask)
	if s.isUnusable.Load() {
		return false
	}

	_ = s.decide(summary{Squares: s.squaresForClipping()}) // it fails only for a step that is skipped
	loops.ParallelFor(len(s.pieces), updateCost*s.elements, s.updateTask)
	s.count(false)
	return true
}

func (s *Solver) checkPiece(i int) {
	if p := s.pieces[i]; !usableArray(p.item.g.Part(p.lo, p.hi)) {
		s.isUnusable.Store(true)
	}
}

func (s *Solver) updatePiece(i int) {
	p := s.pieces[i]
	s.update(p.item, p.lo, p.hi)
	p.item.g.Part(p.lo, p.hi).Zero()
}
