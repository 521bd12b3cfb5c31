package safetensors

import (
	"archive/zip"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"path"
	"regexp"
)

// Telling a safetensors file from the other files that people take for a model, by their first bytes.

// headLen is how many bytes are looked at.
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
	{`GGUF`, "a GGUF file: get the model that it was converted from"},
	{`....TFL3`, "a model of TensorFlow Lite: get the model that it was converted from"},
	// Protocol buffers: field 1 is a small version number, and one with a length follows.
	{`\x08\x01\x12`, "probably a SavedModel of TensorFlow: " + fromNumpy},
	{`\x08[\x03-\x1f][\x12\x1a\x22\x28\x32\x3a\x42]`, "probably an ONNX model: " + fromNumpy},
	{`\x1f\x8b|\x28\xb5\x2f\xfd|\xfd7zXZ|BZh[1-9]1AY|7z\xbc\xaf|.{257}ustar`, "a compressed file or an archive: unpack it"},
	{`\x89PNG|\xff\xd8\xff|GIF8[79]a`, "a picture: give the file of a model"},
	{`version https://git-lfs`, "only the pointer that Git LFS leaves: git lfs pull brings the file"},
	{`(\xef\xbb\xbf)?\s*<(?i:!doctype|!--|html|head|body|meta|script)`, "a web page: download the file that it is about"},
	{`\xff\xfe.\x00|\xfe\xff\x00|[^\x00-\x08\x0e-\x1f]+$`, "text, such as CSV or JSON: give the file of a model"},
}

// otherFormat returns the error for a file that is no safetensors file, and begins with head.
func otherFormat(r io.ReaderAt, size int64, head []byte) error {
	const no = "this is no safetensors file"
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
	return fmt.Errorf("%s: its %d bytes begin with %q, want the length of a header of at most %d bytes, and {", no, size, head[:min(len(head), 12)], MaxHeader)
}

// zipFormat tells by the names in a zip file which program has written it.
func zipFormat(r io.ReaderAt, size int64) string {
	z, _ := zip.NewReader(r, size) // with unsafe names there is an error, and a reader
	if z == nil {
		return "a zip file that is cut off or damaged, perhaps of torch.save, Keras or numpy: get the model as safetensors"
	}
	arrays := 0
	for _, f := range z.File {
		switch name := path.Base(f.Name); {
		case name == "data.pkl":
			return "a zip file, as torch.save writes: " + fromTorch
		case f.Name == "model.weights.h5" || f.Name == "model.weights.npz":
			return "a model of Keras 3 (.keras): " + fromNumpy
		case path.Ext(name) == ".npy":
			arrays++
		}
	}
	if arrays > 0 && arrays == len(z.File) {
		return "arrays of numpy (.npz): " + fromNumpy
	}
	return "a zip file: unpack it"
}
