package main

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/elastic/safetensors"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// charlm runs the program and returns what it prints.
func charlm(t *testing.T, args ...string) string {
	t.Helper()
	var out bytes.Buffer
	if err := run(t.Context(), args, &out, io.Discard); err != nil {
		t.Fatalf("%v: %v", args, err)
	}
	return out.String()
}

// write returns the path of a file with this text.
func write(t *testing.T, name string, text []byte) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), name)
	if err := os.WriteFile(path, text, 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// A model that was saved measures a text as it did when it was trained, continues it, and
// learns on from there: also another text, with the characters that it knows.
func TestSavedModel(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	learned := words(8000)
	text := write(t, "text", learned)
	for _, form := range []string{"f32", "i8", "keep=0.9"} {
		path := filepath.Join(t.TempDir(), "m.safetensors")
		s := parseSummary(t, charlm(t, "-text", text, "-bytes", "6000", "-steps", "200", "-hidden", "24", "-lr", "0.01", "-save", path, "-form", form))
		out := charlm(t, "-load", path, "-predict", write(t, "rest", learned[6000:]))
		var bits float64
		if _, err := fmt.Sscanf(out[strings.LastIndex(out, ": ")+2:], "%f bits/char\n", &bits); err != nil || bits < *s.TestBits-0.01 || bits > *s.TestBits+0.1 {
			t.Errorf("%s: %q, error %v; the summary says %.3f", form, out, err, *s.TestBits)
		}
		if out = charlm(t, "-load", path, "-predict", write(t, "short", []byte("range return if e")), "-sample", "3"); out != "range return if err \n" {
			t.Errorf("%s: continues as %q, want if err", form, out)
		}
		other := write(t, "other", bytes.ReplaceAll(learned, []byte("range"), []byte("RANGE")))
		again := parseSummary(t, charlm(t, "-text", other, "-bytes", "6000", "-steps", "1", "-lr", "1e-9", "-load", path))
		if *again.TestBits < *s.TestBits+0.2 {
			t.Errorf("%s: unknown characters cost nothing: %.3f bits, %.3f without", form, *again.TestBits, *s.TestBits)
		}
	}
}

// A model that has diverged ends with a summary all the same, and foresees nothing.
func TestModelWithoutNumbers(t *testing.T) {
	text := write(t, "text", words(8000))
	path := filepath.Join(t.TempDir(), "m.safetensors")
	s := parseSummary(t, charlm(t, "-text", text, "-bytes", "6000", "-steps", "3", "-hidden", "8", "-lr", "1e30", "-save", path))
	if s.TestBits != nil {
		t.Errorf("it needs %v bits", *s.TestBits)
	}
	err := run(t.Context(), []string{"-load", path, "-predict", text}, io.Discard, io.Discard)
	if err == nil || !strings.Contains(err.Error(), "the model of -load computes NaN or infinity") {
		t.Errorf("error %v", err)
	}
}

func TestFilesAreChecked(t *testing.T) {
	text := write(t, "text", words(8000))
	path := filepath.Join(t.TempDir(), "m.safetensors")
	charlm(t, "-text", text, "-bytes", "6000", "-steps", "1", "-hidden", "8", "-save", path)
	file := func(alphabet string, parts ...safetensors.Part) string {
		path := filepath.Join(t.TempDir(), "x.safetensors")
		if err := safetensors.WriteFile(path, map[string]string{"alphabet": alphabet}, parts...); err != nil {
			t.Fatal(err)
		}
		return path
	}
	for args, want := range map[string]string{
		"-predict":                     "-predict: no files",
		"-predict " + text:             "-predict needs -load",
		"-form i8":                     "-form i8 needs -save",
		"-load " + text:                "this is not a safetensors file",
		"-load " + file(""):            "its metadata has no alphabet; expected a file written by charlm -save",
		"-load " + file("[7,7]"):       "its alphabet contains 7, which is a duplicate",
		"-load " + file("[7]"):         "has an embedding [] and a hidden layer [] for 1 characters",
		"-load " + path + " -hidden 9": "-hidden 9 does not match the model file of -load, which has 8",
		"-load " + path + " -predict " + write(t, "tiny", []byte("if")): "tiny has 2 characters, which is too short: the model predicts each character from the 8 before it",
	} {
		err := run(t.Context(), strings.Fields(args), io.Discard, io.Discard)
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: error %v, want it to say %q", args, err, want)
		}
	}
}
