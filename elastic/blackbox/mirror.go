package blackbox

import (
	"fmt"
	"io"
	"sync/atomic"
	"time"
)

// A store into a mapped file may wait for the file's server, and Go's garbage collector then stops all goroutines until
// that store ends. So a box on a network file system stays in memory, and a goroutine copies its changes to the file.

const (
	// mirrorPause is the shortest time between two copies. SIGKILL loses the changes since the last one.
	mirrorPause = 20 * time.Millisecond
	// closeWait is how long Close waits for the last copy, and createWait how long Create waits for the file.
	closeWait  = time.Second
	createWait = 5 * time.Second

	pages     = 64
	pageBytes = Size / pages
)

// A mirrorFile is the file of a box that is not mapped.
type mirrorFile interface {
	io.WriterAt
	io.Closer
}

// A mirror is the state of that copying. Box.mu guards it.
type mirror struct {
	isDirty [pages]bool
	changed chan struct{} // holds one wake-up; Box.Close closes it
	written chan struct{} // closed after the last copy
}

// mirrorTo makes a new box keep its data in memory, and copy it to a file.
func (b *Box) mirrorTo(file mirrorFile) {
	m := &mirror{changed: make(chan struct{}, 1), written: make(chan struct{})}
	b.data = make([]byte, Size)
	b.mirror = m

	go func() {
		defer file.Close()
		defer close(m.written)

		buffer := make([]byte, pageBytes)
		for range m.changed {
			for page := range pages {
				if b.takePage(m, page, buffer) {
					_, _ = file.WriteAt(buffer, int64(page*pageBytes)) // the box continues in memory
				}
			}
			time.Sleep(mirrorPause)
		}
	}()
}

// takePage copies a page if it has changed since the last call, and reports whether it has.
func (b *Box) takePage(m *mirror, page int, buffer []byte) bool {
	b.mu.Lock()
	defer b.mu.Unlock()

	if !m.isDirty[page] {
		return false
	}
	m.isDirty[page] = false
	copy(buffer, b.data[page*pageBytes:])
	return true
}

// mark notes that so many bytes from an offset on have changed.
func (m *mirror) mark(at, length int) {
	for page := at / pageBytes; page*pageBytes < min(at+length, Size); page++ {
		m.isDirty[page] = true
	}

	select {
	case m.changed <- struct{}{}:
	default:
	}
}

// closeMirror ends the copying, if there is any.
func (b *Box) closeMirror() error {
	b.mu.Lock()
	m := b.mirror
	b.mirror = nil
	b.mu.Unlock()
	if m == nil {
		return nil
	}

	close(m.changed)
	select {
	case <-m.written:
		return nil
	case <-time.After(closeWait):
		return hangError(b.name)
	}
}

// overdueCreations counts the calls of create that hang. No further one begins meanwhile, since each blocks a thread.
var overdueCreations atomic.Int32

// createInTime is create, but fails if the file system hangs.
func createInTime(dir string, h Header) (*Box, error) {
	if overdueCreations.Load() > 0 {
		return nil, hangError(dir)
	}

	var box *Box
	result := make(chan error)
	abandoned := make(chan struct{})
	go func() {
		var err error
		box, err = create(dir, h)
		select {
		case result <- err:
		case <-abandoned:
			_ = box.Close() // it has no events
			overdueCreations.Add(-1)
		}
	}()

	select {
	case err := <-result:
		return box, err
	case <-time.After(createWait):
		overdueCreations.Add(1)
		close(abandoned)
		return nil, hangError(dir)
	}
}

func hangError(path string) error {
	return fmt.Errorf("blackbox: %s: the file system does not answer", path)
}
