package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"

	"github.com/ringrun/ringrun/cmd/ringbench/internal/finetune"
	"github.com/ringrun/ringrun/membership/settings"
)

// This file has what versus-ddp and versus-failures share. Both race the ways of package finetune against each other.

const isolationHelp = "Each run has a network of its own, which reaches nothing else. That needs Linux\n" +
	"with the programs unshare and ip, and root or user namespaces."

type finetuneFlags struct {
	common
	ways    []finetune.Way
	model   string
	python  string
	verbose bool
}

// table returns the shared flags. -ways chooses among the given ways, and "all" leaves out the further ones.
func (f *finetuneFlags) table(workers settings.Setting, ways []finetune.Way, further ...finetune.Way) settings.Table {
	return settings.Table{
		{At: new(string), Flag: "ways", Default: "all", Read: someOf(&f.ways, ways, further...), Help: "the ways to compare, separated by commas"},
		workers,
		{At: &f.model, Flag: "model", Default: "distilbert/distilgpt2", Read: readModel,
			Help: "the pretrained causal language `MODEL`: a name on Hugging Face, a folder, or tiny for a trial whose times mean nothing"},
		f.turnsFlag(),
		pythonFlag(&f.python),
		f.jsonFlag(),
		{At: &f.verbose, Flag: "verbose", Topic: "Output", Help: "copy the output of launchers and workers to standard error"},
	}
}

// someOf returns a Setting.Read function that parses "all", or a list of values of all, in which none may occur twice.
// A list may also have the further values.
func someOf[T fmt.Stringer](to *[]T, all []T, further ...T) func(string) (string, error) {
	return func(text string) (string, error) {
		if text == "all" {
			*to = slices.Clone(all)
			return text, nil
		}

		seen := map[string]bool{}
		return list(to, func(name string) (none T, err error) {
			if seen[name] {
				return none, fmt.Errorf("%q is listed twice", name)
			}
			seen[name] = true
			return oneOf(slices.Concat(all, further)...)(name)
		})(text)
	}
}

// readModel makes the path of a folder absolute, because the workers run elsewhere.
func readModel(name string) (string, error) {
	if name == "" {
		return "", errors.New("expected a name on Hugging Face, a folder, or tiny")
	}
	if _, err := os.Stat(name); err == nil && name != finetune.Tiny {
		return filepath.Abs(name)
	}
	return name, nil
}

// findTools returns all that the jobs need, so that nothing turns out to be missing after minutes of measuring.
// It may build ringrun into dir.
func (p *program) findTools(ctx context.Context, dir string, f *finetuneFlags, jobs ...finetune.Job) (finetune.Tools, error) {
	p.line.show("looking for Python's packages and the model")
	python, err := finetune.Prepare(ctx, cmp.Or(f.python, "python3"), jobs, f.ways)
	if err != nil {
		return finetune.Tools{}, err
	}

	programs, err := p.examplePrograms(ctx, dir, nil)
	return finetune.Tools{Python: python, Ringrun: programs["ringrun"]}, err
}

// workersLog returns the destination of the output of launchers and workers.
func (p *program) workersLog(f *finetuneFlags) io.Writer {
	if f.verbose {
		return p.line.above(p.stderr)
	}
	return io.Discard
}

// A runLabel begins the JSON object of a run.
type runLabel struct {
	Job      string `json:"job"`
	Way      string `json:"way"`
	Workers  int    `json:"np"`
	Samples  int    `json:"samples"`
	Versions string `json:"versions"`
}

func labelOf(tools finetune.Tools, job finetune.Job, way finetune.Way) runLabel {
	return runLabel{job.String(), way.Name, job.Workers, job.Samples(), tools.Python.Versions}
}

func pythonFlag(at *string) settings.Setting {
	return settings.Setting{At: at, Flag: "python", Path: true, Help: "the Python `PROGRAM` that has torch installed (default: python3)"}
}
