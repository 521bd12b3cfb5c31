package graph

import (
	"fmt"
	"io"
	"math"
	"net"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/elastic/loop/adapter"
	"github.com/ringrun/ringrun/elastic/loop/state"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/native"
)

// This file saves and loads a solver whose parameters are not known, because the program calls its Step itself. The format
// is that of SaveAlone.

// Saver returns a function that writes the solver with the options that it has now, and the moments that it has then.
func (in *Inner) Saver() func(io.Writer) error {
	var numbers []native.Number
	var kept [][]gorgonia.Value
	if in.Native != nil {
		numbers = in.Native.Numbers()
		kept = in.Native.KeptByPosition()
	}

	writer := Inner{Solver: in.Solver}
	return func(w io.Writer) error {
		return EncodeAlone(w, func(e *state.Encoder) error { return writer.write(e, numbers, kept) })
	}
}

// Restore is the reverse of Saver. The moments of one of Gorgonia's solvers get this engine.
func (in *Inner) Restore(r io.Reader, engine tensor.Engine) error {
	d := state.NewDecoder(r, "bridge", ErrState)
	d.Begin("", 1, "")
	if savedType := d.Name(); savedType != in.TypeName() {
		d.Fail("it was saved with solver %q, but this program uses %q", savedType, in.TypeName())
	}

	var numbers []native.Number
	if in.Native != nil {
		numbers = in.Native.Numbers()
	}
	numbers = readNumbers(d, numbers)

	var kept [][]gorgonia.Value
	for left := d.Uint(4); left > 0 && d.Err() == nil; left-- {
		switch count := int(d.Uint(1)); {
		case count == 0:
			kept = append(kept, nil)
		case in.Native == nil || count != in.Native.Values():
			d.Fail("the saved solver has %d state tensors for a parameter, which does not fit %s", count, in.TypeName())
		default:
			kept = append(kept, []gorgonia.Value{readValue(d, engine), readValue(d, engine)})
		}
	}

	own := in.state()
	var saved net.Buffers
	if own != nil {
		saved = d.EachPiece()
	}
	if err := d.Close(); err != nil {
		return err
	}

	if own == nil {
		in.Native.SetNumbers(numbers)
		in.Native.Keep(nil, kept)
	} else if err := own.Load(&saved); err != nil {
		return fmt.Errorf("%w: %w", ErrState, err)
	}
	return nil
}

// readValue reads what adapter.WriteValue has written.
func readValue(d *state.Decoder, engine tensor.Engine) gorgonia.Value {
	size, order, axes := int(d.Uint(1)), d.Uint(1), d.Uint(1)
	if (size != 4 && size != 8) || order > 1 || axes > adapter.MaxDims {
		d.Fail("a solver's state has %d-byte elements, order %d and %d dimensions", size, order, axes)
		return nil
	}

	shape := make([]int, axes)
	length := uint64(1)
	for i := range shape {
		n := d.Uint(8)
		if n == 0 || n > math.MaxInt/8/length {
			d.Fail("a solver's state has a dimension of size %d", n)
			return nil
		}
		shape[i] = int(n)
		length *= n
	}

	elements := d.Array(size, int(length))
	switch {
	case d.Err() != nil:
		return nil
	case axes == 0 && size == 4:
		return gorgonia.NewF32(elements.F32[0])
	case axes == 0:
		return gorgonia.NewF64(elements.F64[0])
	case order == 1:
		dtype := map[int]tensor.Dtype{4: tensor.Float32, 8: tensor.Float64}[size]
		value := tensor.New(tensor.WithShape(shape...), tensor.Of(dtype), tensor.AsFortran(nil), tensor.WithEngine(engine))
		copy(value.Raw, elements.Bytes())
		return value
	}
	return tensor.New(tensor.WithShape(shape...), tensor.WithBacking(elements.Backing()), tensor.WithEngine(engine))
}
