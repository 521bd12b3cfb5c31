package ownfiles

import (
	"errors"
	"sync"
	"time"
)

// ErrHangs reports that the caller has stopped waiting for a file system.
var ErrHangs = errors.New("the file system does not answer")

const (
	// patience is the time after which an operation counts as hanging.
	patience = 2 * time.Second
	// mostQueued is the length of a hanging queue at which Do drops operations.
	mostQueued = 4096
)

// A Queue runs file operations in order. It has one goroutine, and only while there are operations, so a file system that
// hangs blocks one thread. The zero value is ready for use. An operation must not wait for its own queue.
//
// The path that is given with an operation names its file or folder for the user.
type Queue struct {
	mu     sync.Mutex
	queued []*operation // the first one is running
	hangs  bool
	hung   chan struct{} // closed when hangs is set
}

type operation struct {
	path   string
	run    func()
	done   chan struct{}
	isLate bool
}

// Go adds an operation, and returns a channel that is closed when it has run. The caller limits how many it adds.
func (q *Queue) Go(path string, run func()) <-chan struct{} {
	done, _ := q.add(path, run)
	return done
}

// Do adds an operation, and returns its error. If the queue hangs first, Do returns ErrHangs, and the operation runs when
// the file system answers again. So it must not share variables with the caller.
func (q *Queue) Do(path string, run func() error) error {
	q.mu.Lock()
	isFull := q.hangs && len(q.queued) >= mostQueued
	q.mu.Unlock()
	if isFull {
		return ErrHangs
	}

	var err error
	done, hung := q.add(path, func() { err = run() })
	select {
	case <-done:
		return err
	case <-hung:
		return ErrHangs
	}
}

// Try is Do for an operation that is of no use later. It adds nothing to a queue that hangs already.
func (q *Queue) Try(path string, run func() error) error {
	if q.Hangs() {
		return ErrHangs
	}
	return q.Do(path, run)
}

// Hangs reports whether the running operation, or the one just before it, has taken too long.
func (q *Queue) Hangs() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.hangs
}

// Running returns the path of the running operation, or "".
func (q *Queue) Running() string {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.queued) == 0 {
		return ""
	}
	return q.queued[0].path
}

func (q *Queue) add(path string, run func()) (done, hung <-chan struct{}) {
	op := &operation{path: path, run: run, done: make(chan struct{})}

	q.mu.Lock()
	defer q.mu.Unlock()
	q.queued = append(q.queued, op)
	if len(q.queued) == 1 {
		q.hung = make(chan struct{})
		go q.work(op)
	}
	return op.done, q.hung
}

func (q *Queue) work(first *operation) {
	for op := first; op != nil; op = q.finish(op) {
		// There are two timers in a row, because the first fires at once when a suspended process continues.
		running := op
		timer := time.AfterFunc(patience/2, func() {
			time.AfterFunc(patience/2, func() { q.markLate(running) })
		})
		op.run()
		timer.Stop()
	}
}

// markLate releases the callers that wait, unless the operation has ended.
func (q *Queue) markLate(op *operation) {
	q.mu.Lock()
	isRunning := len(q.queued) > 0 && q.queued[0] == op
	op.isLate = isRunning
	if isRunning && !q.hangs {
		q.hangs = true
		close(q.hung)
	}
	q.mu.Unlock()

	if isRunning {
		reportHang(op.path)
	}
}

// finish removes the operation that has run, and returns the next one or nil.
func (q *Queue) finish(op *operation) *operation {
	q.mu.Lock()
	defer q.mu.Unlock()

	close(op.done)
	q.queued[0] = nil
	q.queued = q.queued[1:]
	if len(q.queued) == 0 {
		q.hangs = false
		return nil
	}

	if q.hangs && !op.isLate {
		q.hangs = false
		q.hung = make(chan struct{})
	}
	return q.queued[0]
}
