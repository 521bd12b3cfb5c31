package secure

import (
	"encoding/binary"
	"fmt"

	"github.com/ringrun/ringrun/allreduce"
)

// Masked words do not compress, as open gradients do. But among few peers the sum of float32 values needs only the low
// narrowBits of each word, and still resolves the largest element as finely as its own mantissa does.
const (
	narrowBits      = 28
	mostNarrowPeers = 7
)

// narrow is the allreduce.Codec that sends only those bits, two words in seven bytes. It is lossless modulo 2²⁸.
type narrow struct{}

func init() { allreduce.RegisterCodec(narrow{}) }

func (narrow) ID() uint8                         { return 127 }
func (narrow) Name() string                      { return "masked" }
func (narrow) Supports(t allreduce.Type) bool    { return t == allreduce.Uint32 }
func (narrow) Lossy() bool                       { return false }
func (narrow) Bound(_ allreduce.Type, n int) int { return n/2*7 + n%2*4 }

func (narrow) AppendTo(b []byte, x allreduce.Vector) []byte {
	words := allreduce.Elements[uint32](x)
	for ; len(words) >= 2; words = words[2:] {
		first, second := words[0]&(1<<narrowBits-1), words[1]
		b = binary.LittleEndian.AppendUint32(b, first|second<<narrowBits)
		b = append(b, byte(second>>4), byte(second>>12), byte(second>>20))
	}
	if len(words) > 0 {
		b = binary.LittleEndian.AppendUint32(b, words[0]&(1<<narrowBits-1))
	}
	return b
}

func (c narrow) Decode(x allreduce.Vector, b []byte) error {
	if len(b) != c.Bound(x.Type(), x.Len()) {
		return fmt.Errorf("secure: received %d bytes, which is the wrong size for %d masked words", len(b), x.Len())
	}

	words := allreduce.Elements[uint32](x)
	for ; len(words) >= 2; words, b = words[2:], b[7:] {
		words[0] = binary.LittleEndian.Uint32(b) & (1<<narrowBits - 1)
		words[1] = binary.LittleEndian.Uint32(b[3:]) >> 4
	}
	if len(words) > 0 {
		words[0] = binary.LittleEndian.Uint32(b)
	}
	return nil
}
