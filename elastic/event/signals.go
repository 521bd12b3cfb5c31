package event

import "syscall"

// An agent sends these real-time signals of Linux in place of SIGINT and SIGTERM, from a process's Defers event until
// its last event. A Go program that has no handler for them ignores them.
const (
	DeferredInterrupt = syscall.Signal(50)
	DeferredTerminate = syscall.Signal(51)
)
