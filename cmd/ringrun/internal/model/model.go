// Package model implements the command ringrun model. It lists the tensors of a safetensors file or a checkpoint with
// their types, shapes and value ranges, compares several files with the first, element by element, and exports checkpoints.
package model

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"math"
	"os"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/cmd/internal/cmdline"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/saved"
	"github.com/ringrun/ringrun/elastic/safetensors"
	"github.com/ringrun/ringrun/elastic/safetensors/weights"
	"github.com/ringrun/ringrun/membership/settings"
	"github.com/urfave/cli/v3"
)

// Command returns ringrun model. This file builds a Report for each file, compare.go compares them, numbers.go reads
// the elements, print.go prints the reports, and checkpoint.go opens and exports checkpoints.
func Command() *cli.Command {
	var all, asJSON bool
	var target string
	var selection saved.Options
	return &cli.Command{
		Name: "model", Usage: "list, compare or export the tensors in safetensors files and checkpoints", ArgsUsage: "FILE…",
		Description: "A FILE may come from mnist, charlm, your own program, PyTorch or Hugging Face, " +
			"or be the index of a sharded model (model.safetensors.index.json). " +
			"It may also be a checkpoint, or the directory of -checkpoint, which stands for the newest intact one. " +
			"The TYPE column uses the notation of -form in mnist and charlm: " +
			"keep=0.25 means that a quarter of the weights remain after pruning. " +
			"Two runs show the same order if they used the same number of samples with the same seed.",
		Flags: cmdline.Flags(settings.Table{
			{At: &all, Flag: "range", Help: "print the value range of each tensor even for files above 256 MB, or when several files are given"},
			{At: &asJSON, Flag: "json", Help: "print one JSON object for each file"},
			{At: &target, Flag: "export", Help: "write the weights of a checkpoint to this safetensors `FILE`"},
			{At: &selection.Prefix, Flag: "prefix", Help: "take only the tensors of a checkpoint whose names begin with this `TEXT`, and remove it from the names"},
			{At: &selection.Stored, Flag: "stored", Help: "take the tensors of a checkpoint as training stores them: for PyTorch, tied weights under their first name, " +
				"trained ones with at least 32 bits, channels_last in the order of memory, and all buffers that are numbers or vectors as one tensor"},
			{At: &selection.Variables, Flag: "variables", Help: "take the script's variables from a checkpoint of ringrun.join, in place of the weights"},
		}),
		Action: func(_ context.Context, c *cli.Command) error {
			paths := c.Args().Slice()
			switch {
			case target != "" && (len(paths) != 1 || all || asJSON):
				return console.Usagef("-export needs one checkpoint, and neither -range nor -json, as in: ringrun model -export model.safetensors saved")
			case selection.Variables && (selection.Stored || selection.Prefix != ""):
				return console.Usagef("-variables needs neither -prefix nor -stored")
			case target != "":
				return export(os.Stderr, paths[0], target, selection)
			case len(paths) == 0:
				return console.Usagef("no FILE given: name a safetensors file or a checkpoint")
			case selection != saved.Options{} && !slices.ContainsFunc(paths, isCheckpoint):
				return console.Usagef("-prefix, -stored and -variables apply only to checkpoints, and %s is not a checkpoint", paths[0])
			}

			reports, err := examine(paths, all, selection)
			if err != nil {
				return err
			}
			if !asJSON {
				return printAll(os.Stdout, reports)
			}
			enc := json.NewEncoder(os.Stdout)
			for _, r := range reports {
				if err := enc.Encode(r); err != nil {
					return err
				}
			}
			return nil
		},
	}
}

// quick is the largest file whose ranges are computed without -range; reading it takes about a second.
const quick = 256 << 20

// A Report describes one file.
type Report struct {
	File       string            `json:"file"`
	Parameters int64             `json:"parameters"` // the elements of all Tensors, of any type
	Left       int64             `json:"left"`       // parameters that were not pruned
	Types      []string          `json:"types"`      // of the parameters, the most frequent first
	Bytes      int64             `json:"bytes"`
	Metadata   map[string]string `json:"metadata,omitempty"`
	Tensors    []Tensor          `json:"tensors"`
	Differs    []Difference      `json:"differs,omitempty"` // from the first file

	// Converted lists the weights that have exactly the numbers of the first file, but in another form.
	Converted []Difference `json:"converted,omitempty"`

	// Notes name what is missing from a checkpoint, or uncertain.
	Notes []string `json:"notes,omitempty"`

	unread bool // the ranges were not computed
}

// A Tensor describes one tensor, or one weight that is stored in several tensors.
type Tensor struct {
	Name  string `json:"name"`
	Type  string `json:"type"`
	Shape []int  `json:"shape"`
	Range *Range `json:"range,omitempty"`

	// Doubt is set if the file allows several readings of the tensor, or if its scales cannot be applied.
	Doubt string `json:"doubt,omitempty"`
}

// examine reads all files, and compares the others with the first.
func examine(paths []string, all bool, selection saved.Options) (reports []Report, err error) {
	var first *safetensors.File
	for _, path := range paths {
		s, err := open(path, selection)
		if err != nil {
			return nil, err
		}
		defer s.Close()

		f := s.file
		r, err := reportOn(f, all || len(paths) == 1 && f.Size() <= quick)
		if err == nil && first != nil {
			r.Differs, r.Converted, err = compare(first, f)
		}
		if err != nil {
			return nil, err
		}
		if first == nil {
			first = f
		}

		r.Bytes = s.bytes
		r.Notes = s.saved.Notes
		reports = append(reports, r)
	}
	return reports, nil
}

func reportOn(f *safetensors.File, ranges bool) (r Report, err error) {
	r = Report{File: f.Name(), Metadata: f.Metadata(), Types: []string{}, Tensors: []Tensor{}, unread: !ranges}
	counts := make(map[string]int) // parameters of each type
	for _, w := range weights.List(f) {
		t := Tensor{Name: w.Name, Type: typeOf(w), Shape: w.Shape, Doubt: doubtAbout(w)}
		name := strings.ToLower(string(w.Type))
		if counts[name] += w.Len(); !slices.Contains(r.Types, name) {
			r.Types = append(r.Types, name)
		}
		r.Parameters += int64(w.Len())
		r.Left += int64(math.Round(float64(w.Len()) * cmp.Or(w.Form.Keep, 1)))
		if ranges {
			if t.Range, err = rangeOf(f, w); err != nil {
				return r, err
			}
		}
		r.Tensors = append(r.Tensors, t)
	}
	slices.SortStableFunc(r.Types, func(a, b string) int { return cmp.Compare(counts[b], counts[a]) })
	return r, nil
}

// doubtAbout returns the value of Tensor.Doubt.
func doubtAbout(w weights.Weight) string {
	if !hasUnreadScales(w) {
		return w.Doubt
	}

	var names []string
	for _, t := range w.Stored[1:] {
		names = append(names, t.String())
	}
	return fmt.Sprintf("tensor %v is taken as it is stored: %s cannot be applied to it", w.Tensor, strings.Join(names, " and "))
}

// isWeight reports whether package weights decodes w.
func isWeight(w weights.Weight) bool { return w.Form != weights.Form{} }

// hasUnreadScales reports whether w is quantised in a way that package weights does not decode.
func hasUnreadScales(w weights.Weight) bool { return !isWeight(w) && len(w.Stored) > 1 }

// typeOf names a type as -form does.
func typeOf(w weights.Weight) string {
	if !isWeight(w) {
		return strings.ToLower(string(w.Type))
	}
	w.Form.Keep = math.Round(w.Form.Keep*1000) / 1000
	return w.Form.String()
}
