//go:build !linux

package tcp

// countFiles knows nothing: only under Linux do links have further connections.
func countFiles() (open, limit int, isKnown bool) { return 0, 0, false }
