//go:build !linux

package stats

// ProportionalSize returns 0, which means unknown: only Linux has proportional set sizes.
func ProportionalSize(pid int) uint64 { return 0 }
