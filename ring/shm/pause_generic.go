//go:build !amd64 || noasm

package shm

import "sync/atomic"

// pause is a short busy wait, for spin loops.
//
//go:noinline
func pause(n int) {
	for range n {
	}
}

// spin loads word until it is at least value, at most n times and at least once, and returns
// the last value.
func spin(word *atomic.Uint64, value uint64, n int) uint64 {
	for {
		v := word.Load()
		if n--; v >= value || n <= 0 {
			return v
		}
		pause(8)
	}
}
