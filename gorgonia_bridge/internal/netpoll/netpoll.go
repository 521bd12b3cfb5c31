// Package netpoll keeps an all-reduce moving while a backward pass occupies the only processor of a worker.
//
// Go looks for sockets that have become ready when a processor has nothing to run, and otherwise only every 10 ms or
// more. runtime.Gosched does not make it look. So the link would be idle for most of the pass. Yield instead waits for a
// pipe that is ready already: the scheduler must ask the kernel to learn that, and finds the sockets too.
package netpoll

import (
	"errors"
	"os"
	"runtime"
	"sync"
	"sync/atomic"
	"time"
)

// interval is the least time of computing between two polls. A link of 1 Gbit/s carries 125 kB in it, which fit into a
// socket's buffer.
const interval = time.Millisecond

var (
	isOn atomic.Bool

	mu             sync.Mutex // guards the variables below
	reader, writer *os.File
	due            time.Time
)

// Start makes Yield work until Stop, if the process has one processor. Of several, one is idle often enough.
func Start() { isOn.Store(runtime.GOMAXPROCS(0) == 1) }

// Stop undoes Start.
func Stop() { isOn.Store(false) }

// Yield runs the goroutines whose sockets are ready, if that is due. Long computations call it often.
func Yield() {
	if !isOn.Load() || !mu.TryLock() {
		return
	}
	defer mu.Unlock()

	began := time.Now()
	if began.Before(due) {
		return
	}
	if err := poll(); err != nil {
		Stop() // the all-reduce then only takes longer
	}
	runtime.Gosched()

	// The pass keeps half of the processor, even if other goroutines never wait.
	due = time.Now().Add(max(interval, time.Since(began)))
}

// poll returns when the scheduler has asked the kernel for ready files.
func poll() (err error) {
	if reader == nil {
		if reader, writer, err = os.Pipe(); err != nil {
			return err
		}
	}
	raw, err := reader.SyscallConn()
	if err != nil {
		return err
	}

	// Read waits for the poller if the function returns false. It forgets earlier events, so the byte is written inside.
	token := []byte{0}
	written := 0
	var writeErr error
	err = raw.Read(func(uintptr) (isDone bool) {
		if written > 0 {
			return true
		}
		written, writeErr = writer.Write(token)
		return writeErr != nil
	})
	if written == 0 {
		return errors.Join(err, writeErr)
	}

	_, readErr := reader.Read(token)
	return errors.Join(err, readErr)
}
