package codec

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math/bits"
	"sync"

	"github.com/klauspost/compress/huff0"
	"github.com/klauspost/compress/zstd"
	"github.com/ringrun/ringrun/allreduce"
)

// Zstd is a lossless codec for every type. It splits the elements into byte planes (the first
// bytes of all elements, then the second bytes, and so on), and compresses each plane separately.
// Floats are first rotated left by one bit, so that the top byte begins with the exponent. Exponent
// planes compress well; the low bits of gradients do not, and such planes are sent unchanged.
// The zero value is ready to use, through a pointer.
//
//	+---------------+-----------------+---------------+-----------------+-- –
//	| length uint32 | bytes 0 of all  | length uint32 | bytes 1 of all  |   …
//	+---------------+-----------------+---------------+-----------------+-- –
//
// Lengths are little-endian. A plane with one byte per element is uncompressed. A shorter
// one is a zstd frame or, if the highest bit of the length is set, only Huffman-coded by huff0:
// exponents have few distinct values, but no repeated sequences for zstd to find.
type Zstd struct {
	once    sync.Once
	encoder *zstd.Encoder
	decoder *zstd.Decoder
	planes  sync.Pool // of *[]byte
	tables  sync.Pool // of *huff0.Scratch
}

const (
	lengthBytes = 4
	huffman     = 1 << 31 // flag in the length
	maxPlane    = 4 << 20 // no frame of a ring is larger
)

// ID returns 2.
func (*Zstd) ID() uint8 { return 2 }

// Name returns "zstd".
func (*Zstd) Name() string { return "zstd" }

// Supports returns true.
func (*Zstd) Supports(allreduce.Type) bool { return true }

// Lossy returns false.
func (*Zstd) Lossy() bool { return false }

// Bound returns the size of n elements if no plane can be compressed.
func (*Zstd) Bound(t allreduce.Type, n int) int { return t.Size() * (lengthBytes + n) }

func (z *Zstd) init() {
	z.once.Do(func() {
		var err error
		z.encoder, err = zstd.NewWriter(nil,
			zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderCRC(false), zstd.WithZeroFrames(true))
		if err == nil {
			z.decoder, err = zstd.NewReader(nil,
				zstd.WithDecoderConcurrency(0), zstd.WithDecodeAllCapLimit(true), zstd.WithDecoderMaxMemory(maxPlane))
		}
		if err != nil {
			panic("codec: zstd options: " + err.Error())
		}
	})
}

// AppendTo splits x into planes and compresses each.
func (z *Zstd) AppendTo(b []byte, x allreduce.Vector) []byte {
	z.init()
	n, size := x.Len(), x.Type().Size()
	planes := z.memory(n * size)
	defer z.planes.Put(&planes)
	split(planes, x)
	for k := range size {
		at := len(b)
		var how uint32
		b, how = z.pack(append(b, 0, 0, 0, 0), planes[k*n:(k+1)*n])
		binary.LittleEndian.PutUint32(b[at:], uint32(len(b)-at-lengthBytes)|how)
	}
	return b
}

// pack appends a plane, compressed by the method that suits its statistics if that makes it
// shorter. It returns the flag for the plane's length: huffman or 0.
func (z *Zstd) pack(b, plane []byte) (packed []byte, how uint32) {
	pairs := collisionRate(plane)
	if pairs > 0.005 && pairs < 0.25 {
		s := z.table()
		defer z.tables.Put(s)
		if p, _, err := huff0.Compress4X(plane, s); err == nil && len(p) < len(plane) {
			return append(b, p...), huffman
		}
	}
	if pairs > 0.005 {
		if p := z.encoder.EncodeAll(plane, b); len(p)-len(b) < len(plane) {
			return p, 0
		}
	}
	return append(b, plane...), 0
}

// Decode decompresses the planes and interleaves them into x.
func (z *Zstd) Decode(x allreduce.Vector, b []byte) error {
	z.init()
	n, size := x.Len(), x.Type().Size()
	planes := z.memory(n * size)
	defer z.planes.Put(&planes)
	for k := range size {
		if len(b) < lengthBytes {
			return fmt.Errorf("codec: zstd: plane %d of %d is missing", k, size)
		}
		length := uint64(binary.LittleEndian.Uint32(b))
		how := length & huffman
		length -= how
		b = b[lengthBytes:]
		if length > uint64(n) || length > uint64(len(b)) {
			return fmt.Errorf("codec: zstd: plane %d declares %d bytes, too many for %d elements or for the %d bytes left", k, length, n, len(b))
		}
		if err := z.unpack(planes[k*n:(k+1)*n], b[:length], how); err != nil {
			return fmt.Errorf("codec: zstd: plane %d: %w", k, err)
		}
		b = b[length:]
	}
	if len(b) > 0 {
		return fmt.Errorf("codec: zstd: %d extra bytes follow the last plane", len(b))
	}
	join(x, planes)
	return nil
}

// unpack is the inverse of pack: it decodes b into plane.
func (z *Zstd) unpack(plane, b []byte, how uint64) (err error) {
	n := len(plane)
	got := b
	switch {
	case how == huffman:
		got, err = z.unpackHuffman(plane, b)
	case len(b) < n:
		got, err = z.decoder.DecodeAll(b, plane[:0:n])
	default:
		copy(plane, b)
	}
	if err == nil && len(got) != n {
		err = fmt.Errorf("decompressed to %d bytes, expected %d", len(got), n)
	}
	return err
}

// unpackHuffman decodes a plane that huff0 has compressed.
func (z *Zstd) unpackHuffman(plane, b []byte) ([]byte, error) {
	if len(plane) == 0 || len(plane) > huff0.BlockSizeMax {
		return nil, errors.New("the plane is empty or too large for Huffman coding")
	}
	s := z.table()
	defer z.tables.Put(s)
	s, b, err := huff0.ReadTable(b, s)
	if err != nil {
		return nil, err
	}
	return s.Decoder().Decompress4X(plane[:0:len(plane)], b)
}

func (z *Zstd) table() *huff0.Scratch {
	if s, ok := z.tables.Get().(*huff0.Scratch); ok {
		return s
	}
	return &huff0.Scratch{Reuse: huff0.ReusePolicyNone}
}

func (z *Zstd) memory(n int) []byte {
	if p, ok := z.planes.Get().(*[]byte); ok && cap(*p) >= n {
		return (*p)[:n]
	}
	return make([]byte, n)
}

// collisionRate estimates from a sample the probability that two bytes of a plane are equal:
// 1/256 if all values are equally frequent, so that it cannot be compressed.
func collisionRate(plane []byte) float64 {
	const some = 4096
	var times [256]int
	n := 0
	for i := 0; i < len(plane); i += 1 + len(plane)/some {
		times[plane[i]]++
		n++
	}
	pairs := 0
	for _, t := range times {
		pairs += t * (t - 1)
	}
	return float64(pairs) / float64(max(1, n*(n-1)))
}

// split writes the planes of x consecutively.
func split(planes []byte, x allreduce.Vector) {
	b, n := x.Bytes(), x.Len()
	if x.Type() == allreduce.Float32 { // as below, and faster
		p0, p1, p2, p3 := planes[:n], planes[n:2*n], planes[2*n:3*n], planes[3*n:4*n]
		for i := range p0 {
			v := bits.RotateLeft32(binary.LittleEndian.Uint32(b[4*i:]), 1)
			p0[i], p1[i], p2[i], p3[i] = byte(v), byte(v>>8), byte(v>>16), byte(v>>24)
		}
		return
	}
	size, turn := x.Type().Size(), rotation(x.Type())
	for k := range size {
		below := (k + size - 1) % size
		for i := range n {
			planes[k*n+i] = b[i*size+k]<<turn | b[i*size+below]>>(8-turn)
		}
	}
}

// join is the inverse of split.
func join(x allreduce.Vector, planes []byte) {
	b, n := x.Bytes(), x.Len()
	if x.Type() == allreduce.Float32 {
		p0, p1, p2, p3 := planes[:n], planes[n:2*n], planes[2*n:3*n], planes[3*n:4*n]
		for i := range p0 {
			v := uint32(p0[i]) | uint32(p1[i])<<8 | uint32(p2[i])<<16 | uint32(p3[i])<<24
			binary.LittleEndian.PutUint32(b[4*i:], bits.RotateLeft32(v, -1))
		}
		return
	}
	size, turn := x.Type().Size(), rotation(x.Type())
	for k := range size {
		above := (k + 1) % size
		for i := range n {
			b[i*size+k] = planes[k*n+i]>>turn | planes[above*n+i]<<(8-turn)
		}
	}
}

// rotation returns by how many bits the elements of a type are rotated left.
func rotation(t allreduce.Type) int {
	switch t {
	case allreduce.Float16, allreduce.BFloat16, allreduce.Float32, allreduce.Float64:
		return 1
	}
	return 0
}
