//go:build !linux

package machine

// Seated calls start. Pinning the new process to a CPU is implemented only on Linux.
func Seated(start func() error) (leave func(), err error) { return func() {}, start() }
