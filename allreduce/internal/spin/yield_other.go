//go:build !linux

package spin

import "runtime"

// yield lets other goroutines run. Only on Linux does it give the processor to other processes.
func yield() { runtime.Gosched() }
