package adapter

import (
	"bytes"
	"context"
	"io"
	"os"

	"github.com/ringrun/ringrun/allreduce"
)

// A spool holds bytes that are written once and seldom read. It moves each full chunk to a temporary file, whose pages
// the system can reclaim. From the first chunk that the disk does not take, it keeps the rest in memory.
// The zero value is empty.
type spool struct {
	file   *os.File
	onDisk int64
	chunks [][]byte // the bytes after those; all but the last have chunkBytes
	length int64
}

const chunkBytes = 16 << 20

// Write appends b. It never fails.
func (s *spool) Write(b []byte) (int, error) {
	for rest := b; len(rest) > 0; {
		if s.length-s.onDisk == int64(len(s.chunks))*chunkBytes {
			s.makeRoom()
		}
		last := &s.chunks[len(s.chunks)-1]
		n := min(len(rest), chunkBytes-len(*last))
		*last = append(*last, rest[:n]...)
		s.length += int64(n)
		rest = rest[n:]
	}
	return len(b), nil
}

// makeRoom ends the list of chunks with an empty one.
func (s *spool) makeRoom() {
	switch {
	case len(s.chunks) == 0:
		s.chunks = [][]byte{nil} // most states are small
	case len(s.chunks) == 1 && s.store(s.chunks[0]):
		s.chunks[0] = s.chunks[0][:0]
	default:
		s.chunks = append(s.chunks, make([]byte, 0, chunkBytes))
	}
}

// store appends a chunk to the file, and reports whether it could.
func (s *spool) store(chunk []byte) bool {
	if s.file == nil {
		s.file = unnamedFile()
	}

	// Checkpoints may need the same disk.
	const leastFree = 4 << 30
	if s.file == nil || freeBytes(s.file) < leastFree+8*s.length {
		return false
	}
	if _, err := s.file.Write(chunk); err != nil {
		return false
	}
	s.onDisk += int64(len(chunk))
	return true
}

// reader returns a reader of all bytes.
func (s *spool) reader() io.Reader {
	var parts []io.Reader
	if s.onDisk > 0 {
		parts = append(parts, io.NewSectionReader(s.file, 0, s.onDisk))
	}
	for _, chunk := range s.chunks {
		parts = append(parts, bytes.NewReader(chunk))
	}
	return io.MultiReader(parts...)
}

// broadcast appends the contents on one rank to the spools of all others.
func (s *spool) broadcast(ctx context.Context, c *allreduce.Comm, root int) error {
	length := []uint64{uint64(s.length)}
	if err := c.Broadcast(ctx, allreduce.Of(length), root); err != nil {
		return err
	}

	in := s.reader()
	chunk := make([]byte, min(length[0], chunkBytes))
	for left := length[0]; left > 0; left -= uint64(len(chunk)) {
		chunk = chunk[:min(left, chunkBytes)]
		if c.Rank() == root {
			if _, err := io.ReadFull(in, chunk); err != nil {
				return err
			}
		}
		if err := c.Broadcast(ctx, allreduce.Of(chunk), root); err != nil {
			return err
		}
		if c.Rank() != root {
			s.Write(chunk)
		}
	}
	return nil
}

// replace frees the contents, and takes those of another spool, which becomes empty.
func (s *spool) replace(other *spool) {
	s.reset()
	*s, *other = *other, spool{}
}

// reset frees the contents.
func (s *spool) reset() {
	if s.file != nil {
		s.file.Close()
	}
	*s = spool{}
}
