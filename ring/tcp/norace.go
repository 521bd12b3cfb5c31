//go:build !race

package tcp

// sending and received tell the race detector that a write to a socket happens before the read at the
// other end (race.go). In a build without -race they do nothing.

func sending()  {}
func received() {}
