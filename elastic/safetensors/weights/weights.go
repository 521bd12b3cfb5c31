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
	// Name is the program's name for the parameter. The file uses it too, unless Names maps it to another.
	Name string

	// Shape lists the dimensions. It is empty for a scalar.
	Shape []int

	memory  allreduce.Vector
	strides []int     // of each dimension, in elements; nil means row-major
	read    *lastRead // shared by all copies of the tensor

	// statistic is nil unless the tensor is a running mean or variance of batch norm.
	statistic *statistic
}

// Of returns a tensor of the given shape, backed by memory in row-major order.
func Of[T float32 | float64](name string, memory []T, shape ...int) Tensor {
	return Tensor{Name: name, Shape: shape, memory: allreduce.Of(memory), read: new(lastRead)}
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
	if t.strides != nil {
		copy(steps, t.strides)
	}
	slices.Reverse(steps)
	t.Shape, t.strides = slices.Clone(t.Shape), steps
	slices.Reverse(t.Shape)
	return t
}

// info returns the tensor's description for a file header.
func (t Tensor) info() safetensors.Tensor {
	info := safetensors.Tensor{Name: t.Name, Type: safetensors.F32, Shape: t.Shape}
	if t.memory.Type() == allreduce.Float64 {
		info.Type = safetensors.F64
	}
	return info
}

// matrix reports whether t has two or more dimensions larger than 1, and any elements.
func (t Tensor) matrix() bool { return len(squeezed(t.Shape)) > 1 && t.Len() > 0 }

// maxMagnitude returns the largest absolute value, as float32 bits. Infinity and NaN exceed all others.
func (t Tensor) maxMagnitude() (bits uint32) {
	for x := range t.pieces() {
		for v := range float32s(x) {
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
		return fmt.Errorf("weights: %q has %d elements in memory, which does not match its shape %v", t.Name, t.memory.Len(), t.Shape)
	}
	return nil
}

// Write writes the model to a file, atomically. Weights are float32 or float64 as in memory,
// unless the option In is given.
func Write(path string, model []Tensor, opts ...Option) error {
	o := newOptions(opts)
	if err := o.form.validate(); err != nil {
		return err
	}
	placed, err := o.place(model)
	if err != nil {
		return err
	}
	if err := o.notePreprocessing(model); err != nil {
		return err
	}
	o.noteScaling(path)
	if err := o.noteStatistics(placed); err != nil {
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

// An Option changes how weights are stored in a file. Options refer to weights by the program's names.
type Option func(*options)

type options struct {
	names       map[string]string
	transposed  []string
	except      []string
	vectors     bool
	partly      bool
	usualScales bool
	form        Form
	notes       map[string]string

	preprocessing *Preprocessing
	declared      bool // Preprocessed was given, perhaps with nil
	defaultRecord func() string
}

func newOptions(opts []Option) options {
	o := options{names: make(map[string]string), notes: map[string]string{"format": "pt"}}
	for _, opt := range opts {
		opt(&o)
	}
	return o
}

// Names maps the program's names to the names in the file: {"w0": "fc1.weight"}. Weights that
// are not in the map have the same name in both.
func Names(names map[string]string) Option {
	return func(o *options) { maps.Copy(o.names, names) }
}

// Transposed names matrices that are transposed in the file: x·w needs [in, out], while
// PyTorch's Linear stores [out, in].
func Transposed(names ...string) Option {
	return func(o *options) { o.transposed = append(o.transposed, names...) }
}

// Vectors makes Write store a tensor with a single row as a vector, as PyTorch expects: a bias of shape
// [1, 10] becomes [10], and [1, 8, 1, 1] becomes [8]. Read ignores dimensions of 1 even without this
// option.
func Vectors() Option { return func(o *options) { o.vectors = true } }

// Except names weights that Write omits and Read leaves unchanged, even if the file has them.
// A typical use is the last layer of a model that is fine-tuned for another task.
func Except(names ...string) Option {
	return func(o *options) { o.except = append(o.except, names...) }
}

// Partly lets Read load only the weights that file and model have in common; there must be at
// least one. Without it both must have the same set of weights.
func Partly() Option { return func(o *options) { o.partly = true } }

// UsualScales lets Read load quantised weights whose scales have several meanings, in the most common one: the scales
// follow the rows, and multiply the integers. Found.Doubts lists these weights. Without it such a file is refused.
func UsualScales() Option { return func(o *options) { o.usualScales = true } }

// In makes Write store the weights in a smaller Form.
func In(f Form) Option { return func(o *options) { o.form = f } }

// Note adds an entry to the file's metadata, which Read returns in Found.Metadata. The entry "format"
// defaults to "pt", because the transformers library rejects metadata without it.
func Note(key, text string) Option { return func(o *options) { o.notes[key] = text } }

// A placed tensor is named and shaped as in the file.
type placed struct {
	Tensor
	own    Tensor // as the program has it
	index  int    // in the model
	except bool

	// hasFixedName is set if the program has chosen the name in the file, so that Read does not search for another.
	hasFixedName bool
	// isAbsent is set if the file's tensor of this name, if there is one, is another tensor.
	isAbsent bool
}

// place applies the options to a model.
func (o options) place(model []Tensor) ([]placed, error) {
	positions, roles := withoutRepeats(model)
	if err := o.checkNames(model, positions); err != nil {
		return nil, err
	}

	var all []placed
	for _, i := range positions {
		t := model[i]
		if err := t.check(); err != nil {
			return nil, err
		}
		p := placed{Tensor: t, own: t, index: i, except: slices.Contains(o.except, t.Name)}
		if role := roles[t.address()]; role != nil && t.statistic == nil {
			p.statistic = role
		}
		p.hasFixedName = p.statistic != nil && (t.statistic == nil || !numberedStatistic.MatchString(t.Name))

		switch short := squeezed(t.Shape); {
		case slices.Contains(o.transposed, t.Name):
			if len(t.Shape) != 2 {
				return nil, fmt.Errorf("weights: %q has the shape %v, but only a tensor with two dimensions can be transposed", t.Name, t.Shape)
			}
			p.Tensor = t.Transposed()
		case o.vectors && len(short) <= 1 && len(t.Shape) > 1 && t.Shape[0] == 1:
			p.Shape = append(short, 1)[:1]
		}
		if name, ok := o.names[t.Name]; ok {
			p.Name = name
			p.hasFixedName = true
		}
		all = append(all, p)
	}
	return all, nil
}

// checkNames rejects duplicate names among the tensors at some positions, and options for weights that are not among them.
func (o options) checkNames(model []Tensor, positions []int) error {
	has := make(map[string]bool)
	for _, i := range positions {
		t := model[i]
		if has[t.Name] && t.statistic != nil {
			return fmt.Errorf("weights: two tensors are named %q: list the weights of all graphs in one call, which numbers their statistics of batch norm", t.Name)
		}
		if has[t.Name] {
			return fmt.Errorf("weights: two tensors are named %q", t.Name)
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
