//go:build !noasm

package shm

import "sync/atomic"

// pause executes the PAUSE instruction, the hint for spin loops, n times and at least once.
//
//go:noescape
func pause(n int)

// spin loads word until it is at least value, at most n times and at least once, and returns
// the last value. It pauses between loads.
//
//go:noescape
func spin(word *atomic.Uint64, value uint64, n int) uint64
