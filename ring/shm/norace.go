//go:build !race

package shm

// sending and received tell the race detector that a write to shared memory happens before the read at the
// other end (race.go). In a build without -race they do nothing.

func sending()  {}
func received() {}
