package torchfile

import (
	"io"
	"sync"
	"weak"
)

// A window keeps the range of a record that was read last. The columns of a matrix are views that each span almost all
// of it, so they share one read. The pointer is weak, so that a file's windows do not add up to its size.
type window struct {
	data *io.SectionReader

	mu   sync.Mutex // guards last
	last weak.Pointer[excerpt]
}

type excerpt struct {
	start int64
	bytes []byte
}

// with calls use with the given range, which must be within the record.
func (w *window) with(start, length int64, use func([]byte) error) error {
	w.mu.Lock()
	e := w.last.Value()
	w.mu.Unlock()

	if e == nil || start < e.start || start+length > e.start+int64(len(e.bytes)) {
		// The other views of the same elements begin a little earlier or later.
		margin := length / 4
		e = &excerpt{start: max(start-margin, 0)}
		e.bytes = make([]byte, min(start+length+margin, w.data.Size())-e.start)
		if _, err := w.data.ReadAt(e.bytes, e.start); err != nil {
			return err
		}
	}

	// This comes last, so that the excerpt outlives a collection during use.
	err := use(e.bytes[start-e.start:][:length])
	w.mu.Lock()
	w.last = weak.Make(e)
	w.mu.Unlock()
	return err
}
