package blas

import (
	"reflect"
	"runtime"

	"gorgonia.org/gorgonia"
)

// RunAll locks its goroutine to the thread, for the sake of CUDA, and waits for another goroutine that runs the pass.
// So each pass wakes a second thread, which the system may put on a processor with cold caches, or on that of another
// peer. Without the lock, both goroutines take turns on one thread.
//
// The only code of ours that RunAll runs on its own goroutine is DoWork of a BLAS that defers its work: whenever the
// machine's channel announces work, after the pass, and once more before it returns.

// A threadKeeper poses as such a BLAS, and suspends RunAll's lock during the pass.
type threadKeeper struct {
	gorgonia.BLAS // never called

	// work has a token from the end of one RunAll until the next takes it.
	work       chan bool
	isUnlocked bool
}

// keepThread gives a threadKeeper to a machine. Its program must not call DoWork.
func keepThread(machine reflect.Value) {
	k := &threadKeeper{work: make(chan bool, 1)}
	k.work <- false

	metadata := machine.FieldByName("ExternMetadata")
	expose(metadata.FieldByName("workAvailable")).Set(reflect.ValueOf(k.work))
	expose(metadata.FieldByName("b")).Set(reflect.ValueOf(k))
}

// DoWork unlocks the thread when RunAll has taken the token, and locks it again in the next call. A lock of the
// program's own stays, because Go counts locks.
func (k *threadKeeper) DoWork() {
	switch {
	case k.isUnlocked:
		runtime.LockOSThread()
		k.isUnlocked = false
		k.work <- false
	case len(k.work) == 0:
		runtime.UnlockOSThread()
		k.isUnlocked = true
	}
}

func (*threadKeeper) WorkAvailable() <-chan struct{} { return nil }
func (*threadKeeper) Close() error                   { return nil }
