//go:build race

package shm

import "sync/atomic"

// The race detector cannot see that a write to shared memory happens before the read at the other
// end, which uses another mapping. Atomic operations on wire give it that happens-before edge: the
// writer calls sending before it publishes, the reader calls received afterwards. The value is unused.
var wire atomic.Uint32

func sending()  { wire.Add(1) }
func received() { wire.Load() }
