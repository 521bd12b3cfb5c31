package engine

import (
	"unsafe"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/kernels"
)

// transform applies a loop with one operand, on as many threads as that is worth.
func transform[T float](f func(dst, x []T), dst, x []T) {
	combine(func(dst, x, _ []T) { f(dst, x) }, dst, x, x)
}

// combine is transform for two operands.
func combine[T float](f func(dst, x, y []T), dst, x, y []T) {
	if isShifted(dst, x) || isShifted(dst, y) {
		f(dst, x, y)
		return
	}
	kernels.InPieces(len(x), kernels.ElementCost, func(lo, hi int) { f(dst[lo:hi], x[lo:hi], y[lo:hi]) })
}

// isShifted reports whether two slices of one length overlap without being the same. One thread would then write what another reads.
func isShifted[T float](a, b []T) bool {
	x, y := uintptr(unsafe.Pointer(unsafe.SliceData(a))), uintptr(unsafe.Pointer(unsafe.SliceData(b)))
	return x != y && max(x, y)-min(x, y) < uintptr(len(a)*kernels.SizeOf[T]())
}
