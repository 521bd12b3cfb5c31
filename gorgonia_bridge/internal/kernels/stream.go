package kernels

import (
	"unsafe"
)

// Most results of a chain are not read again for a long time, or only by the user. An ordinary store first fetches the old
// contents of such memory, and evicts what the next op needs. A streaming store does neither, and is up to twice as fast.
// Whether it pays depends on the processor, and on how much of a pass fits into the cache. Both give the same bits.

// streaming has the instructions for streaming stores.
type streaming[T float] struct {
	// copyLines copies one or more whole lines of the cache. dst begins at a line.
	copyLines func(dst, x []T)

	// Fence must be called before another thread reads what was copied.
	Fence func()
}

// LineBytes is the size of a line of the cache.
const LineBytes = 64

// Copy is the built-in function, for any slices that do not overlap.
func (s *streaming[T]) Copy(dst, x []T) {
	line := LineBytes / SizeOf[T]()
	address := uintptr(unsafe.Pointer(unsafe.SliceData(dst)))
	head := min(int(-address%LineBytes)/SizeOf[T](), len(x))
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
