package torchfile

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/torchfile/strided"
	"github.com/ringrun/ringrun/elastic/safetensors"
)

const (
	rebuildTensor global = "torch._utils._rebuild_tensor"

	maxDimensions = 64
	maxFlags      = 64

	// maxExpandedBytes limits a tensor that repeats its stored elements, as expand does. A damaged shape looks the same.
	maxExpandedBytes = 1 << 30
)

// A dtype is the type of a tensor's elements.
type dtype struct {
	number    strided.Type
	isComplex bool // an element is two numbers
	isPacked  bool // a stored byte has several elements
}

// These tables lead from storage classes, and from dtypes that safetensors lacks, to the type of the stored numbers.
var (
	realTypes = map[string]string{
		"DoubleStorage": "F64", "FloatStorage": "F32", "HalfStorage": "F16", "BFloat16Storage": "BF16",
		"LongStorage": "I64", "IntStorage": "I32", "ShortStorage": "I16", "CharStorage": "I8",
		"ByteStorage": "U8", "BoolStorage": "BOOL", "UntypedStorage": "U8",
		"QInt32Storage": "I32", "QInt8Storage": "I8", "QUInt8Storage": "U8",
		"bits16": "U16", "bits8": "U8", "bits1x8": "U8", "bits2x4": "U8", "bits4x2": "U8",
		"float4_e2m1fn_x2": "U8", "float8_e5m3fnu": "U8",
	}
	complexTypes = map[string]string{
		"ComplexDoubleStorage": "F64", "ComplexFloatStorage": "F32",
		"complex128": "F64", "complex64": "F32", "complex32": "F16", "bcomplex32": "BF16",
	}
	packedTypes = map[string]string{"QUInt4x2Storage": "U8", "QUInt2x4Storage": "U8"}
)

// dtypeOf returns the type that a storage class or a dtype of torch stands for.
func dtypeOf(value any) (dtype, error) {
	class, _ := value.(global)
	name := string(class)
	t, ok := dtypeNamed(name[strings.LastIndex(name, ".")+1:])
	if !ok {
		return t, fmt.Errorf("the element type %q is not supported", name)
	}
	return t, nil
}

func dtypeNamed(name string) (dtype, bool) {
	number, ok := strided.TypeNamed(cmp.Or(realTypes[name], complexTypes[name], packedTypes[name], name))
	return dtype{number: number, isComplex: complexTypes[name] != "", isPacked: packedTypes[name] != ""}, ok
}

func (t dtype) size() int64 {
	if t.isComplex {
		return 2 * int64(t.number.Size)
	}
	return int64(t.number.Size)
}

// A tensor is a view of a storage, which begins with the tensor's first element.
type tensor struct {
	storage
	shape, strides []int
	convert        strided.Conversion
}

// tensorOf returns nil and no error if the value is not a plain tensor.
func tensorOf(value any) (*tensor, error) {
	switch value := value.(type) {
	case *storage:
		return value.tensor(), nil
	case blob:
		bytes, _ := dtypeNamed("uint8")
		return value.storage(bytes).tensor(), nil
	}

	o := objectOf(value)
	switch o.className() {
	case rebuildTensor:
		return torchTensor(o.args, nil, nil)
	case rebuildTensor + "_v2":
		return torchTensor(o.args, nil, at(o.args, 6))
	case rebuildTensor + "_v3":
		return torchTensor(o.args, at(o.args, 6), at(o.args, 7))
	}
	return numpyArray(o)
}

func (b blob) storage(t dtype) storage {
	return storage{newRecord(io.NewSectionReader(strings.NewReader(string(b)), 0, int64(len(b))), noChecksum), t}
}

// tensor returns the whole storage as a vector.
func (s storage) tensor() *tensor {
	return &tensor{storage: s, shape: []int{int(s.data.Size() / s.dtype.size())}, strides: []int{1}}
}

// torchTensor decodes arguments that begin with storage, offset, shape and strides. elementType and flags may be nil.
func torchTensor(args []any, elementType, flags any) (_ *tensor, err error) {
	s, hasStorage := at(args, 0).(*storage)
	offset, hasOffset := at(args, 1).(int64)
	shape, hasShape := dimensionsOf(at(args, 2))
	strides, hasStrides := dimensionsOf(at(args, 3))
	if !hasStorage || !hasOffset || !hasShape || !hasStrides || offset < 0 {
		return nil, errors.New("its storage, offset, shape or strides are invalid: the file is damaged")
	}
	if s.dtype.isPacked {
		return s.tensor(), nil
	}

	t := &tensor{storage: *s, shape: shape, strides: strides}
	if elementType != nil {
		if t.dtype, err = dtypeOf(elementType); err != nil {
			return nil, err
		}
	}
	if t.convert, err = signChange(t.dtype, objectOf(flags)); err != nil {
		return nil, err
	}

	offset = min(offset, t.data.Size()/t.dtype.size()) // an empty tensor may begin beyond the end
	t.data = tail(t.data, offset*t.dtype.size())
	return t, t.validate()
}

// dimensionsOf decodes a tuple that has a non-negative integer for each dimension.
func dimensionsOf(value any) ([]int, bool) {
	tuple, ok := value.(*object)
	if !ok || tuple.class != nil || len(tuple.items) > maxDimensions {
		return nil, false
	}

	numbers := make([]int, len(tuple.items))
	for i, item := range tuple.items {
		n, ok := item.(int64)
		if !ok || n < 0 || int64(int(n)) != n {
			return nil, false
		}
		numbers[i] = int(n)
	}
	return numbers, true
}

// signChange applies the flags with which torch defers a conjugation or a negation.
func signChange(t dtype, flags *object) (strided.Conversion, error) {
	if len(flags.entries) > maxFlags {
		return nil, errors.New("it has too many flags: the file is damaged")
	}
	negate, conjugate := flags.get("neg") == true, flags.get("conj") == true
	if !negate && !conjugate {
		return nil, nil
	}
	if !strings.Contains(t.number.TorchName, "float") {
		return nil, errors.New("a negated view of integers is not supported: save its resolve_neg()")
	}

	return func(buffer, element []byte) []byte {
		const signBit = 0x80
		buffer = append(buffer, element...)
		if negate {
			buffer[t.number.Size-1] ^= signBit
		}
		if t.isComplex && negate != conjugate {
			buffer[len(buffer)-1] ^= signBit
		}
		return buffer
	}, nil
}

func (t *tensor) layout() strided.Layout {
	return strided.Layout{ElementSize: int(t.dtype.size()), Shape: t.shape, Strides: t.strides}
}

func (t *tensor) validate() error {
	if !t.layout().Fits(t.data.Size()) {
		return fmt.Errorf("its shape %v with strides %v does not fit the %d stored bytes: the file is damaged", t.shape, t.strides, t.data.Size())
	}

	// In column-major order, Fits meets a dimension that is too large before any stride that has overflowed.
	dense := t.layout()
	dense.Strides = strided.ColumnMajor(t.shape)
	if !dense.Fits(max(t.data.Size(), maxExpandedBytes)) {
		return fmt.Errorf("its shape %v expands %d stored bytes to more than %d: save it unexpanded", t.shape, t.data.Size(), maxExpandedBytes)
	}
	return nil
}

func (t *tensor) part(name string) safetensors.Part {
	shape := slices.Clone(t.shape)
	if t.dtype.isComplex {
		shape = append(shape, 2)
	}
	return safetensors.Part{Tensor: safetensors.Tensor{Name: name, Type: t.dtype.number.Name, Shape: shape}, Write: t.write}
}

func (t *tensor) write(w io.Writer) error {
	if err := t.verify(); err != nil {
		return err
	}

	layout := t.layout()
	ownBytes := int64(safetensors.Tensor{Shape: t.shape}.Len()) * t.dtype.size()
	if layout.Span() <= ownBytes {
		return layout.Write(w, t.data, t.convert)
	}

	// The gaps between the elements probably belong to other views.
	start := t.window.data.Size() - t.data.Size()
	return t.window.with(start, layout.Span(), func(stored []byte) error { return layout.Gather(w, stored, t.convert) })
}
