package divide

import (
	"reflect"
	"runtime"

	"gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/unexported"
)

// An unlocker lets a pass run on the thread that calls RunAll.
//
// RunAll locks its goroutine to the thread, for the sake of CUDA, and waits while another goroutine runs the program.
// That one needs another thread, and usually gets another core. Waking both threads takes as long as the pass of a small
// network, and the weights and gradients move between the caches of the cores in each step.
//
// The only code that RunAll calls on its own goroutine is that of a BLAS which defers its work, so an unlocker acts as one.
// RunAll calls DoWork when it receives from the channel, and once or twice when the pass has ended.
type unlocker struct {
	gorgonia.BLAS // nil: the machine calls only DoWork

	// work holds a value between passes, so that RunAll calls DoWork at once.
	work       chan bool
	isUnlocked bool
}

// unlockThread lets the passes of a tape machine run on the thread that calls RunAll. The
// machine must have been created, and its BLAS must not defer its work.
func unlockThread(m gorgonia.VM) {
	machine := reflect.ValueOf(m).Elem()
	u := &unlocker{work: make(chan bool, 1)}
	u.work <- false
	unexported.Field(machine, "workAvailable").Set(reflect.ValueOf(u.work))
	unexported.Field(machine, "b").Set(reflect.ValueOf(u))
}

func (u *unlocker) WorkAvailable() <-chan struct{} { return nil }
func (u *unlocker) Close() error                   { return nil }

// DoWork undoes the lock of RunAll at the start of a pass, and restores it at the end. A lock of the caller stays.
func (u *unlocker) DoWork() {
	switch {
	case u.isUnlocked:
		runtime.LockOSThread()
		u.isUnlocked = false
		u.work <- false
	case len(u.work) == 0:
		runtime.UnlockOSThread()
		u.isUnlocked = true
	}
}
