//go:build !race

package shm

// Without the race detector these do nothing; see race.go.

func sending()  {}
func received() {}
