package tcp

import (
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/internal/keys"
)

// Frames on a connection. Without encryption a frame is its header followed by its body. With encryption it is a
// series of records, each of which is a ciphertext followed by its tag:
//
//	| header | tag | 256 KiB of the body | tag | 256 KiB | tag | … | the rest of the body | tag |
//
// A record has no length field: the header has a fixed size, and gives the length of the body. So a receiver never
// acts on a number that it has not verified. The nonce counts the records of one direction (see package keys), so a
// record is authentic only at its own place in its own connection.
//
// Records are sealed straight from the sender's body, and opened straight into the receiver's buffer.

const (
	// recordBytes is the most plaintext that a record has: enough that a system call is worth it, and little enough to
	// stay in the cache.
	recordBytes = 256 << 10

	// keyRecords is how many records one key seals. RFC 9001, appendix B.1, allows AES-GCM 2^35 blocks of 16 bytes for
	// each key, which are 2^21 full records. Its limit on forgeries is far away, since the first one ends the link.
	keyRecords = 1 << 20

	// copyBytes is the largest unencrypted body that is copied behind its header, which is cheaper than a vectored write.
	copyBytes = 2 << 10

	// readBytes is how far a receiver reads ahead: enough for headers and small frames, and little enough that most
	// of a large body is not moved again.
	readBytes = 4 << 10
)

// errForged reports a record whose tag is wrong.
var errForged = errors.New("not authentic: something on the network path has altered, removed, repeated or reordered data")

// A frameWriter turns one frame at a time into the bytes that a link writes to its connection.
type frameWriter struct {
	keys *keys.Sequence // nil without encryption

	// ready is what must be written next. Its second slice is an unencrypted body, if there is one.
	ready [2][]byte
	// unsealed is the part of the body that has not been encrypted yet.
	unsealed []byte
	// buffer backs the first slice of ready. It grows on demand, because most links carry only small frames.
	buffer []byte
}

// begin starts a frame. The writer retains body until the frame is complete.
func (w *frameWriter) begin(h ring.Header, body []byte) {
	w.buffer = h.AppendTo(w.buffer[:0])
	switch {
	case w.keys != nil:
		// The header and the first record of the body go into one system call.
		w.buffer = w.keys.Seal(w.buffer[:0], w.buffer)
		w.unsealed = body
		w.sealRecord()
	case len(body) <= copyBytes:
		w.buffer = append(w.buffer, body...)
		w.ready = [2][]byte{w.buffer}
	default:
		w.ready = [2][]byte{w.buffer, body}
	}
}

// prepare refills ready if it has been written, and reports whether there is anything to write.
func (w *frameWriter) prepare() bool {
	if w.isComplete() {
		return false
	}
	if len(w.ready[0])+len(w.ready[1]) == 0 {
		w.buffer = w.buffer[:0]
		w.sealRecord()
	}
	return true
}

// sealRecord appends the next record of the body, if there is one, to the buffer, and makes the buffer ready.
func (w *frameWriter) sealRecord() {
	if n := min(len(w.unsealed), recordBytes); n > 0 {
		w.buffer = slices.Grow(w.buffer, n+keys.TagBytes)
		w.buffer = w.keys.Seal(w.buffer, w.unsealed[:n])
		w.unsealed = after(w.unsealed, n)
	}
	w.ready = [2][]byte{w.buffer}
}

// advance records that n bytes of ready have been written, and reports whether the frame is complete.
func (w *frameWriter) advance(n int) bool {
	for i, part := range w.ready {
		written := min(n, len(part))
		w.ready[i] = after(part, written)
		n -= written
	}
	return w.isComplete()
}

func (w *frameWriter) isComplete() bool {
	return len(w.ready[0])+len(w.ready[1])+len(w.unsealed) == 0
}

// after returns b[n:], or nil if that is empty, so that an idle link does not keep a caller's vector alive.
func after(b []byte, n int) []byte {
	if n == len(b) {
		return nil
	}
	return b[n:]
}

// A frameReader turns the bytes of a connection into frames. Its methods block only if its source does.
type frameReader struct {
	keys *keys.Sequence // nil without encryption
	// source reads from the connection. It may return 0 and no error if no bytes are available.
	source func(p []byte) (int, error)
	// arrivals counts the reads that have returned bytes.
	arrivals atomic.Uint32

	// rest is the number of bytes of the body that the caller has not read yet.
	rest int
	// opened is the start of those bytes, if a record was larger than the caller's buffer. It is verified.
	opened []byte
	// ahead is what has been read from the source and not processed yet.
	ahead []byte
	// buffer backs opened and ahead. It grows on demand.
	buffer []byte
	// skipped receives bytes that nobody wants.
	skipped [readBytes]byte
	// forged is set by the first record that is not authentic. No record is tried after that one.
	forged error
}

// next skips the rest of the body, and returns the header of the next frame. It returns false if that has not arrived.
func (r *frameReader) next() (h ring.Header, ok bool, err error) {
	for r.rest > 0 {
		if n, err := r.read(r.skipped[:]); n == 0 {
			return ring.Header{}, false, err
		}
	}

	header, err := r.take(ring.HeaderBytes, nil)
	if header == nil {
		return ring.Header{}, false, err
	}
	if h, err = ring.ParseHeader(header); err != nil {
		return ring.Header{}, false, err
	}
	r.rest = int(h.Length)
	return h, true, nil
}

// read reads the available bytes of the body, possibly none. The body must not be at its end.
func (r *frameReader) read(p []byte) (n int, err error) {
	p = p[:min(len(p), r.rest)]
	switch {
	case len(p) == 0:
	case r.keys != nil:
		n, err = r.readSealed(p)
	case len(r.ahead) > 0:
		n = copy(p, r.ahead)
		r.ahead = r.ahead[n:]
	default:
		n, err = r.receive(p)
	}
	r.rest -= n
	return n, err
}

func (r *frameReader) readSealed(p []byte) (n int, err error) {
	if len(r.opened) == 0 {
		size := min(r.rest, recordBytes)
		if len(p) >= size {
			record, err := r.take(size, p)
			return len(record), err
		}
		if r.opened, err = r.take(size, nil); err != nil {
			return 0, err
		}
	}

	n = copy(p, r.opened)
	r.opened = r.opened[n:]
	return n, nil
}

// take returns the next size bytes, or nil if they have not all arrived. With encryption they are one record, which is
// decrypted into dst, or in place if dst is nil. A result in the reader's buffer is valid until the next call.
func (r *frameReader) take(size int, dst []byte) ([]byte, error) {
	if r.forged != nil {
		return nil, r.forged
	}
	size = r.wireBytes(size)
	if ok, err := r.gather(size); !ok {
		return nil, err
	}
	record := r.ahead[:size]
	r.ahead = r.ahead[size:]
	if r.keys == nil {
		return record, nil
	}

	if dst == nil {
		dst = record
	}
	number := r.keys.Count()
	plaintext, err := r.keys.Open(dst[:0], record)
	if err != nil {
		r.forged = fmt.Errorf("encrypted record %d is %w", number, errForged)
		return nil, r.forged
	}
	return plaintext, nil
}

// gather reads until ahead has size bytes, and reports whether it has.
func (r *frameReader) gather(size int) (bool, error) {
	if len(r.ahead) >= size {
		return true, nil
	}

	// A record begins at the start of the buffer. That moves at most readBytes, once for each record.
	limit := size + readBytes
	if len(r.buffer) < limit {
		r.buffer = make([]byte, max(limit, min(2*len(r.buffer), r.wireBytes(recordBytes)+readBytes)))
	}
	if cap(r.ahead) != len(r.buffer) {
		r.ahead = r.buffer[:copy(r.buffer, r.ahead)]
	}

	for len(r.ahead) < size {
		n, err := r.receive(r.buffer[len(r.ahead):limit])
		if n == 0 {
			return false, err
		}
		r.ahead = r.buffer[:len(r.ahead)+n]
	}
	return true, nil
}

// receive reads from the source. An error that comes with bytes is left for the next call, which meets it again.
func (r *frameReader) receive(p []byte) (int, error) {
	n, err := r.source(p)
	if n == 0 {
		return 0, err
	}
	received()
	r.arrivals.Add(1)
	return n, nil
}

// hasNextFrame reports whether some bytes of the next frame have been read ahead.
func (r *frameReader) hasNextFrame() bool { return r.missing() < 0 }

// missing returns how many bytes of the current frame have not been read from the source. It is negative if the reader
// is beyond that frame.
func (r *frameReader) missing() int { return r.wireBytes(r.rest-len(r.opened)) - len(r.ahead) }

// wireBytes returns how many bytes of the connection carry a header, or a body from the start of a record on.
func (r *frameReader) wireBytes(size int) int {
	if r.keys == nil {
		return size
	}
	records := (size + recordBytes - 1) / recordBytes
	return size + records*keys.TagBytes
}
