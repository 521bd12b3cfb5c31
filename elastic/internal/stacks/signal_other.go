//go:build !linux

package stacks

// signalThread does nothing: only Linux has a spare signal, and can send it to a thread of another process.
func signalThread(pid, thread, signal int) {}
