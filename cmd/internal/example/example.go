// Package example holds the code that cmd/mnist and cmd/charlm share, so that each shows only its data, model
// and training loop: main, the flags for model files, progress output, and the graph of a classifier.
package example

import (
	"bufio"
	"cmp"
	"compress/gzip"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"

	"github.com/ringrun/ringrun/elastic/blackbox"
	"github.com/ringrun/ringrun/elastic/safetensors/weights"
	"github.com/ringrun/ringrun/membership/input"
)

// Main calls run with the arguments of the process, and exits with 1 if it fails. Signals are left to
// elastic.FromEnv: cancelling the context would lose the current step.
func Main(name string, run func(ctx context.Context, args []string, stdout, stderr io.Writer) error) {
	if err := run(context.Background(), os.Args[1:], os.Stdout, os.Stderr); err != nil && !errors.Is(err, flag.ErrHelp) {
		fmt.Fprintln(os.Stderr, name+":", err)
		os.Exit(1)
	}
}

// Files holds the flags that name the model files to load and save, and the inputs to predict on.
type Files struct {
	Save, Load string       // -save, -load
	Form       weights.Form // -form
	Predict    bool         // -predict
	Inputs     []string     // the positional arguments: files for -predict
}

// AddForm adds -form to the flags.
func (s *Files) AddForm(f *flag.FlagSet) {
	f.Func("form", "save in this smaller `FORM`: f16, bf16, i8, or keep=0.1 to keep only the largest tenth of the weights", func(text string) (err error) {
		s.Form, err = weights.ParseForm(text)
		return err
	})
}

// Parse parses args, in which files may stand anywhere among the flags. If -predict has no files, the error ends
// with hint.
func (s *Files) Parse(f *flag.FlagSet, args []string, hint string) error {
	for {
		if err := f.Parse(args); err != nil {
			return err
		}
		if f.NArg() == 0 {
			break
		}
		s.Inputs, args = append(s.Inputs, f.Arg(0)), f.Args()[1:]
	}
	if err := s.expandPaths(f); err != nil {
		return err
	}
	switch {
	case !s.Predict && len(s.Inputs) > 0:
		return fmt.Errorf("unexpected argument %q", s.Inputs[0])
	case s.Predict && len(s.Inputs) == 0:
		return errors.New("-predict: no files; " + hint)
	case s.Predict && s.Load == "":
		return errors.New("-predict needs -load with a model file written by -save")
	}
	return checkWritable(s.Save)
}

// expandPaths replaces ~ by the home folder in the inputs, and in the flags whose help calls their value FILE or PATH.
func (s *Files) expandPaths(f *flag.FlagSet) (failed error) {
	expand := func(name string) string {
		path, err := input.Path(name)
		failed = cmp.Or(failed, err)
		return path
	}
	for i, name := range s.Inputs {
		s.Inputs[i] = expand(name)
	}
	f.Visit(func(x *flag.Flag) {
		if value, _ := flag.UnquoteUsage(x); value == "FILE" || value == "PATH" {
			_ = x.Value.Set(expand(x.Value.String())) // a string takes any value
		}
	})
	return failed
}

// checkWritable returns an error if path cannot be written, so that a run fails before training, not after.
// The folder must exist on every host, since any peer may be the one that writes.
func checkWritable(path string) error {
	if path == "" {
		return nil
	}
	info, err := os.Stat(path)
	switch {
	case err == nil && info.IsDir():
		return fmt.Errorf("-save %s: is a directory; name a file in it", path)
	case err == nil && !info.Mode().IsRegular():
		return nil // a device or a pipe
	}
	if to, err := filepath.EvalSymlinks(path); err == nil {
		path = to
	}
	if _, err := os.Stat(filepath.Dir(path)); err != nil {
		return fmt.Errorf("-save %s: %w", path, err)
	}
	f, err := os.CreateTemp(filepath.Dir(path), ".ringrun-*") // -save writes a temporary file there, too
	if err != nil {
		return fmt.Errorf("-save %s: %w", path, err)
	}
	return errors.Join(f.Close(), os.Remove(f.Name()))
}

// Finite returns a pointer to x, or nil if x is NaN or infinite: JSON has null, but no NaN.
func Finite(x float64) *float64 {
	if math.IsNaN(x) || math.IsInf(x, 0) {
		return nil
	}
	return &x
}

// ErrNotFinite is for -predict with a model whose outputs are NaN.
var ErrNotFinite = errors.New("the model of -load computes NaN or infinity: some of its weights are infinite, NaN or far too large")

// CheckMemory returns an error if training a model with this many weights needs more memory than the
// process may use. The message begins with flags, the options that set the model's size.
func CheckMemory(flags string, weights uint64) error {
	const bytes = 4 * 4 // the weight, its gradient, and Adam's two moments
	if memory := blackbox.Limit(os.Getpid()); memory > 0 && weights > memory/bytes {
		return fmt.Errorf("%s: %d million weights take %d MB with their gradients and optimizer state, but there are only %d MB of memory",
			flags, weights/1e6, weights*bytes>>20, memory>>20)
	}
	return nil
}

// Gunzip returns the contents of r, decompressed if they begin with gzip's magic number. The file name is
// no guide: browsers may decompress a download and keep its name.
func Gunzip(r io.Reader) (io.Reader, error) {
	b := bufio.NewReader(r)
	if head, _ := b.Peek(2); string(head) == "\x1f\x8b" {
		return gzip.NewReader(b)
	}
	return b, nil
}
