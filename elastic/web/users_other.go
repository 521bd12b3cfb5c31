//go:build !unix

package web

// sharedMachine assumes that other people use this machine.
func sharedMachine() bool { return true }
