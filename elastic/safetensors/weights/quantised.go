package weights

import (
	"fmt"
	"io"
	"math/bits"
	"slices"

	"github.com/ringrun/ringrun/allreduce/codec"
	"github.com/ringrun/ringrun/elastic/safetensors"
)

// Quantisation, for the Form I8: a matrix is stored as integers and their scales. The package comment has
// the format. quantised writes it, and an int8Reader reads it, and those layouts of other programs that
// their shapes leave no doubt about.

const (
	scaleSuffix = "_scale"
	groupLen    = 256 // elements of a row that share a scale, as in codec.Int8
)

// quantised returns the scales and the integers of a matrix. Each of the two tensors encodes the matrix
// as it is written, which doubles the work but needs no copy.
func quantised(t Tensor) []safetensors.Part {
	rows := t.Shape[0]
	length := t.Len() / max(rows, 1)
	encode := func(part func(b []byte, n int) []byte) func(io.Writer) error {
		return func(w io.Writer) error {
			var b []byte
			for x := range t.rows(length) {
				b = codec.Int8{}.AppendTo(b[:0], x)
				if _, err := w.Write(part(b, x.Len())); err != nil {
					return err
				}
			}
			return nil
		}
	}
	return []safetensors.Part{{
		Tensor: safetensors.Tensor{Name: t.Name + scaleSuffix, Type: safetensors.F32, Shape: []int{rows, groups(length)}},
		Write:  encode(func(b []byte, n int) []byte { return b[:len(b)-n] }),
	}, {
		Tensor: safetensors.Tensor{Name: t.Name, Type: safetensors.I8, Shape: t.Shape},
		Write:  encode(func(b []byte, n int) []byte { return b[len(b)-n:] }),
	}}
}

func groups(length int) int { return (length + groupLen - 1) / groupLen }

// An int8Reader reads a quantised weight, from its integers and their scales in parallel.
type int8Reader struct {
	layout
	integers io.Reader
	scales   *floats
	row      []float64 // the scales of the current row
	at       int       // in the row
	b        []byte
}

// A layout says which integers a scale belongs to.
type layout struct {
	length, group int  // elements per row, and per scale
	shared        bool // all rows have the same scales
}

// openQuantised finds and validates the scales of an I8 tensor, and returns a reader of the weight.
func openQuantised(f *safetensors.File, t safetensors.Tensor) (*int8Reader, error) {
	const remedy = "save the model with floats"
	s, ok := f.Tensor(t.Name + scaleSuffix)
	if other, what := unsupported(f, t, s); what != "" {
		return nil, fmt.Errorf("%s: tensor %v has %s in %v, which are not read: %s", f.Name(), t, what, other, remedy)
	}
	if !ok || t.Len() == 0 {
		return nil, fmt.Errorf("%s: tensor %v has integers and no %q beside it: %s", f.Name(), t, t.Name+scaleSuffix, remedy)
	}
	l, ok := layoutOf(t, s)
	if !ok {
		return nil, fmt.Errorf("%s: tensor %v does not have the scales of %v in a shape that tells which integers each belongs to: "+
			"want [1], [rows 1], [1 columns] or [rows groups] with groups of a certain length, or %s", f.Name(), s, t, remedy)
	}
	integers, err := f.Reader(t.Name)
	if err != nil {
		return nil, err
	}
	scales, err := openFloats(f, s.Name)
	return &int8Reader{layout: l, integers: integers, scales: scales}, err
}

// unsupported returns a tensor beside t and its scales s that changes what the integers mean, and what it has.
func unsupported(f *safetensors.File, t, s safetensors.Tensor) (_ safetensors.Tensor, what string) {
	for _, u := range []struct {
		suffix, what string
		vague        bool // a weight of its own may have this name: it counts only in the shape of the scales
	}{
		{"_g_idx", "the groups of its columns", false},
		{"_scale_inv", "inverse scales", false},
		{"_global_scale", "further scales", false},
		{"_zero_point", "zero points", false},
		{"_zeros", "zero points", true},
		{"_zero", "zero points", true},
		{"_zp", "zero points", true},
		{"_offset", "zero points", true},
	} {
		if other, ok := f.Tensor(t.Name + u.suffix); ok && (!u.vague || slices.Equal(other.Shape, s.Shape)) {
			return other, u.what
		}
	}
	return safetensors.Tensor{}, ""
}

// layoutOf infers from their shapes how the scales s belong to the integers t. ok is false unless that is
// certain: scales [n] of a square matrix may be of rows or of columns, and those of blocks do not tell the
// size of a block.
func layoutOf(t, s safetensors.Tensor) (_ layout, ok bool) {
	if s.Len() == 1 {
		return layout{length: t.Len(), group: t.Len()}, true
	}
	if s.Len() == 0 || len(t.Shape) == 0 {
		return layout{}, false
	}
	last := len(t.Shape) - 1
	rows, length, columns := t.Shape[0], t.Len()/t.Shape[0], t.Shape[last]
	switch {
	case slices.Equal(s.Shape, []int{rows, groups(length)}): // as quantised writes them
		return layout{length: length, group: groupLen}, true
	case s.Shape[0] == rows && s.Len() == rows: // one for each row
		return layout{length: length, group: length}, len(s.Shape) > 1 || !slices.Contains(t.Shape[1:], rows)
	case len(s.Shape) != len(t.Shape):
		return layout{}, false
	case s.Shape[last] == columns && s.Len() == columns: // one for each column
		return layout{length: columns, group: 1, shared: true}, true
	}
	group, ok := groupOf(columns, s.Shape[last])
	return layout{length: columns, group: group}, ok && slices.Equal(s.Shape[:last], t.Shape[:last])
}

// groupOf returns the length of n equal groups in a row. ok is false if there are none, or if groups of a
// usual length, a power of two from 32 on, with a shorter one at the end, would be as many: 784 elements
// are 7 groups of 112, but also of 128.
func groupOf(length, n int) (group int, ok bool) {
	if length%n != 0 {
		return 0, false
	}
	group = length / n
	usual := max(32, 1<<bits.Len(uint(group-1)))
	return group, n == 1 || usual == group || (length+usual-1)/usual != n
}

func (s *int8Reader) read(x []float64) error {
	s.b = slices.Grow(s.b[:0], len(x))[:len(x)]
	if _, err := io.ReadFull(s.integers, s.b); err != nil {
		return err
	}
	for i, q := range s.b {
		if s.at == 0 {
			if err := s.beginRow(); err != nil {
				return err
			}
		}
		x[i] = float64(float32(int8(q)) * float32(s.row[s.at/s.group]))
		if s.at++; s.at == s.length {
			s.at = 0
		}
	}
	return nil
}

// beginRow reads the scales of the next row, unless it shares those of the first.
func (s *int8Reader) beginRow() error {
	if s.row == nil {
		s.row = make([]float64, (s.length+s.group-1)/s.group)
	} else if s.shared {
		return nil
	}
	return s.scales.read(s.row)
}
