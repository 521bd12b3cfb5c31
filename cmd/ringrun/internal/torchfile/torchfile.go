// Package torchfile reads the files of torch.save and torch.jit.save as named tensors and scalars. It runs no code from them.
//
//	container.go  finds the pickle and the storages, in a zip archive or in the legacy format
//	pickle.go     turns a pickle into a graph of inert objects
//	walk.go       names the leaves of that graph
//	order.go      names the keys of dicts, and orders the members of sets
//	tensor.go     recognises the tensors of torch
//	window.go     lets the views of one storage share a read
//	numpy.go      recognises the arrays and scalars of NumPy
//
// # Names
//
// A name joins keys, indices and attributes with dots: "optimizer.state.0.exp_avg". The tensors of a whole module have the
// names of its state_dict. An instance also has "__class__", and "__args__" if it was pickled with arguments. A bare tensor is
// "tensor", and a bare scalar "value". A name that is already taken gets "~2", "~3" and so on. Empty containers have no entry.
// A list or tuple of 8 or more integers, texts or flags, such as tokens, is one string with its length and a hash.
//
// A shared object appears under each of its paths, because a resumed program may hold copies of it instead. A reference that
// closes a cycle is the string "<same as PATH>". So is every repeated container in a file that has too many paths to list.
package torchfile

import (
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/ringrun/ringrun/elastic/safetensors"
)

// ErrFormat reports a file in another format. A file that begins like one of torch.save but is cut off gives another error.
var ErrFormat = errors.New("not a file of torch.save")

// A File is an open file of torch.save. No name occurs twice among its tensors and scalars.
type File struct {
	// Tensors also has NumPy arrays, and byte strings as U8. Complex numbers are floats with a last dimension of 2.
	// Each Write may be called repeatedly and concurrently until Close. It fails if the elements have a wrong checksum.
	Tensors []safetensors.Part

	// Scalars holds float64, int64, bool, string or nil. Integers beyond int64 are hexadecimal strings.
	Scalars map[string]any

	file *os.File
}

// Open reads the structure of a file. The elements of torch's tensors stay on disk.
func Open(path string) (*File, error) {
	info, err := os.Stat(path)
	if err != nil {
		return nil, err
	}
	if !info.Mode().IsRegular() { // opening a pipe would block
		return nil, fmt.Errorf("%s: %w", path, ErrFormat)
	}

	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	f, err := read(io.NewSectionReader(file, 0, info.Size()))
	if err != nil {
		file.Close()
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	f.file = file
	return f, nil
}

// Close closes the file.
func (f *File) Close() error { return f.file.Close() }

func read(file *io.SectionReader) (*File, error) {
	c, err := readContainer(file)
	if err != nil {
		return nil, err
	}

	f, err := flatten(c, everyPath)
	if errors.Is(err, errTooComplex) {
		return flatten(c, firstPath)
	}
	return f, err
}
