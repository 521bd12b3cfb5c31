package safetensors

import (
	"archive/zip"
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/membership/input"
)

// A File is an open safetensors file, or all files of a sharded model, which a JSON index lists. Open
// reads only the headers; Reader and Elements read one tensor. A File is safe for concurrent use.
type File struct {
	name     string
	size     int64
	metadata map[string]string
	tensors  []Tensor
	places   map[string]location
	closers  []io.Closer
	parts    map[string]Part // by name, from FromParts
}

// A location is the file and the byte range of a tensor's elements.
type location struct {
	Tensor
	file  string
	r     io.ReaderAt
	begin int64
	bytes int64
}

// Open opens a file, or all files listed in an index such as model.safetensors.index.json. If path is a
// directory, it opens the index in it or, if there is none, the only safetensors file. A leading ~ is the
// home directory.
func Open(path string) (*File, error) {
	path, err := input.Path(path)
	if err != nil {
		return nil, err
	}
	return openPath(path)
}

// openPath takes a ~ literally, lest a name in an index lead out of its folder.
func openPath(path string) (*File, error) {
	if info, err := os.Stat(path); err == nil && info.IsDir() {
		path = filepath.Join(path, fileIn(path))
	}
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	file, err := open(f, path)
	if err != nil {
		f.Close()
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return file, nil
}

func open(f *os.File, path string) (*File, error) {
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	switch {
	case info.IsDir():
		return nil, errors.New("is a directory: give the path of a safetensors file in it")
	case !info.Mode().IsRegular():
		return nil, errors.New("is a pipe or a device, which can only be read once: save its content to a file")
	}
	if strings.HasSuffix(path, ".json") {
		return openIndex(f, info.Size(), path)
	}
	file, err := parse(f, info.Size(), path)
	if err == nil {
		file.closers = append(file.closers, f)
	}
	return file, err
}

// fileIn returns the name of the only index in a folder, or else of the only safetensors file, or "".
func fileIn(folder string) string {
	all, _ := os.ReadDir(folder) // Open reports the error
	for _, end := range []string{".safetensors.index.json", ".safetensors"} {
		var names []string
		for _, e := range all {
			if strings.HasSuffix(e.Name(), end) {
				names = append(names, e.Name())
			}
		}
		if len(names) == 1 {
			return names[0]
		}
	}
	return ""
}

// New reads the header of a file of the given size from r. Errors begin with name.
func New(r io.ReaderAt, size int64, name string) (*File, error) {
	f, err := parse(r, size, name)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return f, nil
}

// FromParts is for tools: it returns the File that Write would write, without writing it. Each call of Reader calls the
// Write of one part, and holds that tensor in memory. The Size does not count a header.
func FromParts(name string, metadata map[string]string, parts ...Part) (*File, error) {
	h, parts, err := arrange(metadata, parts)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}

	f := &File{name: name, metadata: metadata, places: map[string]location{}, parts: map[string]Part{}}
	for i, e := range h.entries {
		f.add(location{Tensor: e.Tensor, file: name, bytes: e.end - e.begin})
		f.parts[e.Name] = parts[i]
		f.size = e.end
	}
	return f, nil
}

func parse(r io.ReaderAt, size int64, name string) (*File, error) {
	n, err := headerLength(r, size)
	if err != nil {
		return nil, err
	}
	data := size - 8 - n
	if data < 0 {
		return nil, fmt.Errorf("the file has %d bytes, but its header alone needs %d: it has been cut off", size, n)
	}
	text := make([]byte, n)
	if _, err := io.ReadFull(io.NewSectionReader(r, 8, n), text); err != nil {
		return nil, fmt.Errorf("read the header: %w", err)
	}
	h, err := parseHeader(text, data)
	if err != nil {
		return nil, err
	}
	f := &File{name: name, size: size, metadata: h.metadata, places: make(map[string]location, len(h.entries))}
	for _, e := range h.entries {
		f.add(location{e.Tensor, name, r, size - data + e.begin, e.end - e.begin})
	}
	return f, nil
}

// headLen is how many bytes are read to tell the format of a file.
const headLen = 512

// headerLength returns the length of the header. The format has no magic bytes, and a length may begin with those of
// another format: a safetensors file is known by a possible length and the brace behind it.
func headerLength(r io.ReaderAt, size int64) (int64, error) {
	head := make([]byte, min(size, headLen))
	if _, err := r.ReadAt(head, 0); err != nil && !errors.Is(err, io.EOF) {
		return 0, err
	}
	if len(head) > 8 && head[8] == '{' {
		if n := binary.LittleEndian.Uint64(head); n <= MaxHeader {
			return int64(n), nil
		}
	}
	return 0, otherFormat(r, size, head)
}

// What to do with a model in another format.
const (
	fromTorch = "save its state_dict with safetensors.torch.save_file"
	fromNumpy = "save its weights by name with safetensors.numpy.save_file"
)

// otherFormats are tried in order. Their patterns match the beginning of a file, with a character for each byte.
var otherFormats = []struct{ pattern, what string }{
	{`\x80[\x02-\x05]\x8a\x0a\x6c\xfc`, "a Python pickle, as torch.save writes: " + fromTorch},
	{`\x80[\x02-\x05]`, "a Python pickle: " + fromNumpy},
	{`\x89HDF`, "an HDF5 file (.h5), as Keras writes: " + fromNumpy},
	{`\x93NUMPY`, "an array of numpy (.npy): " + fromNumpy},
	{`([\x81-\x8f]|\xde..)[\xa1-\xbf\xd9]`, "a msgpack file, as Flax writes: save its flattened parameters with safetensors.flax.save_file"},
	{`RRCK`, "a checkpoint of ringrun: convert it with ringrun model -export model.safetensors CHECKPOINT"},
	{`GGUF`, "a GGUF file: get the model that it was converted from"},
	{`....TFL3`, "a model of TensorFlow Lite: get the model that it was converted from"},
	// Protocol buffers: field 1 is a small version number, and one with a length follows.
	{`\x08\x01\x12`, "probably a SavedModel of TensorFlow: " + fromNumpy},
	{`\x08[\x03-\x1f][\x12\x1a\x22\x28\x32\x3a\x42]`, "probably an ONNX model: " + fromNumpy},
	{`\x1f\x8b|\x28\xb5\x2f\xfd|\xfd7zXZ|BZh[1-9]1AY|7z\xbc\xaf|.{257}ustar`, "a compressed file or an archive: unpack it"},
	{`\x89PNG|\xff\xd8\xff|GIF8[79]a`, "an image: give the path of a model file"},
	{`version https://git-lfs`, "only a Git LFS pointer: run git lfs pull to download the file"},
	{`(\xef\xbb\xbf)?\s*<(?i:!doctype|!--|html|head|body|meta|script)`, "a web page: download the model file itself"},
	{`\xff\xfe.\x00|\xfe\xff\x00|[^\x00-\x08\x0e-\x1f]+$`, "text, such as CSV or JSON: give the path of a model file"},
}

// otherFormat returns the error for a file that is no safetensors file, and begins with head.
func otherFormat(r io.ReaderAt, size int64, head []byte) error {
	const no = "this is not a safetensors file"
	if len(head) >= 4 && string(head[:4]) == "PK\x03\x04" {
		return fmt.Errorf("%s, but %s", no, zipFormat(r, size))
	}
	text := make([]rune, len(head))
	for i, b := range head {
		text[i] = rune(b)
	}
	for _, f := range otherFormats {
		if regexp.MustCompile(`(?s)^(?:` + f.pattern + `)`).MatchString(string(text)) {
			return fmt.Errorf("%s, but %s", no, f.what)
		}
	}
	if size == 0 {
		return fmt.Errorf("%s: it is empty", no)
	}
	return fmt.Errorf("%s: its %d bytes begin with %q, expected a header length of at most %d bytes, followed by {", no, size, head[:min(len(head), 12)], MaxHeader)
}

// zipFormat tells by the names in a zip file which program has written it.
func zipFormat(r io.ReaderAt, size int64) string {
	z, _ := zip.NewReader(r, size) // with unsafe names there is an error, and a reader
	if z == nil {
		return "a zip file that is cut off or damaged, perhaps from torch.save, Keras or numpy: get the model as safetensors"
	}
	arrays := 0
	for _, f := range z.File {
		switch name := filepath.Base(f.Name); {
		case name == "data.pkl":
			return "a zip file, as torch.save writes: " + fromTorch
		case f.Name == "model.weights.h5" || f.Name == "model.weights.npz":
			return "a model of Keras 3 (.keras): " + fromNumpy
		case filepath.Ext(name) == ".npy":
			arrays++
		}
	}
	if arrays > 0 && arrays == len(z.File) {
		return "arrays of numpy (.npz): " + fromNumpy
	}
	return "a zip file: unpack it"
}

func (f *File) add(p location) {
	f.places[p.Name] = p
	f.tensors = append(f.tensors, p.Tensor)
}

// Close closes the files that Open has opened.
func (f *File) Close() error {
	var errs []error
	for _, c := range f.closers {
		errs = append(errs, c.Close())
	}
	return errors.Join(errs...)
}

// Name returns the path that was opened.
func (f *File) Name() string { return f.name }

// Size returns the size of the file in bytes, or the total of all files of an index.
func (f *File) Size() int64 { return f.size }

// Metadata returns the metadata of the header. The caller must not modify the map.
func (f *File) Metadata() map[string]string { return f.metadata }

// Tensors returns all tensors, in the order of their data; for an index, sorted by name.
func (f *File) Tensors() []Tensor { return slices.Clone(f.tensors) }

// Tensor returns the description of the named tensor.
func (f *File) Tensor(name string) (t Tensor, ok bool) {
	p, ok := f.places[name]
	return p.Tensor, ok
}

// Reader returns a reader of the raw bytes of one tensor. No other tensor is read.
func (f *File) Reader(name string) (io.Reader, error) {
	p, ok := f.places[name]
	if !ok {
		return nil, fmt.Errorf("%s has no tensor %q", f.name, name)
	}

	if part, ok := f.parts[name]; ok {
		elements := bytes.NewBuffer(make([]byte, 0, p.bytes))
		if err := part.Write(&limitedWriter{w: elements, left: p.bytes}); err != nil {
			return nil, fmt.Errorf("%s: tensor %q: %w", f.name, name, err)
		}
		p.r = bytes.NewReader(elements.Bytes())
	}
	return &tensorReader{section: io.NewSectionReader(p.r, p.begin, p.bytes), place: p}, nil
}

// A tensorReader reads one tensor. If the file has been truncated since it was opened, the error names
// the tensor.
type tensorReader struct {
	section *io.SectionReader
	place   location
	read    int64
}

func (e *tensorReader) Read(b []byte) (int, error) {
	n, err := e.section.Read(b)
	e.read += int64(n)
	if errors.Is(err, io.EOF) && e.read < e.place.bytes {
		err = io.ErrUnexpectedEOF
	}
	if err != nil && !errors.Is(err, io.EOF) {
		err = fmt.Errorf("%s: tensor %q, byte %d of %d: %w", e.place.file, e.place.Name, e.read, e.place.bytes, err)
	}
	return n, err
}

// An Element is a Go type that tensors can have. F16 and BF16 are read as their bits, in uint16.
type Element interface {
	float64 | float32 | int64 | int32 | int16 | int8 | uint64 | uint32 | uint16 | uint8 | bool
}

// typesOf returns the types of a file that can be read as T. The first is the one that T is written
// as.
func typesOf[T Element]() []Type { return elementTypes[reflect.TypeFor[T]().Kind()] }

var elementTypes = map[reflect.Kind][]Type{
	reflect.Float64: {F64}, reflect.Float32: {F32}, reflect.Bool: {Bool},
	reflect.Int64: {I64}, reflect.Int32: {I32}, reflect.Int16: {I16}, reflect.Int8: {I8},
	reflect.Uint64: {U64}, reflect.Uint32: {U32}, reflect.Uint16: {U16, F16, BF16}, reflect.Uint8: {U8},
}

// pieceLen is how many elements are converted at a time.
const pieceLen = 8 << 10

// Of returns a tensor to be written, with the elements in row-major order. Without a shape it is
// a vector.
func Of[T Element](name string, elements []T, shape ...int) Part {
	if shape == nil {
		shape = []int{len(elements)}
	}
	return Part{Tensor{name, typesOf[T]()[0], shape}, func(w io.Writer) error {
		var buf []byte
		for piece := range slices.Chunk(elements, pieceLen) {
			b, err := binary.Append(buf[:0], binary.LittleEndian, piece)
			if err != nil {
				return err
			}
			if _, err := w.Write(b); err != nil {
				return err
			}
			buf = b
		}
		return nil
	}}
}

// Elements reads a whole tensor, in row-major order. Its type must match T.
func Elements[T Element](f *File, name string) ([]T, error) {
	r, err := f.Reader(name)
	if err != nil {
		return nil, err
	}
	t, _ := f.Tensor(name)
	if types := typesOf[T](); !slices.Contains(types, t.Type) {
		return nil, fmt.Errorf("%s: tensor %q is %s, expected %v", f.name, name, t.Type, types[0])
	}
	out := make([]T, t.Len())
	var buf []byte
	for piece := range slices.Chunk(out, pieceLen) {
		n := binary.Size(piece)
		buf = slices.Grow(buf[:0], n)[:n]
		if _, err := io.ReadFull(r, buf); err != nil {
			return nil, err
		}
		if _, err := binary.Decode(buf, binary.LittleEndian, piece); err != nil {
			return nil, err
		}
	}
	return out, nil
}

// openIndex opens all files that an index names, relative to its directory:
//
//	{"metadata": {"total_size": 16}, "weight_map": {"w": "model-00001-of-00002.safetensors", …}}
func openIndex(r io.ReadCloser, size int64, path string) (*File, error) {
	defer r.Close()
	if size > MaxHeader {
		return nil, fmt.Errorf("the index has %d bytes, but the limit is %d", size, MaxHeader)
	}
	b, err := io.ReadAll(r)
	if err != nil {
		return nil, err
	}
	names, err := parseIndex(b)
	if err != nil {
		if !bytes.HasPrefix(bytes.TrimSpace(b), []byte("{")) {
			err = otherFormat(bytes.NewReader(b), int64(len(b)), b[:min(len(b), headLen)])
		}
		return nil, err
	}
	all := &File{name: path, metadata: make(map[string]string), places: make(map[string]location, len(names))}
	if err := all.openShards(names); err != nil {
		all.Close()
		return nil, err
	}
	return all, nil
}

// openShards opens the files of an index, given as a map from tensor name to file name.
func (f *File) openShards(files map[string]string) (err error) {
	parts := make(map[string]*File)
	for _, name := range slices.Sorted(maps.Keys(files)) {
		file := files[name]
		if parts[file] == nil {
			if parts[file], err = openPath(filepath.Join(filepath.Dir(f.name), file)); err != nil {
				return err
			}
			f.closers = append(f.closers, parts[file])
			f.size += parts[file].size
			maps.Copy(f.metadata, parts[file].metadata)
		}
		p, ok := parts[file].places[name]
		if !ok {
			return fmt.Errorf("the index lists tensor %q in %s, but that file does not contain it", name, file)
		}
		f.add(p)
	}
	return nil
}

// parseIndex returns the file of every tensor.
func parseIndex(b []byte) (files map[string]string, err error) {
	s := newScanner(b)
	err = s.object("the index", func(key string) error {
		if key != "weight_map" {
			return jsonError(s.Decode(new(json.RawMessage)))
		}
		files = make(map[string]string)
		return s.object(key, func(name string) (err error) {
			file, err := s.text(fmt.Sprintf("the file of tensor %q", name))
			if err == nil && (!filepath.IsLocal(file) || filepath.Ext(file) == ".json") {
				err = fmt.Errorf("the file of tensor %q is %q, expected a safetensors file in the directory of the index", name, file)
			}
			files[name] = file
			return err
		})
	})
	if err == nil && files == nil {
		err = errors.New("has no weight_map: it is not an index of safetensors files")
	}
	return files, err
}
