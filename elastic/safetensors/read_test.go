package safetensors

import (
	"archive/zip"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// zipOf returns a zip file with empty files of these names.
func zipOf(t *testing.T, names ...string) string {
	t.Helper()
	var b strings.Builder
	z := zip.NewWriter(&b)
	for _, name := range names {
		if _, err := z.Create(name); err != nil {
			t.Fatal(err)
		}
	}
	if err := z.Close(); err != nil {
		t.Fatal(err)
	}
	return b.String()
}

// Other files are called what they are, also under the name of an index.
func TestOtherFiles(t *testing.T) {
	dir := t.TempDir()
	for text, want := range map[string]string{
		zipOf(t, "m/data.pkl", "m/data/0"):                           "as torch.save writes: save its state_dict with safetensors.torch.save_file",
		zipOf(t, "metadata.json", "config.json", "model.weights.h5"): "Keras 3",
		zipOf(t, "W1.npy", "b1.npy"):                                 "numpy (.npz)",
		zipOf(t, "m.safetensors", "mean.npy"):                        "a zip file: unpack it",
		zipOf(t, "m/data.pkl")[:50]:                                  "a zip file that is cut off",

		"":                                      "it is empty",
		"\x80\x02\x8a\x0a\x6c\xfc\x9c\x46\xf9":  "pickle, as torch.save writes",
		"\x80\x04\x95\x10\x00":                  "a Python pickle:",
		"\x89HDF\r\n\x1a\n":                     "HDF5",
		"\x93NUMPY\x01\x00v\x00{'descr'":        "numpy (.npy)",
		"\x81\xa6params\x82\xa7Dense_0":         "Flax",
		"\xde\x00\x14\xa7Dense_0":               "Flax",
		"GGUF\x03\x00\x00\x00{":                 "GGUF",
		"\x08\x0a\x12\x07pytorch":               "ONNX",
		"\x08\x01\x12\x80\x01":                  "SavedModel",
		"\x1c\x00\x00\x00TFL3":                  "TensorFlow Lite",
		"\x1f\x8b\x08\x00":                      "unpack it",
		"\x89PNG\r\n\x1a\n":                     "an image",
		"version https://git-lfs.github.com/\n": "git lfs pull",
		"<!doctype html><html>":                 "web page",
		"\n  <HTML lang=en>":                    "web page",
		"label,größe\r\n1,2\r\n":                "text, such as CSV",
		"\xff\xfea\x00,\x00":                    "text, such as CSV",
		"\x00\x00\x80\x3f\x00\x00\x00\x40":      `its 8 bytes begin with "\x00\x00\x80?`,
	} {
		for _, name := range []string{"m", "m.json"} {
			path := filepath.Join(dir, name)
			if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
			if _, err := Open(path); err == nil || !strings.HasPrefix(err.Error(), path+": this is not a safetensors file") || !strings.Contains(err.Error(), want) {
				t.Errorf("%.40q: error %v, want it to say %q", text, err, want)
			}
		}
	}
	if _, err := Open(t.TempDir()); err == nil || !strings.Contains(err.Error(), "is a directory") {
		t.Errorf("a folder: error %v", err)
	}
}

// A file that ends in its header is not taken for another format.
func TestCutOffInTheHeader(t *testing.T) {
	const want = "10 bytes, but its header alone needs 16: it has been cut off"
	if _, err := parsed(fileOf("{}              ")[:10]); err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("error %v, want %s", err, want)
	}
}
