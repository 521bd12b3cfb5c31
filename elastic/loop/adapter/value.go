package adapter

import (
	"encoding"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"reflect"

	"github.com/ringrun/ringrun/elastic"
)

// StateOf returns an elastic.State for a value of the program; loop.Trainer.Keep lists the types.
func StateOf(what any) (elastic.State, error) {
	switch x := what.(type) {
	case elastic.State:
		return x, nil
	case marshaler:
		return marshaled{x}, nil
	case *int:
		return integer{x}, nil
	case []int:
		return integers(x), nil
	case []float32, []float64:
		return fixed{x}, nil
	case nil:
		return nil, errors.New("the value is nil")
	}
	if k := reflect.TypeOf(what).Kind(); binary.Size(what) <= 0 || k != reflect.Pointer && k != reflect.Slice {
		return nil, fmt.Errorf("%T cannot be saved and restored: expected a []float32, []float64, []int or *int, a pointer to numbers or a struct of them, or a type with the methods Save and Load, or MarshalBinary and UnmarshalBinary", what)
	}
	return fixed{what}, nil
}

// fixed is the State of a value of fixed size, as encoding/binary writes it.
type fixed struct{ at any }

func (f fixed) Save(w io.Writer) error { return binary.Write(w, binary.LittleEndian, f.at) }

// Load changes nothing if the input has the wrong length.
func (f fixed) Load(r io.Reader) error {
	b, err := io.ReadAll(r)
	if err != nil {
		return err
	}
	if n := binary.Size(f.at); len(b) != n {
		return fmt.Errorf("the saved value has %d bytes, expected %d", len(b), n)
	}
	_, err = binary.Decode(b, binary.LittleEndian, f.at)
	return err
}

// An integer is the State of an int, which encoding/binary rejects because its size is not fixed.
type integer struct{ at *int }

func (i integer) Save(w io.Writer) error { return binary.Write(w, binary.LittleEndian, int64(*i.at)) }

func (i integer) Load(r io.Reader) error {
	var x int64
	err := fixed{&x}.Load(r)
	if err == nil {
		*i.at = int(x)
	}
	return err
}

// integers is the State of a slice of int, such as the order of the samples.
type integers []int

func (s integers) Save(w io.Writer) error {
	wide := make([]int64, len(s))
	for i, x := range s {
		wide[i] = int64(x)
	}
	return fixed{wide}.Save(w)
}

func (s integers) Load(r io.Reader) error {
	wide := make([]int64, len(s))
	if err := (fixed{wide}).Load(r); err != nil {
		return err
	}
	for i, x := range wide {
		s[i] = int(x)
	}
	return nil
}

type marshaler interface {
	encoding.BinaryMarshaler
	encoding.BinaryUnmarshaler
}

type marshaled struct{ marshaler }

func (m marshaled) Save(w io.Writer) error {
	b, err := m.MarshalBinary()
	if err == nil {
		_, err = w.Write(b)
	}
	return err
}

func (m marshaled) Load(r io.Reader) error {
	b, err := io.ReadAll(r)
	if err == nil {
		err = m.UnmarshalBinary(b)
	}
	return err
}
