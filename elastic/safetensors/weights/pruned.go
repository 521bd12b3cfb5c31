package weights

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"math"
	"strings"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic/safetensors"
)

// Magnitude pruning, for Form.Keep: a matrix is stored as its largest elements and a bitmask of their
// positions. The package comment has the format. pruned writes it, and a prunedReader reads it.

// pruned returns the four tensors that store t. The elements and the bitmask are computed from the
// weights as they are written, so no copy is needed.
func (f Form) pruned(t Tensor) []safetensors.Part {
	least, as := f.threshold(t), f.typeOf(t)
	length := t.Shape[len(t.Shape)-1]
	offsets, total := t.offsets(length, least)
	shape := make([]int64, len(t.Shape))
	for i, n := range t.Shape {
		shape[i] = int64(n)
	}
	compressedName, bitmaskName, offsetsName, shapeName := prunedNames(t.Name)
	return []safetensors.Part{
		safetensors.Of(shapeName, shape),
		safetensors.Of(offsetsName, offsets),
		{
			Tensor: safetensors.Tensor{Name: compressedName, Type: as, Shape: []int{total}},
			Write:  func(w io.Writer) error { return t.writeKept(w, as, least) },
		}, {
			Tensor: safetensors.Tensor{Name: bitmaskName, Type: safetensors.U8, Shape: []int{len(offsets), (length + 7) / 8}},
			Write:  func(w io.Writer) error { return t.writeMask(w, length, least) },
		},
	}
}

// prunedNames returns the names of these tensors.
func prunedNames(name string) (compressed, bitmask, offsets, shape string) {
	name = strings.TrimSuffix(name, ".weight")
	return name + ".compressed", name + ".bitmask", name + ".row_offsets", name + ".shape"
}

// offsets returns the number of kept elements before each row, and in total.
func (t Tensor) offsets(length int, least uint32) (before []int64, total int) {
	for x, begins := range t.rows(length) {
		if begins {
			before = append(before, int64(total))
		}
		for v := range float32s(x) {
			if magnitude(v) >= least {
				total++
			}
		}
	}
	return before, total
}

// magnitude returns the bits of a float without its sign. They sort like the absolute values.
func magnitude(x float32) uint32 { return math.Float32bits(x) &^ (1 << 31) }

// threshold returns the magnitude of the smallest element that is kept. It is a radix select: one
// histogram finds the upper 16 bits, and a second one the lower 16.
func (f Form) threshold(t Tensor) uint32 {
	keep := int(math.Ceil(f.Keep * float64(t.Len())))
	upper, more := t.count(keep, func(m uint32) (uint32, bool) { return m >> 16, true })
	lower, _ := t.count(keep-more, func(m uint32) (uint32, bool) { return m & 0xffff, m>>16 == upper })
	return max(upper<<16|lower, 1) // zeros are never kept
}

// count makes a histogram of number(magnitude) over all elements. It returns the greatest n such that
// at least atLeast elements have a number of n or more, and how many have more than n.
func (t Tensor) count(atLeast int, number func(magnitude uint32) (n uint32, counts bool)) (n uint32, above int) {
	counts := make([]int, 1<<16)
	for x := range t.pieces() {
		for v := range float32s(x) {
			if n, ok := number(magnitude(v)); ok {
				counts[n]++
			}
		}
	}
	for i := len(counts) - 1; i > 0; i-- {
		if above+counts[i] >= atLeast {
			return uint32(i), above
		}
		above += counts[i]
	}
	return 0, above
}

func (t Tensor) writeKept(w io.Writer, as safetensors.Type, least uint32) error {
	var b []byte
	some := make([]float64, 0, pieceLen)
	for x := range t.pieces() {
		some = some[:0]
		for i := range x.Len() {
			if v := element(x, i); magnitude(float32(v)) >= least {
				some = append(some, v)
			}
		}
		b = appendAs(b[:0], as, allreduce.Of(some))
		if _, err := w.Write(b); err != nil {
			return err
		}
	}
	return nil
}

// element returns element i of x as float64.
func element(x allreduce.Vector, i int) float64 {
	if x.Type() == allreduce.Float64 {
		return allreduce.Elements[float64](x)[i]
	}
	return float64(allreduce.Elements[float32](x)[i])
}

func (t Tensor) writeMask(w io.Writer, length int, least uint32) error {
	b := make([]byte, pieceLen/8)
	for x := range t.rows(length) {
		clear(b)
		i := 0
		for v := range float32s(x) {
			if magnitude(v) >= least {
				b[i/8] |= 1 << (i % 8)
			}
			i++
		}
		if _, err := w.Write(b[:(i+7)/8]); err != nil {
			return err
		}
	}
	return nil
}

// A prunedReader reads a pruned weight: the elements that were kept, and zeros between them.
type prunedReader struct {
	values   *floats
	mask     *bufio.Reader
	length   int // of a row
	at, left int // position in the row; elements left in the tensor
	bits     byte
}

// openPruned opens the tensors of a pruned weight.
func openPruned(f *safetensors.File, name string) (_ *prunedReader, shape []int, err error) {
	compressed, bitmask, _, shapeName := prunedNames(name)
	sizes, err := safetensors.Elements[int64](f, shapeName)
	if err != nil {
		return nil, nil, err
	}
	total, length := 1, 1
	for _, n := range sizes {
		if n < 1 || n > int64(math.MaxInt/total) {
			return nil, nil, fmt.Errorf("%s: tensor %q specifies the invalid shape %v", f.Name(), shapeName, sizes)
		}
		length = int(n)
		total *= length
		shape = append(shape, length)
	}
	if m, ok := f.Tensor(bitmask); !ok || m.Type != safetensors.U8 || m.Len() != total/length*((length+7)/8) {
		return nil, nil, fmt.Errorf("%s: tensor %q is not a bitmask for the shape %v", f.Name(), bitmask, shape)
	}
	values, err := openFloats(f, compressed)
	if err != nil {
		return nil, nil, err
	}
	mask, err := f.Reader(bitmask)
	return &prunedReader{values: values, mask: bufio.NewReader(mask), length: length, left: total}, shape, err
}

func (m *prunedReader) read(x []float64) (err error) {
	clear(x)
	for i := range x {
		if m.at%8 == 0 {
			if m.bits, err = m.mask.ReadByte(); err != nil {
				return err
			}
		}
		if m.bits>>(m.at%8)&1 == 1 {
			if err := m.values.read(x[i : i+1]); err != nil {
				return fmt.Errorf("%w: its bitmask marks more elements than are stored", err)
			}
		}
		if m.at++; m.at == m.length {
			m.at = 0
		}
	}
	if m.left -= len(x); m.left == 0 && !m.values.ended() {
		return errors.New("has more stored elements than its bitmask marks")
	}
	return nil
}
