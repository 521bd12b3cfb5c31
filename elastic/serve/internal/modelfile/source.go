package modelfile

import (
	"fmt"
	"io"
	"math"
	"os"
	"strings"

	"github.com/ringrun/ringrun/elastic/safetensors"
)

// A source is a model that can be read repeatedly: an open file, or a directory or index of safetensors files.
type source struct {
	path string
	info os.FileInfo
	file *os.File // nil for a directory or index
}

func open(path string) (*source, error) {
	// If the file is replaced between Stat and Open, info is out of date, which only causes one more read.
	info, err := os.Stat(path)
	if err != nil {
		return nil, err
	}

	src := &source{path: path, info: info}
	switch {
	case info.IsDir():
	case !info.Mode().IsRegular():
		err = fmt.Errorf("%s is not a regular file", path) // opening a pipe would block
	case !strings.HasSuffix(path, ".json"):
		src.file, err = os.Open(path)
	}
	return src, err
}

func (s *source) close() {
	if s.file != nil {
		s.file.Close()
	}
}

// copyTo writes the current contents to w.
func (s *source) copyTo(w io.Writer) error {
	if s.file == nil {
		return merge(w, s.path)
	}
	_, err := io.Copy(w, io.NewSectionReader(s.file, 0, math.MaxInt64))
	return err
}

// merge writes all tensors of a directory or index as one safetensors file.
func merge(w io.Writer, path string) error {
	f, err := safetensors.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()

	var parts []safetensors.Part
	for _, t := range f.Tensors() {
		r, err := f.Reader(t.Name)
		if err != nil {
			return err
		}
		parts = append(parts, safetensors.Part{Tensor: t, Write: func(w io.Writer) error {
			_, err := io.Copy(w, r)
			return err
		}})
	}
	return safetensors.Write(w, f.Metadata(), parts...)
}
