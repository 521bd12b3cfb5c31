package journal

import (
	"errors"
	"os"
	"sync"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/ownfiles"
)

// tailBytes is how much of a segment stays in memory after it is written, so that a reader that keeps up needs no file.
const tailBytes = 512 << 10

// A segment is consecutive records of one class. The file has their beginning, and the memory their end:
//
//	0         size-len(memory)      stored           size
//	|--------------- file -------------|
//	                 |------------- memory ------------|
type segment struct {
	first uint64
	name  string   // "": it has no file
	file  *os.File // only the journal's queue uses it

	// mu guards the fields below against the queue, which changes only the last three.
	mu        sync.Mutex
	size      int64
	memory    []byte
	sealed    bool
	stored    int64
	isQueued  bool // a call of store has yet to begin
	hasFailed bool // nothing more is written to the file
}

// append adds a line, and reports whether the caller must queue a call of store.
func (s *segment) append(line []byte) (needsStore bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.memory = append(s.memory, line...)
	s.size += int64(len(line))
	needsStore = s.name != "" && !s.hasFailed && !s.isQueued
	s.isQueued = true
	return needsStore
}

// store writes the records that the file lacks.
func (s *segment) store() {
	s.mu.Lock()
	s.isQueued = false
	if s.hasFailed {
		s.mu.Unlock()
		return
	}
	lines := s.memory[s.stored-s.memoryOffset():]
	s.mu.Unlock()

	var err error
	if s.file == nil {
		s.file, err = os.OpenFile(s.name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	}
	if err == nil {
		_, err = s.file.Write(lines)
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	if err != nil {
		s.hasFailed = true
		return
	}
	s.stored += int64(len(lines))
}

func (s *segment) memoryOffset() int64 { return s.size - int64(len(s.memory)) }

// release frees the memory of the records that are in the file, except for so many bytes.
func (s *segment) release(kept int64) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.memory = s.memory[max(s.stored-kept-s.memoryOffset(), 0):]
	if len(s.memory) == 0 {
		s.memory = nil
	}
}

// discard frees all memory of a segment that is dropped, since a queue that hangs still refers to it.
func (s *segment) discard() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.memory = nil
	s.hasFailed = true
}

func (s *segment) cost() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.stored + memoryCost*(s.size-s.stored)
}

// reachesDisk reports whether all records are written, or queued for that.
func (s *segment) reachesDisk() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.name != "" && !s.hasFailed
}

// read returns some bytes from an offset on, and the offset after them. It skips the rest of a file that has been removed
// or damaged. Its only error is ownfiles.ErrHangs.
func (s *segment) read(files *ownfiles.Queue, offset int64) (data []byte, next int64, err error) {
	inMemory := s.memoryOffset()
	if offset >= inMemory {
		next = min(s.size, offset+readBytes)
		return s.memory[offset-inMemory : next-inMemory], next, nil
	}

	buffer := make([]byte, min(inMemory-offset, readBytes))
	var n int
	err = files.Try(s.name, func() error {
		file, err := os.Open(s.name)
		if err != nil {
			return err
		}
		defer file.Close()
		n, err = file.ReadAt(buffer, offset)
		return err
	})

	switch {
	case errors.Is(err, ownfiles.ErrHangs):
		return nil, offset, err
	case n == 0:
		return nil, inMemory, nil
	}
	return buffer[:n], offset + int64(n), nil
}
