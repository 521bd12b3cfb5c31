package allreduce

import (
	"encoding/binary"
	"fmt"
)

// The Codec interface, which package codec implements, and the functions by which collectives encode
// and decode the body of a frame: a 4-byte count of elements, followed by the codec's bytes.

// A Codec encodes elements for the wire and decodes them. It must be safe for
// concurrent use.
//
// Decode gets untrusted bytes from the network. It must check every size before it
// allocates, and return an error for bad input rather than panic or hang.
type Codec interface {
	// ID identifies the codec on the wire: 0 is Raw, those of package codec follow;
	// third-party codecs begin at 128.
	ID() uint8
	// Name is the name by which users select the codec.
	Name() string
	// Supports reports whether the codec takes elements of this type. Vectors
	// of other types are sent raw.
	Supports(t Type) bool
	// Lossy reports whether Decode may return other values than were encoded.
	// Encoding and decoding those values again must not change them.
	Lossy() bool
	// Bound returns the largest size of n encoded elements. It grows with n.
	Bound(t Type, n int) int
	// AppendTo appends the encoded elements of x to b.
	AppendTo(b []byte, x Vector) []byte
	// Decode decodes exactly x.Len() elements into x, and must consume all of b.
	// After an error the elements of x are undefined.
	Decode(x Vector, b []byte) error
}

// Raw sends elements unencoded, in their memory layout.
var Raw Codec = raw{}

type raw struct{}

func (raw) ID() uint8               { return 0 }
func (raw) Name() string            { return "raw" }
func (raw) Supports(Type) bool      { return true }
func (raw) Lossy() bool             { return false }
func (raw) Bound(t Type, n int) int { return n * t.Size() }

func (raw) AppendTo(b []byte, x Vector) []byte { return append(b, x.Bytes()...) }

func (raw) Decode(x Vector, b []byte) error {
	if len(b) != len(x.Bytes()) {
		return fmt.Errorf("allreduce: %d bytes is the wrong length for %d %v elements", len(b), x.Len(), x.Type())
	}
	copy(x.Bytes(), b)
	return nil
}

// codecNames maps IDs to names, for the text of ErrMismatch.
var codecNames = map[uint8]string{Raw.ID(): Raw.Name()}

// RegisterCodec makes ErrMismatch print the codec's name instead of its ID. Call it
// from an init function.
func RegisterCodec(c Codec) { codecNames[c.ID()] = c.Name() }

func codecName(id uint8) string {
	if name, ok := codecNames[id]; ok {
		return name
	}
	return fmt.Sprintf("codec %d", id)
}

// countBytes is the size of the element count that precedes encoded elements.
const countBytes = 4

// takeEncoded is takeRaw for encoded elements. It also returns the segment that forwards them.
func (f *ringFlow) takeEncoded(g hop, x Vector, length int, b body) (segment, int, error) {
	n, err := f.work.readCount(x, length, b)
	if err != nil {
		return segment{}, 0, err
	}
	buffers, codec := &f.work.e.buffers, f.work.codec
	enc := buffers.Get(length)
	binary.LittleEndian.PutUint32(enc, uint32(n))
	if err := b.fill(enc[countBytes:]); err != nil {
		return segment{}, 0, err
	}
	x = x.Slice(0, n)
	if !g.merge {
		err := codec.Decode(x, enc[countBytes:])
		return segment{body: enc, pooled: true}, n, err
	}
	dec := buffers.Get(n * x.typ.Size())
	if err = codec.Decode(over(dec, x.typ, n), enc[countBytes:]); err == nil {
		f.work.reduction.Merge(x.Bytes(), dec, g.final)
	}
	buffers.Put(dec)
	buffers.Put(enc)
	return segment{encode: true, adopt: g.final && codec.Lossy()}, n, err
}

// readCount reads the element count of an encoded frame, and validates it against x and length.
func (w *Work) readCount(x Vector, length int, b body) (int, error) {
	if most := w.e.ring.FrameBytes(); length < countBytes || length > most {
		return 0, fmt.Errorf("received %d bytes of encoded elements, expected %d to %d", length, countBytes, most)
	}
	var p [countBytes]byte
	if err := b.fill(p[:]); err != nil {
		return 0, err
	}
	n := binary.LittleEndian.Uint32(p[:])
	if uint64(n) > uint64(x.len) {
		return 0, fmt.Errorf("received %d encoded elements, expected at most %d", n, x.len)
	}
	if most := w.codec.Bound(x.typ, int(n)); length-countBytes > most {
		return 0, fmt.Errorf("received %d bytes for %d encoded elements, expected at most %d", length-countBytes, n, most)
	}
	return int(n), nil
}

// frameBody returns the bytes to send for a segment of the vector. It scales and encodes them
// as the segment asks, and stores the codec's residual in w.rest.
func (w *Work) frameBody(s *segment) []byte {
	if s.fresh && w.from.len > 0 {
		return w.from.Slice(s.lo, s.hi).Bytes()
	}

	x := w.x.Slice(s.lo, s.hi)
	if s.fresh {
		w.reduction.Enter(x.Bytes())
	}
	if !s.encode {
		return x.Bytes()
	}
	b := w.e.buffers.Get(countBytes + w.codec.Bound(x.typ, x.len))
	b = binary.LittleEndian.AppendUint32(b[:0], uint32(x.len))
	b = w.codec.AppendTo(b, x)
	s.pooled = true
	if w.rest.len > 0 {
		rest := w.rest.Slice(s.lo, s.hi)
		w.readBack(rest, b)
		w.reduction.Rest(rest.Bytes(), x.Bytes())
	}
	if s.adopt {
		w.readBack(x, b)
	}
	return b
}

// readBack decodes into x a body that this peer has encoded.
func (w *Work) readBack(x Vector, b []byte) {
	if err := w.codec.Decode(x, b[countBytes:]); err != nil {
		panic(fmt.Sprintf("allreduce: codec %s cannot read what it wrote: %v", w.codec.Name(), err))
	}
}
