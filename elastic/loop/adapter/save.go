package adapter

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/loop/array"
	"github.com/ringrun/ringrun/elastic/loop/state"
)

// Saving and loading of the training state, which a joining peer receives from the others and which
// checkpoints store. Adapter.Save and Load cover the parameters and the optimizer; Items covers extra
// values that the program has registered. Package state provides the encoding.

const (
	stateMagic   = "RRST"
	stateVersion = 1

	// MaxDims is how many dimensions a parameter may have.
	MaxDims = 16
)

// Save writes the parameters and the state of the optimizer. After the same steps it writes the same
// bytes on all peers.
//
//	+--------+---------+-------+----------------------------------+
//	| "RRST" | version | count | count × (name, value)            |  parameters
//	+--------+---------+-------+----------------------------------+
//	| what Framework.Keep writes                                  |
//	+------------------------------+------------------------------+
//	| CRC-32C of all the above     |
//	+------------------------------+
//
// If peers take local steps, the output of local.Outer.Save follows.
//
//	name   uint16 length, bytes
//	value  uint8 bytes in an element (4: float32, 8: float64), uint8 order
//	       (1: columns first), uint8 dimensions, a uint64 for each, elements
//
// Integers are little-endian: version uint16, count uint32. Load rejects other versions.
func (a *Adapter) Save(w io.Writer) error {
	l, err := a.local()
	if err != nil {
		return err
	}
	elastic.AnchorParams(w)
	e := state.NewEncoder(w, stateMagic, stateVersion)
	all := a.all()
	values, err := a.weights(len(all))
	if err != nil {
		return err
	}
	e.Uint(4, uint64(len(all)))
	for i, p := range all {
		if l != nil && i < len(a.Params) {
			values[i] = l.global(i)
		}
		e.Name(p.Name)
		WriteValue(e, p.Shape, p.ColMajor, values[i])
	}
	if l != nil {
		err = l.keep(e)
	} else {
		err = a.framework.Keep(e)
	}
	if err != nil {
		return err
	}
	if err := e.Close(); err != nil {
		return fmt.Errorf("%s: save state: %w", a.Who, err)
	}
	if l != nil {
		return l.outer.Save(w)
	}
	return nil
}

// WriteValue writes type, order and shape, then the elements.
func WriteValue(e *state.Encoder, shape []int, colMajor bool, v array.Array) {
	order := byte(0)
	if colMajor {
		order = 1
	}
	e.Bytes(byte(v.Size()), order, byte(len(shape)))
	for _, d := range shape {
		e.Uint(8, uint64(d))
	}
	e.Array(v)
}

// Load restores the state that Save wrote, on this peer or another. If it does not match this model and
// program, nothing changes. Errors about the content wrap Config.Bad.
func (a *Adapter) Load(r io.Reader) error {
	l, err := a.local()
	if err != nil {
		return err
	}
	d := state.NewDecoder(r, a.Who, a.Bad)
	d.Begin(stateMagic, stateVersion, "")
	values := a.readParams(d)
	take := a.framework.Take(d)
	if err := d.Close(); err != nil {
		return err
	}
	set := func() error {
		if err := take(); err != nil { // first, because it may reject the state
			return err
		}
		return a.setParams(values)
	}
	if l != nil {
		return l.load(r, set)
	}
	return set()
}

// LoadParams is Load for the parameters alone. It does not verify the checksum, which comes after the optimizer's state.
func (a *Adapter) LoadParams(r io.Reader) error {
	d := state.NewDecoder(r, a.Who, a.Bad)
	d.Begin(stateMagic, stateVersion, "")
	values := a.readParams(d)
	if err := d.Err(); err != nil {
		return err
	}
	return a.setParams(values)
}

func (a *Adapter) setParams(values []net.Buffers) error {
	weights, err := a.weights(len(values))
	for i, w := range weights {
		if err := w.Read(&values[i]); err != nil {
			return err
		}
	}
	return err
}

// replaceValues is the trial.Model of an Adapter.
func (a *Adapter) replaceValues(values map[int][]byte) error {
	// A framework with its own copy of the weights takes them again only after a load.
	var kept bytes.Buffer
	if err := a.saveOptimizer(&kept); err != nil {
		return err
	}
	if err := a.loadOptimizer(&kept); err != nil {
		return err
	}

	weights, err := a.weights(len(a.all()))
	for i, w := range weights {
		if elements, ok := values[i]; ok && err == nil {
			err = w.Read(bytes.NewReader(elements))
		}
	}
	return err
}

// readParams returns the encoded elements of each parameter.
func (a *Adapter) readParams(d *state.Decoder) []net.Buffers {
	all := a.all()
	if n := d.Uint(4); n != uint64(len(all)) {
		d.Fail("it has %d parameters, but the model has %d", n, len(all))
	}
	values := make([]net.Buffers, len(all))
	for i, p := range all {
		if name := d.Name(); name != p.Name {
			d.Fail("parameter %d is %q, but in the model it is %q", i, name, p.Name)
		}
		shape, colMajor := p.ReadShape(d, "the value")
		if d.Err() == nil && (!slices.Equal(shape, p.Shape) || colMajor != p.ColMajor) {
			d.Fail("parameter %q has the shape %v (column-major: %t), but in the model it has %v (column-major: %t)", p.Name, dims(shape), colMajor, dims(p.Shape), p.ColMajor)
		}
		values[i] = d.Parts(p.Size * p.Len())
	}
	return values
}

// ReadShape reads the header that WriteValue writes before the elements. The value must have the type
// and length of p; its shape may differ, because some optimizers reshape their state.
func (p Param) ReadShape(d *state.Decoder, what string) (shape []int, colMajor bool) {
	size, order, axes := d.Uint(1), d.Uint(1), d.Uint(1)
	if d.Err() == nil && (size != uint64(p.Size) || order > 1 || axes > MaxDims || (axes == 0) != p.scalar()) {
		d.Fail("%s of %q has %d-byte elements, order %d and %d dimensions; the parameter is %v of %s", what, p.Name, size, order, axes, dims(p.Shape), p.typeName())
	}
	if d.Err() != nil {
		return nil, false
	}
	shape, left := make([]int, axes), uint64(p.Len())
	for i := range shape {
		n := d.Uint(8)
		if n == 0 || left%n != 0 {
			d.Fail("%s of %q has dimension %d of size %d, which does not fit the shape %v", what, p.Name, i, n, dims(p.Shape))
			return nil, false
		}
		shape[i] = int(n)
		left /= n
	}
	if left != 1 {
		d.Fail("%s of %q is %v, but the parameter is %v", what, p.Name, dims(shape), dims(p.Shape))
	}
	return shape, order == 1
}

// saveOptimizer writes the state of the optimizer, between a version and a checksum.
func (a *Adapter) saveOptimizer(w io.Writer) error {
	e := state.NewEncoder(w, "", 0)
	if err := a.framework.Keep(e); err != nil {
		return err
	}
	return e.Close()
}

// The sizes in bytes of that version and checksum.
const keptHead, keptSum = 2, 4

// loadOptimizer is the reverse of saveOptimizer.
func (a *Adapter) loadOptimizer(kept io.Reader) error {
	d := state.NewDecoder(kept, a.Who, a.Bad)
	d.Begin("", 0, "")
	take := a.framework.Take(d)
	err := d.Close()
	if err == nil {
		err = take()
	}
	return err
}

const (
	itemsMagic   = "RRSI"
	itemsVersion = 1
	maxItems     = 1 << 16
)

// An item is a named part of the state.
type item struct {
	name string
	elastic.State
}

// Items are extra state that a program has registered with Keep, such as counters. Together with
// the model they are the State of the group. An item must be equal on all peers after equal steps.
type Items struct {
	who   string
	bad   error
	model elastic.Resumer // or nil: then Write and Read are used
	all   []item
}

// NewItems returns an empty list. model is nil if the model saves the items itself, with Write.
// Errors begin with who, and errors about a saved state that does not match wrap bad.
func NewItems(who string, bad error, model elastic.Resumer) *Items {
	return &Items{who: who, bad: bad, model: model}
}

// Add adds an item. Names are the same on all peers.
func (s *Items) Add(name string, it elastic.State) error {
	switch {
	case it == nil:
		return fmt.Errorf("%s: Keep(%q) was called with nil", s.who, name)
	case len(name) == 0 || len(name) > state.MaxName:
		return fmt.Errorf("%s: Keep was called with a name of %d bytes, expected 1 to %d", s.who, len(name), state.MaxName)
	case len(s.all) == maxItems:
		return fmt.Errorf("%s: Keep accepts at most %d items", s.who, maxItems)
	case slices.ContainsFunc(s.all, func(other item) bool { return other.name == name }):
		return fmt.Errorf("%s: Keep(%q) was called twice: each value needs its own name", s.who, name)
	}
	s.all = append(s.all, item{name, it})
	return nil
}

// Model returns the model given to NewItems.
func (s *Items) Model() elastic.Resumer { return s.model }

// Names returns the names of the items, in order.
func (s *Items) Names() []string {
	names := make([]string, len(s.all))
	for i, it := range s.all {
		names[i] = it.name
	}
	return names
}

// HasVector reports whether an item is more than one number, so that it could be the moments of an optimizer.
func (s *Items) HasVector() bool {
	const numberBytes = 8
	return slices.ContainsFunc(s.all, func(it item) bool {
		var saved bytes.Buffer
		return it.Save(&saved) != nil || saved.Len() > numberBytes
	})
}

// Save writes the items and then the model.
//
//	+--------+---------+-------+------------------------------------+
//	| "RRSI" | version | count | count × (name, pieces)             |
//	+--------+---------+-------+------------------------------------+
//	| CRC-32C of all the above | what the model saves               |
//	+--------------------------+------------------------------------+
//
// Names and pieces are as in package state.
func (s *Items) Save(w io.Writer) error {
	e := state.NewEncoder(w, itemsMagic, itemsVersion)
	if err := s.Write(e); err != nil {
		return err
	}
	if err := e.Close(); err != nil {
		return fmt.Errorf("%s: save items: %w", s.who, err)
	}
	return s.model.Save(w)
}

// Write writes only the items, without header and model.
func (s *Items) Write(e *state.Encoder) error {
	e.Uint(4, uint64(len(s.all)))
	for _, it := range s.all {
		e.Name(it.name)
		if err := e.Pieces(it.Save); err != nil {
			return fmt.Errorf("%s: save %q: %w", s.who, it.name, err)
		}
	}
	return nil
}

// Load restores the state that Save wrote. If it does not match, nothing changes, unless the error
// comes from an item's own Load.
func (s *Items) Load(r io.Reader) error { return s.load(r, s.model.Load) }

// Resumable calls the model's Resumable.
func (s *Items) Resumable(was []byte) error { return s.model.Resumable(was) }

// Resume is like Load, but calls the model's Resume.
func (s *Items) Resume(r io.Reader, was []byte) (changed string, err error) {
	err = s.load(r, func(r io.Reader) (err error) {
		changed, err = s.model.Resume(r, was)
		return err
	})
	return changed, err
}

func (s *Items) load(r io.Reader, model func(io.Reader) error) error {
	d := state.NewDecoder(r, s.who, s.bad)
	d.Begin(itemsMagic, itemsVersion, ": do all peers call Keep?")
	take := s.Read(d)
	if err := d.Close(); err != nil {
		return err
	}
	if err := model(r); err != nil {
		return err
	}
	return take()
}

// Read reads what Write wrote; take loads it into the items.
func (s *Items) Read(d *state.Decoder) (take func() error) {
	if n := d.Uint(4); n != uint64(len(s.all)) {
		d.Fail("it has %d items, but this program has registered %d with Keep", n, len(s.all))
	}
	kept := make([][]byte, len(s.all))
	for i, it := range s.all {
		if name := d.Name(); name != it.name {
			d.Fail("kept item %d is %q, but in this program it is %q", i, name, it.name)
		}
		kept[i] = d.Pieces()
	}
	return func() error {
		var errs []error
		for i, it := range s.all {
			if err := it.Load(bytes.NewReader(kept[i])); err != nil {
				errs = append(errs, fmt.Errorf("%w: item %q: %w", s.bad, it.name, err))
			}
		}
		return errors.Join(errs...)
	}
}
