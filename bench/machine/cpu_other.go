//go:build !unix

package machine

// ProcessSeconds returns 0: the process's CPU time is not available on this platform.
func ProcessSeconds() float64 { return 0 }
