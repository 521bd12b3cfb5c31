//go:build !race

package tcp

// Without the race detector these do nothing; see race.go.

func sending()  {}
func received() {}
