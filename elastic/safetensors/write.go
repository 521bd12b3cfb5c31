package safetensors

import (
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"io"
	"math/bits"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"unicode/utf8"

	"github.com/ringrun/ringrun/membership/input"
)

// A Part is a tensor to be written. [Of] makes one from a slice.
type Part struct {
	// Tensor gives the name, element type and shape.
	Tensor

	// Write is called once. It must write all elements to w, little-endian and in row-major order.
	Write func(w io.Writer) error
}

// Write writes a file to w. Tensors with larger elements come first, so that all are aligned;
// otherwise they keep their order. metadata holds arbitrary strings, and may be nil.
func Write(w io.Writer, metadata map[string]string, parts ...Part) error {
	h, parts, err := arrange(metadata, parts)
	if err != nil {
		return fmt.Errorf("safetensors: %w", err)
	}
	head, err := h.encode()
	if err != nil {
		return fmt.Errorf("safetensors: %w", err)
	}
	if _, err := w.Write(head); err != nil {
		return err
	}
	for i, p := range parts {
		want := h.entries[i].end - h.entries[i].begin
		to := &limitedWriter{w: w, left: want}
		if err := p.Write(to); err != nil {
			return fmt.Errorf("safetensors: write tensor %q: %w", p.Name, err)
		}
		if to.left != 0 {
			return fmt.Errorf("safetensors: tensor %q: got %d bytes, expected %d for %v of %s", p.Name, want-to.left, want, p.Shape, p.Type)
		}
	}
	return nil
}

// arrange validates and sorts the tensors, and assigns each its byte range.
func arrange(metadata map[string]string, parts []Part) (header, []Part, error) {
	h, at, seen := header{metadata: metadata}, int64(0), make(map[string]bool)
	parts = slices.Clone(parts)
	slices.SortStableFunc(parts, func(a, b Part) int { return cmp.Compare(typeBits[b.Type], typeBits[a.Type]) })
	for _, p := range parts {
		switch n, err := p.bytes(); {
		case err != nil:
			return h, nil, err
		case p.Name == metadataKey || !utf8.ValidString(p.Name):
			return h, nil, fmt.Errorf("a tensor cannot have the name %q", p.Name)
		case seen[p.Name]:
			return h, nil, fmt.Errorf("two tensors have the name %q", p.Name)
		case at+n < at:
			return h, nil, fmt.Errorf("with tensor %q the file would exceed the maximum file size", p.Name)
		default:
			h.entries = append(h.entries, entry{p.Tensor, at, at + n})
			at += n
		}
		seen[p.Name] = true
	}
	for key, text := range metadata {
		if !utf8.ValidString(key) || !utf8.ValidString(text) {
			return h, nil, fmt.Errorf("the metadata %q: %.40q is not UTF-8", key, text)
		}
	}
	return h, parts, nil
}

// A limitedWriter returns an error for more bytes than a tensor has.
type limitedWriter struct {
	w    io.Writer
	left int64
}

var errTooMany = errors.New("more bytes than its shape and type allow")

func (c *limitedWriter) Write(b []byte) (int, error) {
	if int64(len(b)) > c.left {
		return 0, errTooMany
	}
	n, err := c.w.Write(b)
	c.left -= int64(n)
	return n, err
}

// WriteFile writes a safetensors file atomically, with Replace.
func WriteFile(path string, metadata map[string]string, parts ...Part) error {
	return Replace(path, func(w io.Writer) error { return Write(w, metadata, parts...) })
}

// Replace writes a file atomically: it writes and syncs a temporary file in the same directory,
// and renames that to path. Until then a previous file stays intact. Several processes may write
// the same path. If path is a symbolic link, its target is replaced; a device or a pipe is written
// to directly. A leading ~ is the home directory.
func Replace(path string, write func(w io.Writer) error) error {
	path, err := input.Path(path)
	if err != nil {
		return err
	}
	if to, err := filepath.EvalSymlinks(path); err == nil {
		path = to
	}
	old, err := os.Stat(path)
	if err == nil && !old.Mode().IsRegular() {
		return writeInPlace(path, write)
	}
	if err = replace(path, old, write); err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	if d, err := os.Open(filepath.Dir(path)); err == nil { // a folder may be writable, but not readable
		_ = d.Sync() // makes the rename durable; not all file systems support it
		d.Close()
	}
	return nil
}

// writeInPlace writes to a device or a pipe, which cannot be replaced.
func writeInPlace(path string, write func(w io.Writer) error) error {
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	return errors.Join(buffered(f, write), f.Close())
}

func buffered(f *os.File, write func(w io.Writer) error) error {
	w := bufio.NewWriterSize(f, 1<<20)
	if err := write(w); err != nil {
		return err
	}
	return w.Flush()
}

func replace(path string, old os.FileInfo, write func(w io.Writer) error) (err error) {
	// os.CreateTemp would make the file private, whatever the umask.
	f, err := os.OpenFile(filepath.Join(filepath.Dir(path), fmt.Sprintf(".%s.%x.tmp", filepath.Base(path), rand.Uint64())),
		os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o666)
	if err != nil {
		return err
	}
	defer func() {
		if err != nil {
			os.Remove(f.Name())
		}
	}()
	if old != nil {
		_ = f.Chmod(old.Mode().Perm()) // some file systems have no permissions
	}
	if err = buffered(f, write); err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return err
	}
	return os.Rename(f.Name(), path)
}

// MaxHeader is the maximum size of a header in bytes, the same as in other readers of the format.
const MaxHeader = 100_000_000

// A Type is the type of a tensor's elements, by its name in the format.
type Type string

// The types that Go has, and the 16-bit floats F16 and BF16, which this package handles as uint16.
const (
	F64  Type = "F64"
	F32  Type = "F32"
	F16  Type = "F16"
	BF16 Type = "BF16"
	I64  Type = "I64"
	I32  Type = "I32"
	I16  Type = "I16"
	I8   Type = "I8"
	U64  Type = "U64"
	U32  Type = "U32"
	U16  Type = "U16"
	U8   Type = "U8"
	Bool Type = "BOOL"
)

// typeBits has the size of an element in bits. The last types have no Go equivalent: a file with
// such tensors can be opened, but they can only be read as bytes.
var typeBits = map[Type]uint64{
	F64: 64, F32: 32, F16: 16, BF16: 16,
	I64: 64, I32: 32, I16: 16, I8: 8,
	U64: 64, U32: 32, U16: 16, U8: 8, Bool: 8,
	"C64": 64, "F8_E4M3": 8, "F8_E5M2": 8, "F8_E8M0": 8, "F8_E4M3FNUZ": 8, "F8_E5M2FNUZ": 8,
	"F6_E2M3": 6, "F6_E3M2": 6, "F4": 4,
}

// A Tensor describes a tensor in a file's header. It does not hold the elements.
type Tensor struct {
	// Name is the tensor's name, which is unique in the file.
	Name string

	// Type is the type of the elements, such as F32.
	Type Type

	// Shape lists the dimensions. It is empty for a scalar.
	Shape []int
}

// String returns name, type and shape: "w" F32 [784 128].
func (t Tensor) String() string { return fmt.Sprintf("%q %s %v", t.Name, t.Type, t.Shape) }

// Len returns the number of elements.
func (t Tensor) Len() int {
	n := 1
	for _, d := range t.Shape {
		n *= d
	}
	return n
}

// bytes returns the size of the elements in bytes, or an error if the type or shape is invalid.
func (t Tensor) bytes() (int64, error) {
	n, known := typeBits[t.Type]
	if !known {
		return 0, fmt.Errorf("tensor %q has the type %q, which the safetensors format does not define", t.Name, t.Type)
	}
	for _, d := range t.Shape {
		high, low := bits.Mul64(n, uint64(d))
		if d < 0 || high > 0 {
			return 0, fmt.Errorf("tensor %q has the invalid shape %v", t.Name, t.Shape)
		}
		n = low
	}
	if n%8 != 0 {
		return 0, fmt.Errorf("tensor %q, %v of %s, does not fill a whole number of bytes", t.Name, t.Shape, t.Type)
	}
	return int64(n / 8), nil
}
