package blas

import (
	"slices"
	"time"
	"unsafe"
)

// Most results of a chain are not read again for a long time, or only by the user. An ordinary store first fetches the old
// contents of such memory, and evicts what the next op needs. A streaming store does neither, and is up to twice as fast.
// But whether it pays depends on the processor, and on how much of a pass fits into the cache. So a machine times both.
// They give the same bits.

// streaming has the instructions for streaming stores.
type streaming[T float] struct {
	// copyLines copies one or more whole lines of the cache. dst begins at a line.
	copyLines func(dst, x []T)

	// fence must be called before another thread reads what was copied.
	fence func()
}

const lineBytes = 64

// copy is the built-in function, for any slices that do not overlap.
func (s *streaming[T]) copy(dst, x []T) {
	line := lineBytes / sizeOf[T]()
	address := uintptr(unsafe.Pointer(unsafe.SliceData(dst)))
	head := min(int(-address%lineBytes)/sizeOf[T](), len(x))
	tail := len(x) - (len(x)-head)%line

	if head > 0 {
		copy(dst, x[:head])
	}
	if head < tail {
		s.copyLines(dst[head:tail], x[head:tail])
	}
	if tail < len(x) {
		copy(dst[tail:], x[tail:])
	}
}

// A storeTrial chooses whether the chains of a machine stream their results.
type storeTrial struct {
	// isStreaming is the choice for this pass. isOpen is set until it is final.
	isStreaming, isOpen bool

	// spent is the time that the chains have taken in this pass.
	spent time.Duration
	// These have that time for the earlier passes of each kind.
	streamed, ordinary []time.Duration
}

// timedPasses is the number of passes of each kind.
const timedPasses = 2

func (s *storeTrial) beginPass() { s.spent = 0 }

// measure runs a chain.
func (s *storeTrial) measure(run func()) {
	if !s.isOpen {
		run()
		return
	}

	began := time.Now()
	run()
	s.spent += time.Since(began)
}

// endPass is not called for a pass in which all results get new memory, since that takes longer.
func (s *storeTrial) endPass() {
	if !s.isOpen {
		return
	}

	if s.isStreaming {
		s.streamed = append(s.streamed, s.spent)
	} else {
		s.ordinary = append(s.ordinary, s.spent)
	}
	s.isStreaming = !s.isStreaming

	if len(s.streamed)+len(s.ordinary) == 2*timedPasses {
		s.isStreaming = slices.Min(s.streamed) <= slices.Min(s.ordinary)
		s.isOpen = false
	}
}
