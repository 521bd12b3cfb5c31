package compiler

import (
	"runtime"
	"syscall"
	"testing"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

// With one processor, another goroutine would run on the same thread if that were not locked.
func TestCallerKeepsItsLockedThread(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	thread := syscall.Gettid()

	working := newTrial(t, tensor.Float32, onVectors, true)
	failing := refitted(t, gorgonia.NewVector(gorgonia.NewGraph(), tensor.Float64, gorgonia.WithShape(3)))
	for range 5 {
		working.pass(t)
		if failing.RunAll() == nil {
			t.Fatal("a pass without an input succeeded")
		}

		other := make(chan int)
		go func() { other <- syscall.Gettid() }()
		if <-other == thread || syscall.Gettid() != thread {
			t.Fatal("the goroutine is no longer locked to its thread")
		}
	}
}
