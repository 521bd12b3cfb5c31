// Package weights keeps the weights of a model in a safetensors file, and takes them from
// one, whatever program has made it:
//
//	model := []weights.Tensor{weights.Of("w", w, 784, 10), weights.Of("b", b, 10)}
//	err := weights.Write("m.safetensors", model)
//	…
//	found, err := weights.Read("m.safetensors", model, weights.Partly())
//
// Options give them other names and PyTorch's layout (Names, Transposed, Vectors), leave some
// out (Except, Partly), and let a file have fewer bytes (In).
//
// # Smaller forms
//
// Halves, F16 and BF16, are types of the format. The others are tensors of their own, named as
// in the library compressed-tensors. Only matrices have them, tensors of at least two
// dimensions larger than 1; vectors stay floats. So does, in its own type, a tensor with numbers
// that F16 or I8 has no place for: infinities, NaN, in F16 all from 65520 on. For a weight "w"
// of shape s:
//
//	I8       "w"        I8 s; an element counts in units of its scale:
//	         "w_scale"  F32 [rows, groups]: one for up to 256 elements of a row, where the first
//	                    dimension counts the rows, and the others together are one
//	kept     "w.compressed"   the elements that are not zero, in order
//	         "w.bitmask"      U8, a bit for each element, lowest first: 1 if it is there; the last
//	                          dimension begins with a new byte
//	         "w.row_offsets"  I64, of each such row, where in compressed it begins
//	         "w.shape"        I64, s
//
// If the name ends in ".weight", the last four do without that. In Python, with numpy:
//
//	w = q.reshape(len(q), -1) * np.repeat(scale, 256, axis=1)[:, :q[0].size]  # then .reshape(q.shape)
//
//	w = np.zeros(shape, np.float32)
//	w[np.unpackbits(bitmask, axis=-1, count=shape[-1], bitorder="little").reshape(shape) == 1] = compressed
package weights

import (
	"fmt"
	"maps"
	"slices"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic/safetensors"
)

// A Tensor is a named parameter of a model. It refers to the program's memory, which Write reads
// and Read fills.
type Tensor struct {
	Name   string
	Shape  []int // empty: a single number
	memory allreduce.Vector
	steps  []int // the stride of each dimension; nil: row by row
}

// Of returns the tensor of this shape that lies row by row in memory.
func Of[T float32 | float64](name string, memory []T, shape ...int) Tensor {
	return Tensor{Name: name, Shape: shape, memory: allreduce.Of(memory)}
}

// Len returns the number of elements.
func (t Tensor) Len() int { return t.info().Len() }

// Transposed returns a tensor with the dimensions in reverse order, in the same memory.
func (t Tensor) Transposed() Tensor {
	if len(t.Shape) < 2 {
		return t
	}
	steps, n := make([]int, len(t.Shape)), 1
	for i := len(steps) - 1; i >= 0; i-- {
		steps[i] = n
		n *= t.Shape[i]
	}
	if t.steps != nil {
		copy(steps, t.steps)
	}
	slices.Reverse(steps)
	t.Shape, t.steps = slices.Clone(t.Shape), steps
	slices.Reverse(t.Shape)
	return t
}

// info returns the tensor as a file has it.
func (t Tensor) info() safetensors.Tensor {
	info := safetensors.Tensor{Name: t.Name, Type: safetensors.F32, Shape: t.Shape}
	if t.memory.Type() == allreduce.Float64 {
		info.Type = safetensors.F64
	}
	return info
}

// matrix reports whether t has two or more dimensions larger than 1, and any elements.
func (t Tensor) matrix() bool { return len(squeezed(t.Shape)) > 1 && t.Len() > 0 }

// most returns the greatest magnitude. Those of infinity and NaN are greater than all others.
func (t Tensor) most() (bits uint32) {
	for x := range t.pieces() {
		for v := range singles(x) {
			bits = max(bits, magnitude(v))
		}
	}
	return bits
}

// squeezed returns a shape without dimensions of 1.
func squeezed(shape []int) []int {
	return slices.DeleteFunc(slices.Clone(shape), func(n int) bool { return n == 1 })
}

// check reports a shape that does not fit the memory.
func (t Tensor) check() error {
	if n := t.Len(); n != t.memory.Len() || slices.Min(append([]int{1}, t.Shape...)) < 0 {
		return fmt.Errorf("weights: %q has %d elements in memory, and the shape %v", t.Name, t.memory.Len(), t.Shape)
	}
	return nil
}

// Write writes a file that appears whole or not at all. Weights are float32 or float64 as
// in memory, unless In says otherwise.
func Write(path string, model []Tensor, opts ...Option) error {
	o := newOptions(opts)
	if err := o.form.validate(); err != nil {
		return err
	}
	placed, err := o.place(model)
	if err != nil {
		return err
	}
	var parts []safetensors.Part
	for _, p := range placed {
		if !p.except {
			parts = append(parts, o.form.parts(p.Tensor)...)
		}
	}
	return safetensors.WriteFile(path, o.notes, parts...)
}

// An Option changes how weights lie in a file. Options name them as the program does.
type Option func(*options)

type options struct {
	names      map[string]string
	transposed []string
	except     []string
	vectors    bool
	partly     bool
	form       Form
	notes      map[string]string
}

func newOptions(opts []Option) options {
	o := options{names: make(map[string]string), notes: make(map[string]string)}
	for _, opt := range opts {
		opt(&o)
	}
	return o
}

// Names says what weights are called in the file, by what the program calls them:
// {"w0": "fc1.weight"}. Those that it leaves out have the same name there.
func Names(names map[string]string) Option {
	return func(o *options) { maps.Copy(o.names, names) }
}

// Transposed is for matrices that have their dimensions in the other order in the file:
// where x·w wants [in, out], PyTorch's Linear has [out, in].
func Transposed(names ...string) Option {
	return func(o *options) { o.transposed = append(o.transposed, names...) }
}

// Vectors writes the single row of a tensor as a vector: a bias of [1, 10] as the [10] of
// PyTorch, and one of [1, 8, 1, 1] as [8]. Read takes one for the other anyway.
func Vectors() Option { return func(o *options) { o.vectors = true } }

// Except leaves weights alone: they are not written, or stay as they are when others are
// read, whatever the file has under their names. It is for the last layer of a model that is
// to learn something else.
func Except(names ...string) Option {
	return func(o *options) { o.except = append(o.except, names...) }
}

// Partly lets Read take what file and model have in common, if that is anything. Without it
// each must have all that the other has.
func Partly() Option { return func(o *options) { o.partly = true } }

// In writes in a form that takes fewer bytes.
func In(f Form) Option { return func(o *options) { o.form = f } }

// Note writes a text beside the tensors, which Read finds as Metadata.
func Note(key, text string) Option { return func(o *options) { o.notes[key] = text } }

// A placed tensor is named and shaped as in the file.
type placed struct {
	Tensor
	own    Tensor // as the program has it
	except bool
}

// place applies the options to a model.
func (o options) place(model []Tensor) ([]placed, error) {
	if err := o.known(model); err != nil {
		return nil, err
	}
	var all []placed
	for _, t := range model {
		if err := t.check(); err != nil {
			return nil, err
		}
		p := placed{Tensor: t, own: t, except: slices.Contains(o.except, t.Name)}
		switch short := squeezed(t.Shape); {
		case slices.Contains(o.transposed, t.Name):
			if len(t.Shape) != 2 {
				return nil, fmt.Errorf("weights: %q is %v, and only what has two dimensions can be transposed", t.Name, t.Shape)
			}
			p.Tensor = t.Transposed()
		case o.vectors && len(short) <= 1 && len(t.Shape) > 1 && t.Shape[0] == 1:
			p.Shape = append(short, 1)[:1]
		}
		if name, ok := o.names[t.Name]; ok {
			p.Name = name
		}
		all = append(all, p)
	}
	return all, nil
}

// known refuses options for weights that the model does not have.
func (o options) known(model []Tensor) error {
	has := make(map[string]bool)
	for _, t := range model {
		if has[t.Name] {
			return fmt.Errorf("weights: two are named %q", t.Name)
		}
		has[t.Name] = true
	}
	for option, names := range map[string][]string{
		"Names": slices.Sorted(maps.Keys(o.names)), "Transposed": o.transposed, "Except": o.except,
	} {
		for _, name := range names {
			if !has[name] {
				return fmt.Errorf("weights: %s names %q, which the model does not have", option, name)
			}
		}
	}
	return nil
}
