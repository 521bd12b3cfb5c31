//go:build !linux

package gate

// bindTo does nothing: workers are pinned to processors only on Linux.
func bindTo([]int) {}
