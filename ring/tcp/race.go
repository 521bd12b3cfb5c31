//go:build race

package tcp

import "sync/atomic"

// For the race detector, a write system call happens before any later read system call. It does not
// know this of writev or of raw system calls, which links use. Atomic operations on wire give it that
// happens-before edge: links call sending before a write and received after a read. The value is unused.
var wire atomic.Uint32

func sending()  { wire.Add(1) }
func received() { wire.Load() }
