package checkpoint

import (
	"io"
	"os"
)

// This file gets the memory for the first Copy while training goes on. New pages can cost several times as much as
// filling them, above all in a virtual machine, and all peers would wait for that. Later copies reuse the first.

// leastReserved is the size of the smallest state for which that is worth one more call of save.
const leastReserved = 32 << 20

// A reservation is the goroutine that touches this memory.
type reservation struct {
	stop   chan struct{}
	pieces chan [][]byte // gets its result
}

// Preallocate is called between two steps, and acts once. initialBytes is the size of the state before training. An optimizer
// has added to that since, so save is called to count the bytes.
func (k *Writer) Preallocate(initialBytes int64, save func(io.Writer) error) {
	if k.Dir == "" || k.hasMemory || initialBytes < leastReserved {
		return
	}
	k.hasMemory = true

	var size counter
	if save(&size) != nil {
		return // the first checkpoint reports the error
	}
	r := &reservation{stop: make(chan struct{}), pieces: make(chan [][]byte, 1)}
	k.reserving = r
	go func() { r.pieces <- r.touch(int(size/pieceBytes) + 1) }()
}

// touch returns count pieces whose pages exist, or fewer if it is stopped.
func (r *reservation) touch(count int) (pieces [][]byte) {
	for range count {
		select {
		case <-r.stop:
			return pieces
		default:
		}

		piece := make([]byte, pieceBytes)
		for at := 0; at < len(piece); at += os.Getpagesize() {
			piece[at] = 1
		}
		pieces = append(pieces, piece)
	}
	return pieces
}

// takeReserved ends the reservation, and makes what it has so far the spare buffers.
func (k *Writer) takeReserved() {
	if k.reserving != nil {
		close(k.reserving.stop)
		k.spare = <-k.reserving.pieces
		k.reserving = nil
	}
}

// A counter is a writer that counts bytes.
type counter int64

func (c *counter) Write(b []byte) (int, error) {
	*c += counter(len(b))
	return len(b), nil
}
