package ownfiles

import (
	"bytes"
	"errors"
	"io"
	"sync/atomic"
	"time"
)

const (
	// writeWait is how long Write waits for the result of a write.
	writeWait = 50 * time.Millisecond
	// mostBacklog bounds the memory of the writes that are queued, in bytes. Each takes about writeOverhead besides its data.
	mostBacklog   = 32 << 20
	writeOverhead = 256
)

// A Writer writes to a file, and keeps the data in memory while that file is slow. It must not be used concurrently.
type Writer struct {
	file io.WriteCloser
	name string

	queue   Queue
	backlog atomic.Int64
	failure atomic.Pointer[error] // of a write, until it has been returned
}

// NewWriter returns a Writer for an open file.
func NewWriter(file io.WriteCloser, name string) *Writer {
	return &Writer{file: file, name: name}
}

// Write returns the result of the file if that comes at once. Otherwise it reports success, and a later call returns any
// error. It returns ErrHangs if there is no room for p.
func (w *Writer) Write(p []byte) (int, error) {
	if err := w.takeFailure(); err != nil {
		return 0, err
	}
	backlog := w.backlog.Load()
	if backlog >= mostBacklog {
		return 0, ErrHangs
	}

	data := bytes.Clone(p)
	cost := int64(len(data) + writeOverhead)
	w.backlog.Add(cost)

	var written int
	done := w.queue.Go(w.name, func() {
		var err error
		if written, err = w.file.Write(data); err != nil {
			w.failure.Store(&err)
		}
		w.backlog.Add(-cost)
	})
	if backlog > 0 {
		return len(p), nil
	}

	select {
	case <-done:
		return written, w.takeFailure()
	case <-time.After(writeWait):
		return len(p), nil
	}
}

// Close waits for the queued writes unless the file hangs, and closes it. It prints a note if data is missing in the
// file. It does nothing on a nil Writer.
func (w *Writer) Close() error {
	if w == nil {
		return nil
	}

	err := errors.Join(w.queue.Do(w.name, w.file.Close), w.takeFailure())
	if g := processGuard.Load(); g != nil && err != nil {
		g.note("%s may be incomplete: %v", w.name, err)
	}
	return err
}

func (w *Writer) takeFailure() error {
	if err := w.failure.Swap(nil); err != nil {
		return *err
	}
	return nil
}
