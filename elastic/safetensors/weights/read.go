package weights

import (
	"bufio"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"math"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/allreduce/codec"
	"github.com/ringrun/ringrun/elastic/internal/preprocessing"
	"github.com/ringrun/ringrun/elastic/safetensors"
)

// Read fills the weights of a model from a file, or from an index of several files, in whatever
// Form they were written. It checks all names and shapes first; if they do not match, nothing changes.
func Read(path string, model []Tensor, opts ...Option) (Found, error) {
	f, err := safetensors.Open(path)
	if err != nil {
		return Found{}, err
	}
	defer f.Close()
	return ReadFrom(f, model, opts...)
}

// ReadFrom is like Read, for an open file.
func ReadFrom(f *safetensors.File, model []Tensor, opts ...Option) (Found, error) {
	o := newOptions(opts)
	all, err := o.place(model)
	if err != nil {
		return Found{}, err
	}
	matchUnnamed(f, all)
	optional, err := o.matchStatistics(f, all)
	if err != nil {
		return Found{}, err
	}
	found := compare(f, all, append(optional, untrainedIn(f)...))
	if err := missingStatistics(f, all, found); err != nil && !o.partly {
		return found, err
	}

	own := make(map[string]bool)
	for _, p := range all {
		own[p.Name] = true
	}
	both := slices.DeleteFunc(all, func(p placed) bool { return p.except || slices.Contains(found.Missing, p.own.Name) })
	sources := make([]*source, len(both))
	for i, p := range both { // first, since the scales of a form that is not read would only seem left over
		if sources[i], err = open(f, p.Name, own); err != nil {
			return found, err
		}
	}
	nothing := len(both) == 0 && len(found.Missing) > 0
	if !o.partly && len(found.Missing)+len(found.Unused) > 0 || nothing {
		return found, found.mismatch(f)
	}
	for i, p := range both {
		if err := p.fits(f, sources[i]); err != nil {
			return found, err
		}
		if doubt := sources[i].doubt; doubt != "" && !o.usualScales {
			return found, fmt.Errorf("%s has two readings: by the option weights.UsualScales, %s", f.Name(), doubt)
		}
	}
	for i, p := range both {
		if err := sources[i].fill(p.Tensor); err != nil {
			return found, fmt.Errorf("%s: weight %q: %w", f.Name(), p.Name, err)
		}
		if doubt := sources[i].doubt; doubt != "" {
			found.Doubts = append(found.Doubts, doubt)
		}
	}
	for _, p := range both {
		if p.statistic != nil {
			p.statistic.Loaded()
		}
	}
	rememberRecord(both, found.Metadata[PreprocessingKey], len(model)+len(found.Unused))
	if len(found.Missing)+len(found.Unused) == 0 {
		preprocessing.Process.NoteModel(found.Metadata)
	}
	return found, nil
}

// Found describes how the file that Read has read differs from the model.
type Found struct {
	// Missing lists the weights of the model that the file lacks. Read leaves them unchanged.
	Missing []string

	// Unused lists the tensors of the file that the model lacks. It omits those that a model need not have, such as the
	// untrained variables in an exported checkpoint.
	Unused []string

	// Metadata is the metadata of the file, including the entries that Note has added.
	Metadata map[string]string

	// Doubts has a sentence for each weight that is ambiguous in the file. It is empty without the option UsualScales.
	Doubts []string
}

// UntrainedKey is the entry of a file's metadata that lists, in JSON, the tensors that Read loads only if the model has
// them. An exported checkpoint has it for the variables that no solver has trained: frozen weights, settings and inputs.
const UntrainedKey = "ringrun.untrained"

// untrainedIn returns the names under UntrainedKey.
func untrainedIn(f *safetensors.File) (names []string) {
	if json.Unmarshal([]byte(f.Metadata()[UntrainedKey]), &names) != nil {
		return nil
	}
	return names
}

// compare lists the weights that only the model has, and those that only the file has unless they are optional.
func compare(f *safetensors.File, placed []placed, optional []string) Found {
	found, used := Found{Metadata: f.Metadata()}, make(map[string]bool)
	for _, name := range optional {
		used[name] = true
	}

	for _, p := range placed {
		var names []string
		if !p.isAbsent {
			names = tensorsOf(f, p.Name)
		}
		for _, name := range names {
			used[name] = true
		}
		if names == nil && !p.except {
			found.Missing = append(found.Missing, p.own.Name)
		}
	}
	for _, t := range f.Tensors() {
		if !used[t.Name] {
			found.Unused = append(found.Unused, t.Name)
		}
	}
	return found
}

// mismatch returns the error for a file that does not match the model.
func (f Found) mismatch(file *safetensors.File) error {
	if len(f.Missing) == 0 {
		return fmt.Errorf("%s has tensors that are not among the weights given to Read: %s; add these to the weights, or use the option Partly to ignore them", file.Name(), quoteFirst(f.Unused))
	}

	why := "it lacks " + quoteFirst(f.Missing)
	if len(f.Unused) > 0 {
		why += ", the model lacks " + quoteFirst(f.Unused)
	}
	return fmt.Errorf("%s does not fit the model: %s; use the option Names if the file has other names for them, or Partly to load only the weights that both have", file.Name(), why)
}

// quoteFirst quotes the first few names.
func quoteFirst(names []string) string {
	const most = 5
	var quoted []string
	for _, name := range names[:min(len(names), most)] {
		quoted = append(quoted, fmt.Sprintf("%q", name))
	}
	if len(names) > most {
		quoted = append(quoted, fmt.Sprintf("and %d more", len(names)-most))
	}
	return strings.Join(quoted, ", ")
}

// A source reads one weight of a file, in any form.
type source struct {
	shape []int
	doubt string
	reader
}

// A reader fills x with the next elements of a weight.
type reader interface{ read(x []float64) error }

// tensorsOf returns the names of the tensors that a weight is made of, or nil.
func tensorsOf(f *safetensors.File, name string) []string {
	if t, ok := f.Tensor(name); ok {
		if t.Type == safetensors.I8 {
			return []string{name, name + scaleSuffix}
		}
		return []string{name}
	}
	compressed, bitmask, offsets, shape := prunedNames(name)
	if _, ok := f.Tensor(compressed); ok {
		return []string{compressed, bitmask, offsets, shape}
	}
	return nil
}

// open returns a source for the named weight: pruned, quantised or plain floats. own has the names of the model's
// weights, if they are known.
func open(f *safetensors.File, name string, own map[string]bool) (*source, error) {
	t, whole := f.Tensor(name)
	switch {
	case !whole:
		r, shape, err := openPruned(f, name)
		return &source{shape: shape, reader: r}, err
	case t.Type == safetensors.I8:
		r, err := openQuantised(f, t, own)
		if err != nil {
			return nil, err
		}
		return &source{shape: t.Shape, doubt: r.doubt, reader: r}, nil
	}
	r, err := openFloats(f, name)
	return &source{shape: t.Shape, reader: r}, err
}

// fits compares shapes. Dimensions of 1 do not matter.
func (p placed) fits(f *safetensors.File, s *source) error {
	have, want := squeezed(s.shape), squeezed(p.Shape)
	if slices.Equal(have, want) {
		return nil
	}
	hint := ""
	if slices.Reverse(have); slices.Equal(have, want) {
		hint = "; see Transposed"
	}
	return fmt.Errorf("%s: weight %q is %v, but %q of the model is %v%s", f.Name(), p.Name, s.shape, p.own.Name, p.own.Shape, hint)
}

// fill reads all elements into t.
func (s *source) fill(t Tensor) error {
	w, x := t.cursor(), make([]float64, pieceLen)
	for left := t.Len(); left > 0; left -= len(x) {
		x = x[:min(left, pieceLen)]
		if err := s.read(x); err != nil {
			return err
		}
		w.put(x)
	}
	return nil
}

// Elements returns a function that reads the next elements of a weight, in row-major order, and
// decodes them from whatever Form the file has.
func Elements(f *safetensors.File, name string) (read func(x []float64) error, err error) {
	s, err := open(f, name, nil)
	if err != nil {
		return nil, err
	}
	return s.read, nil
}

// A Weight describes a weight in a file.
type Weight struct {
	// Tensor describes the weight. Its Shape is the shape after decoding.
	safetensors.Tensor

	// Form is the way the weight is stored. It is zero for a tensor that is not a weight, such as plain integers.
	Form Form

	// Stored lists the tensors of the file that determine the weight's values: first its elements, then any
	// scales or mask. If the form is not supported, the scales are listed here, and List also returns them
	// separately.
	Stored []safetensors.Tensor

	// Doubt describes how the weight is interpreted if the file is ambiguous. It is empty otherwise.
	Doubt string
}

// List returns the weights of a file in order; one that is stored as several tensors is listed once.
// A pruned weight is listed without the suffix ".weight", but can be read under either name. It keeps the suffix
// if another tensor has the shorter name.
func List(f *safetensors.File) []Weight {
	parts := make(map[string]bool) // tensors that belong to others
	var all []Weight
	for _, t := range f.Tensors() {
		w := weightOf(f, t)
		if names := tensorsOf(f, w.Name); w.Form != (Form{}) && len(names) > 1 {
			for _, name := range names {
				parts[name] = name != w.Name
			}
		}
		all = append(all, w)
	}
	return slices.DeleteFunc(all, func(w Weight) bool { return parts[w.Name] })
}

// weightOf returns the weight that is stored in a tensor.
func weightOf(f *safetensors.File, t safetensors.Tensor) Weight {
	w := Weight{Tensor: t}
	if floatSizes[t.Type] > 0 {
		w.Form.Type = t.Type
	}

	if name, ok := prunedName(f, t); ok {
		if _, shape, err := openPruned(f, name); err == nil {
			w.Name, w.Shape = name, shape
			w.Form.Keep = float64(t.Len()) / float64(w.Len())
		}
	}
	if t.Type == safetensors.I8 {
		if r, err := openQuantised(f, t, nil); err == nil {
			w.Form.Type = t.Type
			w.Doubt = r.doubt
		}
	}

	w.Stored = storedAs(f, w)
	return w
}

// prunedName returns the name under which open finds the pruned weight whose kept elements t may be.
func prunedName(f *safetensors.File, t safetensors.Tensor) (_ string, ok bool) {
	base, ok := strings.CutSuffix(t.Name, ".compressed")
	if !ok {
		return "", false
	}

	for _, name := range []string{base, base + ".weight"} {
		if names := tensorsOf(f, name); len(names) > 0 && names[0] == t.Name {
			return name, true
		}
	}
	return "", false
}

// storedAs returns the value of Weight.Stored.
func storedAs(f *safetensors.File, w Weight) []safetensors.Tensor {
	decoded := w.Form != Form{}
	names := []string{w.Name, w.Name + scaleSuffix}
	if decoded {
		names = tensorsOf(f, w.Name)
	}

	var stored []safetensors.Tensor
	for _, name := range names {
		if t, ok := f.Tensor(name); ok {
			stored = append(stored, t)
		}
	}
	if decoded {
		return stored
	}

	for _, m := range modifiers {
		if t, ok := m.find(f, w.Tensor); ok {
			stored = append(stored, t)
		}
	}
	return stored
}

// floats reads a tensor of any floating-point type as float64.
type floats struct {
	r  *bufio.Reader
	as safetensors.Type
	b  []byte
}

// floatSizes has the size of an element in bytes.
var floatSizes = map[safetensors.Type]int{safetensors.F64: 8, safetensors.F32: 4, safetensors.F16: 2, safetensors.BF16: 2}

func openFloats(f *safetensors.File, name string) (*floats, error) {
	r, err := f.Reader(name)
	if err != nil {
		return nil, err
	}
	t, _ := f.Tensor(name)
	if floatSizes[t.Type] == 0 {
		what := "does not have floats"
		if kind, _, _ := strings.Cut(string(t.Type), "_"); kind[0] == 'F' { // F8_E4M3, F4 and the like
			what = fmt.Sprintf("has %s-bit floats, which are not supported", kind[1:])
		}
		return nil, fmt.Errorf("%s: tensor %v %s: save the model in bf16, f16 or f32", f.Name(), t, what)
	}
	return &floats{r: bufio.NewReaderSize(r, min(t.Len()*floatSizes[t.Type], 64<<10)), as: t.Type}, nil
}

func (f *floats) read(x []float64) error {
	n := len(x) * floatSizes[f.as]
	f.b = slices.Grow(f.b[:0], n)[:n]
	if _, err := io.ReadFull(f.r, f.b); err != nil {
		return err
	}
	switch f.as {
	case safetensors.F16:
		return codec.Half{}.Decode(allreduce.Of(x), f.b)
	case safetensors.BF16:
		return codec.BF16{}.Decode(allreduce.Of(x), f.b)
	case safetensors.F64:
		for i := range x {
			x[i] = math.Float64frombits(binary.LittleEndian.Uint64(f.b[8*i:]))
		}
	default:
		for i := range x {
			x[i] = float64(math.Float32frombits(binary.LittleEndian.Uint32(f.b[4*i:])))
		}
	}
	return nil
}

// ended reports whether no element follows.
func (f *floats) ended() bool {
	_, err := f.r.Peek(1)
	return err != nil
}
