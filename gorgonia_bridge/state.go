package bridge

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/loop/adapter"
	"github.com/ringrun/ringrun/elastic/loop/state"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/native"
	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

// Saving and loading of a Bridge, for joining peers and checkpoints. The Adapter encodes the parameters;
// this file encodes the solver's state, and decides which of its options survive a resume.

// Save is called by the group to write the parameters and the optimizer state, for checkpoints and joining
// peers. To export a model, use [Bridge.WriteSafetensors]. After the same steps, Save writes the same
// bytes on all peers:
//
//	+--------+---------+-------+----------------------------------+
//	| "RRST" | version | count | count × (name, value)            |  parameters
//	+--------+---------+-------+----------------------------------+
//	| type of the solver | count | count × (name, kind, bits)     |  its numbers
//	+--------------------+-------+--------------------------------+
//	| count | count × (values, values × value)                    |  its values
//	+-------+-----------------------------------------------------+
//	| length | bytes | … | 0 |                                      what it saved,
//	+--------+-------+---+---+                                      if it does
//	| CRC-32C of all the above                       |
//	+------------------------------------------------+
//
// If peers take local steps, the output of local.Outer.Save follows. If the program has wrapped more solvers, their
// states come before the type of the first.
//
//	name   uint16 length, bytes
//	value  uint8 bytes in an element (4: float32, 8: float64), uint8 order
//	       (1: columns first), uint8 dimensions, a uint64 for each, elements
//
// Integers are little-endian: version uint16, counts and lengths uint32, bits
// uint64, kind and values uint8. Load rejects other versions.
func (b *Bridge) Save(w io.Writer) error {
	if err := b.checkState(); err != nil {
		return err
	}
	return b.adapter.Save(w)
}

// Load is called by the group to restore the state that Save wrote, on this peer or another. If the state
// does not match this model and solver, nothing changes. Errors about the content wrap [ErrState].
func (b *Bridge) Load(r io.Reader) error {
	if err := b.checkState(); err != nil {
		return err
	}
	return b.adapter.Load(r)
}

// ErrState reports a saved state that is damaged or does not match this model.
var ErrState = errors.New("bridge: the saved state is damaged or does not match this model")

// write encodes the state of the solver: the options and per-parameter values of a Gorgonia solver,
// or the output of another solver's Save.
func (in *inner) write(e *state.Encoder, params []param) error {
	var numbers []native.Number
	var kept [][]gorgonia.Value
	if in.native != nil {
		var err error
		if kept, err = in.native.Kept(nodesOf(params)); err != nil {
			return fmt.Errorf("bridge: %w", err)
		}
		numbers = in.native.Numbers()
	}
	e.Name(in.typeName())
	e.Uint(4, uint64(len(numbers)))
	for _, n := range numbers {
		e.Name(n.Name)
		e.Bytes(n.Kind)
		e.Uint(8, n.Bits)
	}
	e.Uint(4, uint64(len(kept)))
	for _, values := range kept {
		e.Bytes(byte(len(values)))
		for _, v := range values {
			a, err := elementsOf(v)
			if err != nil {
				return fmt.Errorf("bridge: save state: %w", err)
			}
			d, ok := v.(*tensor.Dense)
			adapter.WriteValue(e, v.Shape(), ok && d.DataOrder().IsColMajor(), a)
		}
	}
	if own := in.state(); own != nil {
		return e.Pieces(own.Save)
	}
	return nil
}

// saveAlone is write with a checksum of its own.
func (in *inner) saveAlone(w io.Writer, params []param) error {
	return encodeAlone(w, func(e *state.Encoder) error { return in.write(e, params) })
}

// encodeAlone puts the output of write between a version and a checksum.
func encodeAlone(w io.Writer, write func(*state.Encoder) error) error {
	e := state.NewEncoder(w, "", 1)
	if err := write(e); err != nil {
		return err
	}
	return e.Close()
}

// loadAlone is the reverse of saveAlone.
func (in *inner) loadAlone(r io.Reader, params []param) error {
	d := state.NewDecoder(r, "bridge", ErrState)
	d.Begin("", 1, "")
	take := in.load(d, d.Name(), params)
	if err := d.Close(); err != nil {
		return err
	}
	return take()
}

// checkState returns an error if the state cannot be saved or loaded.
func (b *Bridge) checkState() error {
	if b.inner.err != nil {
		return b.inner.err
	}
	return b.checkLocal()
}

// load decodes the output of write after the type of the solver; take installs it in the solver.
func (in *inner) load(d *state.Decoder, savedType string, params []param) (take func() error) {
	numbers, kept := in.read(d, savedType, params)
	own := in.state()
	if own == nil {
		return func() error {
			if in.native != nil {
				in.native.SetNumbers(numbers)
				in.native.Keep(nodesOf(params), kept)
			}
			return nil
		}
	}
	saved := d.Pieces()
	return func() error {
		if err := own.Load(bytes.NewReader(saved)); err != nil {
			return fmt.Errorf("%w: %w", ErrState, err)
		}
		return nil
	}
}

// read reads a value of the solver's state. It must have the type and length of p, so damaged input
// cannot make it allocate more; its shape may differ.
func (p param) read(d *state.Decoder, what string) gorgonia.Value {
	shape, colMajor := adapterParams([]param{p})[0].ReadShape(d, what)
	if d.Err() != nil {
		return nil
	}
	v := p.newValue(shape, colMajor)
	a, err := elementsOf(v)
	if err != nil {
		panic(fmt.Sprintf("bridge: made a value that %v", err))
	}
	d.Fill(a)
	return v
}

// read reads the numbers and values of one of Gorgonia's solvers.
func (in *inner) read(d *state.Decoder, savedType string, params []param) (numbers []native.Number, kept [][]gorgonia.Value) {
	values := 0
	if in.native != nil {
		numbers, values = in.native.Numbers(), in.native.Values()
	}
	if savedType != in.typeName() {
		d.Fail("it was saved with solver %q, but this program uses %q", savedType, in.typeName())
	}
	numbers = readNumbers(d, numbers)
	switch n := d.Uint(4); {
	case n == 0 || d.Err() != nil:
	case n != uint64(len(params)) || values == 0:
		d.Fail("it has optimizer state for %d parameters, but the model has %d", n, len(params))
	default:
		kept = readKept(d, params, values)
	}
	return numbers, kept
}

// readNumbers reads numbers with the names and kinds of like.
func readNumbers(d *state.Decoder, like []native.Number) []native.Number {
	if n := d.Uint(4); n != uint64(len(like)) {
		d.Fail("the saved solver has %d settings, but this program's has %d", n, len(like))
	}
	out := make([]native.Number, len(like))
	for i, l := range like {
		out[i] = native.Number{Name: d.Name(), Kind: byte(d.Uint(1)), Bits: d.Uint(8)}
		if n := out[i]; n.Name != l.Name || n.Kind != l.Kind || n.Kind == 'b' && n.Bits > 1 {
			d.Fail("setting %d of the saved solver is %q, kind %q, bits %#x, but this program expects %q, kind %q", i, n.Name, n.Kind, n.Bits, l.Name, l.Kind)
		}
	}
	return out
}

// readKept reads the solver's values for each parameter, which has either none or per of them.
func readKept(d *state.Decoder, params []param, per int) [][]gorgonia.Value {
	out := make([][]gorgonia.Value, len(params))
	for i, p := range params {
		switch n := int(d.Uint(1)); {
		case n == 0 || d.Err() != nil:
		case n != per:
			d.Fail("the saved solver has %d state tensors for %q, expected %d", n, p.name, per)
		default:
			out[i] = make([]gorgonia.Value, per)
			for j := range out[i] {
				out[i][j] = p.read(d, "the optimizer state")
			}
		}
	}
	return out
}

var _ elastic.Resumer = (*Bridge)(nil)

// Resumable is called by the group before it loads a checkpoint. The argument is the digest (the model
// description) of the program that wrote the checkpoint. Resumable returns an error if the parameters or
// the kind of solver differ from this program's.
func (b *Bridge) Resumable(was []byte) error {
	then, err := parseDigest(was)
	if err != nil {
		return err
	}
	now := b.digest()
	kind := func(d digest) digest {
		name, _, _ := strings.Cut(d.Solver, "(")
		return digest{Digest: adapter.Digest{Params: d.Params}, Solver: name}
	}
	if err := kind(then).compare(kind(now), "the checkpoint", "this peer"); err != nil {
		return fmt.Errorf("bridge: %w", err)
	}
	return nil
}

// Resume is called by the group to load a checkpoint. Unlike Load, it keeps the solver options that this
// program has set, such as a new learning rate. The argument was is the digest of the program that wrote
// the checkpoint, or nil. The result changed lists the options that differ from that program's.
func (b *Bridge) Resume(r io.Reader, was []byte) (changed string, err error) {
	var then digest
	if was != nil {
		if then, err = parseDigest(was); err != nil {
			return "", err
		}
	}
	if b.inner.native == nil { // Load does not change the options of other solvers
		if err := b.Load(r); err != nil || was == nil {
			return "", err
		}
		return difference(optionsIn(then.Solver), optionsIn(b.inner.name())), nil
	}
	mine := b.inner.native.Numbers()
	if err := b.Load(r); err != nil {
		return "", err
	}
	saved := b.inner.native.Numbers()
	b.inner.setOptions(mine, saved, then.Told)
	if err := b.adapter.Kept(); err != nil {
		return "", err
	}
	if then.Told == nil {
		then.Told = optionsOf(saved)
	}
	return difference(then.Told, b.inner.options), nil
}

func parseDigest(b []byte) (d digest, err error) {
	if err := json.Unmarshal(b, &d); err != nil {
		return digest{}, fmt.Errorf("bridge: decode the model description in the checkpoint: %w", err)
	}
	return d, nil
}

// optionsIn returns the options in a string such as "Adam(beta1 0.9, rate 0.001)".
func optionsIn(solver string) []string {
	_, options, _ := strings.Cut(strings.TrimSuffix(solver, ")"), "(")
	return strings.Split(options, ", ")
}

// difference formats the options that are in only one of two lists: "rate 0.1 → rate 0.01".
func difference(then, now []string) string {
	less := func(a, b []string) string {
		return strings.Join(slices.DeleteFunc(slices.Clone(a), func(s string) bool { return slices.Contains(b, s) }), ", ")
	}
	if gone, come := less(then, now), less(now, then); gone != come {
		return gone + " → " + come
	}
	return ""
}
