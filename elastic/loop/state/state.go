// Package state implements the binary encoding in which models and solvers are saved for joining peers
// and checkpoints. An Encoder writes numbers, names and arrays, followed by a checksum. A Decoder
// reads them, and is safe on damaged input.
//
// This package serves ringrun itself. Training programs do not need to import it.
//
// Integers are little-endian. A name is a uint16 length and its bytes; an array is its elements,
// without a length. Data of unknown length is written in pieces, each prefixed by a uint32 length,
// and ends with a length of 0. The checksum is CRC-32C.
package state

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"hash"
	"hash/crc32"
	"io"
	"slices"

	"github.com/ringrun/ringrun/elastic/loop/array"
)

const (
	// MaxName is how many bytes a name may have.
	MaxName = 1 << 10

	maxPiece = 64 << 10
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// An Encoder writes the parts of a state. After an error it does nothing.
type Encoder struct {
	w   *bufio.Writer
	sum hash.Hash32
	err error
}

// NewEncoder returns an Encoder that has written the magic string and the version to w.
func NewEncoder(w io.Writer, magic string, version uint64) *Encoder {
	sum := crc32.New(castagnoli)
	e := &Encoder{w: bufio.NewWriterSize(io.MultiWriter(w, sum), maxPiece), sum: sum}
	e.Bytes([]byte(magic)...)
	e.Uint(2, version)
	return e
}

// Bytes writes bytes as they are.
func (e *Encoder) Bytes(b ...byte) {
	if e.err == nil {
		_, e.err = e.w.Write(b)
	}
}

// Uint writes the lowest n bytes of x.
func (e *Encoder) Uint(n int, x uint64) {
	e.Bytes(binary.LittleEndian.AppendUint64(e.w.AvailableBuffer(), x)[:n]...)
}

// Name writes a name.
func (e *Encoder) Name(s string) {
	e.Uint(2, uint64(len(s)))
	e.Bytes([]byte(s)...)
}

// Array writes elements.
func (e *Encoder) Array(a array.Array) {
	if e.err == nil {
		e.err = a.Write(e.w)
	}
}

// Pieces calls save and writes its output in length-prefixed pieces.
func (e *Encoder) Pieces(save func(io.Writer) error) error {
	if err := save(pieces{e}); err != nil {
		return err
	}
	e.Uint(4, 0)
	return nil
}

type pieces struct{ e *Encoder }

func (p pieces) Write(b []byte) (int, error) {
	for piece := range slices.Chunk(b, maxPiece) {
		p.e.Uint(4, uint64(len(piece)))
		p.e.Bytes(piece...)
	}
	return len(b), p.e.err
}

// Close writes the checksum of all that was written before, and returns the first
// error.
func (e *Encoder) Close() error {
	if e.err == nil {
		e.err = e.w.Flush()
	}
	e.Uint(4, uint64(e.sum.Sum32()))
	if e.err == nil {
		e.err = e.w.Flush()
	}
	return e.err
}

// A Decoder reads what an Encoder wrote. After an error it returns zeros. It allocates at most a
// few times the size of its input: a corrupt length causes an error at the end of the input.
type Decoder struct {
	r   io.Reader
	sum hash.Hash32
	who string
	bad error
	err error

	lender lender // the source of r, or nil if that cannot lend
}

// A lender is a reader whose contents are in memory already, as after a transfer from other peers.
type lender interface {
	// Lend consumes up to n bytes, and returns their memory, which the caller may keep. It is empty at the end.
	Lend(n int) []byte
}

// NewDecoder returns a Decoder of r. Errors about the content wrap bad; errors of r begin with who.
func NewDecoder(r io.Reader, who string, bad error) *Decoder {
	sum := crc32.New(castagnoli)
	d := &Decoder{r: io.TeeReader(r, sum), sum: sum, who: who, bad: bad}
	d.lender, _ = r.(lender)
	return d
}

// Begin reads the magic string and the version, and fails if they differ from the arguments. hint is
// appended to the error about the magic string.
func (d *Decoder) Begin(magic string, version uint64, hint string) {
	got := make([]byte, len(magic))
	d.Bytes(got)
	if string(got) != magic {
		d.Fail("it begins with %q, expected %q%s", got, magic, hint)
	}
	if v := d.Uint(2); v != version {
		d.Fail("it has format version %d, but this build reads version %d", v, version)
	}
}

// Fail records an error about the content, unless there is an error already.
func (d *Decoder) Fail(format string, args ...any) {
	if d.err == nil {
		d.err = fmt.Errorf("%w: "+format, append([]any{d.bad}, args...)...)
	}
}

// Err returns the first error.
func (d *Decoder) Err() error { return d.err }

// Bytes fills b.
func (d *Decoder) Bytes(b []byte) {
	if d.err == nil {
		_, err := io.ReadFull(d.r, b)
		d.setReadError(err)
	}
	if d.err != nil {
		clear(b)
	}
}

// setReadError records the error of a read.
func (d *Decoder) setReadError(err error) {
	switch {
	case err == nil:
	case errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF):
		d.Fail("it is truncated")
	default:
		d.err = fmt.Errorf("%s: read state: %w", d.who, err)
	}
}

// Uint reads an unsigned integer of n bytes.
func (d *Decoder) Uint(n int) uint64 {
	var b [8]byte
	d.Bytes(b[:n])
	return binary.LittleEndian.Uint64(b[:])
}

// Name reads a name.
func (d *Decoder) Name() string {
	n := d.Uint(2)
	if n > MaxName {
		d.Fail("it has a name of %d bytes, but the limit is %d", n, MaxName)
		return ""
	}
	b := make([]byte, n)
	d.Bytes(b)
	return string(b)
}

// Fill reads all elements of an array.
func (d *Decoder) Fill(a array.Array) {
	if d.err == nil {
		d.setReadError(a.Read(d.r))
	}
}

// Array reads n elements of size bytes.
func (d *Decoder) Array(size, n int) array.Array {
	// n may be corrupt, so memory is allocated only for elements that have arrived.
	var pieces []array.Array
	read := 0
	for read < n && d.err == nil {
		piece := array.New(size, min(n-read, maxPiece/size))
		d.Fill(piece)
		pieces = append(pieces, piece)
		read += piece.Len()
	}

	switch len(pieces) {
	case 0:
		return array.Array{}
	case 1:
		return pieces[0]
	}

	// append would copy all earlier pieces in one call, during which a peer sends no heartbeat.
	a, at := array.New(size, read), 0
	for _, piece := range pieces {
		a.Part(at, at+piece.Len()).CopyFrom(piece)
		at += piece.Len()
	}
	return a
}

// Pieces reads the data that Encoder.Pieces wrote.
func (d *Decoder) Pieces() []byte { return slices.Concat(d.EachPiece()...) }

// EachPiece is Pieces without the copy that joins them.
func (d *Decoder) EachPiece() (out [][]byte) {
	for {
		n := int(d.Uint(4))
		if n > maxPiece {
			d.Fail("it has a piece of %d bytes, but the limit is %d", n, maxPiece)
		}
		if n == 0 || d.err != nil {
			return out
		}
		out = append(out, d.Parts(n)...)
	}
}

// Parts reads n bytes, and returns them in several slices. A state that has come from other peers is not copied.
func (d *Decoder) Parts(n int) (parts [][]byte) {
	for n > 0 && d.err == nil {
		var part []byte
		if d.lender != nil {
			part = d.lender.Lend(n)
			d.sum.Write(part)
		}
		if len(part) == 0 {
			part = make([]byte, min(n, maxPiece))
			d.Bytes(part)
		}

		parts = append(parts, part)
		n -= len(part)
	}
	return parts
}

// Close compares the checksum, and returns the first error.
func (d *Decoder) Close() error {
	want := uint64(d.sum.Sum32())
	if got := d.Uint(4); d.err == nil && got != want {
		d.Fail("its checksum is %#x, expected %#x", got, want)
	}
	return d.err
}
