//go:build !linux

package ring

import "runtime"

// Load returns the number of runnable tasks per processor on this host at this moment, or 0 if
// the system does not report it.
func Load() float64 { return 0 }

// Processors returns the number of processors that the peers on this host share.
func Processors() int { return runtime.NumCPU() }
