//go:build !linux

package interrupt

const canProbe = false

func isCaught() bool { return false }
