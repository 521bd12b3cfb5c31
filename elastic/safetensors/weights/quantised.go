package weights

import (
	"cmp"
	"fmt"
	"io"
	"slices"

	"github.com/ringrun/ringrun/allreduce/codec"
	"github.com/ringrun/ringrun/elastic/safetensors"
)

// Quantisation, for the Form I8: a matrix is stored as integers and their scales. The package comment has
// the format. quantised writes it, and an int8Reader reads it, and the layouts of other programs that
// layout.go lists.

const (
	scaleSuffix = "_scale"
	groupLen    = 256 // elements of a row that share a scale, as in codec.Int8
)

// useFloats is the remedy for integers that are not read.
const useFloats = "save the model with floats"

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
	doubt    string // see Weight.Doubt
}

// openQuantised finds and validates the scales of an I8 tensor, and returns a reader of the weight. own has the names
// of the model's weights, if they are known.
func openQuantised(f *safetensors.File, t safetensors.Tensor, own map[string]bool) (*int8Reader, error) {
	doubt, err := checkModifiers(f, t, own)
	if err != nil {
		return nil, err
	}

	s, ok := f.Tensor(t.Name + scaleSuffix)
	if !ok || t.Len() == 0 {
		return nil, fmt.Errorf("%s: tensor %v has integers, but the file has no scales %q for them: %s", f.Name(), t, t.Name+scaleSuffix, useFloats)
	}
	l, ok := layoutOf(t, s)
	if !ok {
		return nil, fmt.Errorf("%s: tensor %v has the scales of %v in an unsupported or ambiguous shape: "+
			"expected [1], [rows 1], [1 columns] or [rows groups] with groups of unambiguous length; otherwise %s", f.Name(), s, t, useFloats)
	}

	integers, err := f.Reader(t.Name)
	if err != nil {
		return nil, err
	}
	scales, err := openFloats(f, s.Name)
	if err != nil {
		return nil, err
	}
	return &int8Reader{layout: l, integers: integers, scales: scales, doubt: cmp.Or(doubt, l.doubt(t, s))}, nil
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
