package check

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"encoding/json"
	"io"
	"maps"
	"math"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/ringrun/ringrun/cmd/internal/scratch"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/check/compare"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/torchfile"
	"github.com/ringrun/ringrun/elastic/safetensors"
	"github.com/zeebo/xxh3"
)

// files are those that a run has written, by their paths from the folder.
type files map[string]*file

// A file is what the check keeps of one.
type file struct {
	size     int64
	modified time.Time
	head     []byte

	// A file of safetensors or torch.save has entries, and any other a hash. One of JSON has both.
	hasTensors bool
	entries    compare.Snapshot
	hash       uint64
}

const (
	headBytes     = 4 << 10
	mostJSONBytes = 64 << 20
)

// notResults matches the files that Python and ringrun write for themselves. Outside the folder it also matches hidden paths,
// where libraries keep caches and settings.
var notResults = regexp.MustCompile(`(^|/)(__pycache__/|\.cache/|\.ringrun-)|^\.\./(.*/)?\.[^.]`)

func readFiles(ctx context.Context, space *scratch.Space) (files, error) {
	written, err := space.Written()
	if err != nil {
		return nil, err
	}

	all := files{}
	for name, path := range written {
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
		if notResults.MatchString(name) {
			continue
		}
		if all[name], err = readFile(path); err != nil {
			return nil, err
		}
	}
	return all, nil
}

func readFile(path string) (*file, error) {
	in, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer in.Close()
	info, err := in.Stat()
	if err != nil {
		return nil, err
	}

	f := &file{size: info.Size(), modified: info.ModTime(), head: make([]byte, min(info.Size(), headBytes))}
	if _, err := in.ReadAt(f.head, 0); err != nil {
		return nil, err
	}

	// A damaged file counts as bytes, and so differs from an intact one.
	read := readTorchFile
	if len(f.head) > 8 && binary.LittleEndian.Uint64(f.head) < uint64(f.size) {
		read = readSafetensors
	}
	if entries, err := read(path); err == nil {
		f.hasTensors, f.entries = true, entries
		return f, nil
	}

	if strings.HasSuffix(path, ".json") && f.size <= mostJSONBytes {
		f.entries = readJSON(io.NewSectionReader(in, 0, f.size))
	}
	hash := xxh3.New()
	_, err = io.Copy(hash, in)
	f.hash = hash.Sum64()
	return f, err
}

func readTorchFile(path string) (s compare.Snapshot, err error) {
	f, err := torchfile.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()

	err = s.AddTensors(compare.Tensor, f.Tensors...)
	s.AddScalars(f.Scalars)
	return s, err
}

func readSafetensors(path string) (s compare.Snapshot, err error) {
	f, err := safetensors.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()

	for _, t := range f.Tensors() {
		write := func(w io.Writer) error {
			elements, err := f.Reader(t.Name)
			if err == nil {
				_, err = io.Copy(w, elements)
			}
			return err
		}
		if err := s.AddTensors(compare.Tensor, safetensors.Part{Tensor: t, Write: write}); err != nil {
			return nil, err
		}
	}
	return s, nil
}

// readJSON returns an entry for each key with fractional numbers, or nil. Whole numbers may be ranks or counts of peers.
func readJSON(in io.Reader) (s compare.Snapshot) {
	var content any
	if json.NewDecoder(in).Decode(&content) != nil {
		return nil
	}

	elements := map[string][]byte{}
	hasFractions := map[string]bool{}
	visitNumbers("", content, func(path string, x float64) {
		elements[path] = binary.LittleEndian.AppendUint64(elements[path], math.Float64bits(x))
		if x != math.Trunc(x) {
			hasFractions[path] = true
		}
	})

	for _, path := range slices.Sorted(maps.Keys(hasFractions)) {
		name := cmp.Or(strings.TrimPrefix(path, "."), "the content")
		part := safetensors.Part{Tensor: safetensors.Tensor{Name: name, Type: safetensors.F64, Shape: []int{len(elements[path]) / 8}}}
		part.Write = func(w io.Writer) error {
			_, err := w.Write(elements[path])
			return err
		}
		_ = s.AddTensors(compare.Tensor, part) // only reading can fail
	}
	return s
}

// visitNumbers calls visit with each number and the keys that lead to it. The items of a list have the same path.
func visitNumbers(path string, content any, visit func(path string, x float64)) {
	switch content := content.(type) {
	case float64:
		visit(path, content)
	case []any:
		for _, item := range content {
			visitNumbers(path, item, visit)
		}
	case map[string]any:
		for _, key := range slices.Sorted(maps.Keys(content)) {
			visitNumbers(path+"."+key, content[key], visit)
		}
	}
}

// extends reports whether f is an earlier file with more appended. Either may be nil.
func (f *file) extends(earlier *file) bool {
	return f != nil && earlier != nil && f.size > earlier.size && bytes.HasPrefix(f.head, earlier.head)
}
