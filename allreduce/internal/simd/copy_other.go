//go:build !amd64 || noasm

package simd

// Claim is a hint that b is about to be written. In this build it does nothing.
func Claim([]byte) {}

// Overwrite copies len(dst) bytes. In this build it is Go's copy.
func Overwrite(dst, src []byte) { copy(dst, src[:len(dst)]) }

// Prefetch is a hint that some rows of a table are about to be used. In this build it does nothing.
func Prefetch(table []byte, rows []int, rowBytes int) {}
