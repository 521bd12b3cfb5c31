package allreduce

import (
	"encoding/binary"
	"fmt"
)

// This file has the interface of codecs, which package codec implements, and the functions by which
// flows encode and decode the body of a frame: a count of elements, then the codec's bytes.

// A Codec writes elements into frames and reads them back. It is used by
// several goroutines at once.
//
// Decoders meet bytes from the network: they check every size before they take
// memory, and whatever they are given they return, with an error if need be.
type Codec interface {
	// ID identifies the codec on the wire: 0 is Raw, those of package codec follow;
	// codecs of others begin at 128.
	ID() uint8
	// Name is what a user calls it.
	Name() string
	// Supports reports whether the codec takes elements of this type. Vectors
	// of other types go raw.
	Supports(t Type) bool
	// Lossy reports whether Decode may return something else than was encoded.
	// Encoding again what was decoded must give the same elements.
	Lossy() bool
	// Bound returns the largest size of n encoded elements. It grows with n.
	Bound(t Type, n int) int
	// AppendTo appends the encoded elements of x to b.
	AppendTo(b []byte, x Vector) []byte
	// Decode reads exactly as many elements as x has into x. The whole of b
	// belongs to them. After an error the elements of x are undefined.
	Decode(x Vector, b []byte) error
}

// Raw sends elements as they lie in memory.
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
		return fmt.Errorf("allreduce: %d bytes for %d %v", len(b), x.Len(), x.Type())
	}
	copy(x.Bytes(), b)
	return nil
}

// codecNames are those of the codecs that ErrMismatch can name, by ID.
var codecNames = map[uint8]string{Raw.ID(): Raw.Name()}

// RegisterCodec lets ErrMismatch call a codec by its name. It is called from init
// functions.
func RegisterCodec(c Codec) { codecNames[c.ID()] = c.Name() }

func codecName(id uint8) string {
	if name, ok := codecNames[id]; ok {
		return name
	}
	return fmt.Sprintf("codec %d", id)
}

// countBytes is the size of the number of elements before encoded ones.
const countBytes = 4

// takeEncoded is takeRaw of encoded elements. It returns how they go on as well.
func (f *ringFlow) takeEncoded(g hop, x Vector, length int, b body) (segment, int, error) {
	n, err := f.w.count(x, length, b)
	if err != nil {
		return segment{}, 0, err
	}
	buffers, codec := &f.w.e.buffers, f.w.codec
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
		f.w.reduction.Merge(x.Bytes(), dec, g.final)
	}
	buffers.Put(dec)
	buffers.Put(enc)
	return segment{encode: true, adopt: g.final && codec.Lossy()}, n, err
}

// count reads how many elements are encoded, and checks that they can be.
func (w *Work) count(x Vector, length int, b body) (int, error) {
	if most := w.e.ring.FrameBytes(); length < countBytes || length > most {
		return 0, fmt.Errorf("%d bytes of encoded elements, want %d to %d", length, countBytes, most)
	}
	var p [countBytes]byte
	if err := b.fill(p[:]); err != nil {
		return 0, err
	}
	n := binary.LittleEndian.Uint32(p[:])
	if uint64(n) > uint64(x.len) {
		return 0, fmt.Errorf("%d encoded elements, want at most %d", n, x.len)
	}
	if most := w.codec.Bound(x.typ, int(n)); length-countBytes > most {
		return 0, fmt.Errorf("%d bytes for %d encoded elements, want at most %d", length-countBytes, n, most)
	}
	return int(n), nil
}

// write returns what is sent as the body of a segment of the vector.
func (w *Work) write(s *segment) []byte {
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

// readBack decodes what this peer has encoded, behind the number of its elements.
func (w *Work) readBack(x Vector, b []byte) {
	if err := w.codec.Decode(x, b[countBytes:]); err != nil {
		panic(fmt.Sprintf("allreduce: codec %s cannot read what it wrote: %v", w.codec.Name(), err))
	}
}
