// Package ownfiles keeps launchers and agents running while the file system with ringrun's own files hangs, as NFS does
// without its server. A system call cannot be cancelled, so another goroutine makes it, and the caller stops waiting.
//
// [Do], [Get] and [Remove] are for the small files in the state folder, and share one [Queue] in the process. The
// functions that are passed to them must not call them again. A [Writer] is for a file that grows.
package ownfiles

import (
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/xdg"
)

// A guard is the state of a process that has called Guard.
type guard struct {
	queue    Queue
	folder   string
	note     func(format string, args ...any)
	reported sync.Once
}

var processGuard atomic.Pointer[guard]

// Guard is called by a process that supervises workers. In other processes, Do, Get and Remove wait without limit.
// note prints a message for the user, and may be called from any goroutine.
func Guard(note func(format string, args ...any)) {
	state, _ := xdg.State() // only for the message
	processGuard.CompareAndSwap(nil, &guard{folder: filepath.Join(state, "ringrun"), note: note})
}

// Do is Queue.Do for the state folder.
func Do(run func() error) error {
	g := processGuard.Load()
	if g == nil {
		return run()
	}
	return g.queue.Do(g.folder, run)
}

// Get returns the result of a function that uses the state folder, or the zero value if that folder hangs.
func Get[T any](get func() T) T {
	g := processGuard.Load()
	if g == nil {
		return get()
	}

	var result, zero T
	err := g.queue.Try(g.folder, func() error {
		result = get()
		return nil
	})
	if err != nil {
		return zero
	}
	return result
}

// Remove removes a file in the state folder, after the operations that are queued. It ignores errors.
func Remove(name string) {
	_ = Do(func() error { return os.Remove(name) })
}

// reportHang prints a note about the first hang. The other files are usually on the same file system.
func reportHang(path string) {
	g := processGuard.Load()
	if g == nil {
		return
	}

	g.reported.Do(func() {
		host, _ := os.Hostname()
		g.note("%s on host %s has not answered for %v: check its disk or file server. The run continues, and ringrun "+
			"writes its files there when it answers again", path, host, patience)
	})
}
