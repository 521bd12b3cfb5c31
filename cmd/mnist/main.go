// Command mnist trains a small perceptron, or a convolutional net, to read
// digits, on any number of peers:
//
//	ringrun -n 4 ./cmd/mnist
//	ringrun -n 2 ./cmd/mnist -model conv
//
// It is an ordinary Gorgonia loop; see train for the few lines that join it to
// the other peers. Without -data it generates synthetic digits.
//
// -save writes the model to a safetensors file that PyTorch can read; -predict classifies images with it:
//
//	ringrun -n 4 ./cmd/mnist -save m.safetensors
//	mnist -load m.safetensors -predict photo.png digits.csv
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/ringrun/ringrun/cmd/internal/example"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/safetensors/weights"
	"github.com/ringrun/ringrun/gorgonia_bridge/blas"
	"gorgonia.org/gorgonia"
)

func init() { gorgonia.Use(blas.Implementation{}) }

func main() { example.Main("mnist", run) }

// With manyPeers or more, each peer needs so few of the generated digits that it renders them on demand.
const manyPeers = 16

// run reads the data, trains in the group that the environment describes, and prints a summary.
func run(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	s, err := parseSettings(args, stderr)
	if err != nil {
		return err
	}
	if s.Predict {
		return s.predict(stdout)
	}
	data, test, err := load(s)
	if err != nil {
		return err
	}
	if data.labelsFrom != "" {
		fmt.Fprintf(stdout, "%s: its %s says which digits they are\n", s.data, data.labelsFrom)
	}
	cfg, err := elastic.FromEnv()
	if err != nil {
		return err
	}
	var result *trained
	err = elastic.Run(ctx, cfg, func(ctx context.Context, g *elastic.Group) (err error) {
		if cfg.Size < manyPeers {
			data.drawAll() // or the first steps would take longer
		}
		result, err = train(ctx, g, s, data, stdout)
		return err
	})
	if err != nil {
		return err
	}
	sum, err := result.evaluate(s, test)
	if err != nil {
		return err
	}
	if s.stats {
		fmt.Fprintf(stdout, "stats %v\n", result.Bridge.Stats())
	}
	return result.Report(stdout, stderr, sum)
}

// settings holds the command-line flags. They are the same on all peers.
type settings struct {
	epochs int
	steps  uint64
	batch  int
	shard  int
	lr     float64
	solver string
	scale  float64
	seed   uint64
	data   string
	label  string
	shape  shape
	stats  bool
	local  int

	example.Files
	loaded []layer // the layers in the file of -load
}

func parseSettings(args []string, stderr io.Writer) (settings, error) {
	var s settings
	f := flag.NewFlagSet("mnist", flag.ContinueOnError)
	f.SetOutput(stderr)
	f.IntVar(&s.epochs, "epochs", 10, "how often to go through the training data; 0: no end, but see -steps")
	f.Uint64Var(&s.steps, "steps", 0, "end after so many `steps`; 0: see -epochs")
	f.IntVar(&s.batch, "batch", 128, "samples in a step, over all peers, however many there are")
	f.IntVar(&s.shard, "shard", 0, "samples in one pass of one peer (default an eighth of the batch)")
	f.Float64Var(&s.lr, "lr", 0.001, "learning rate; the largest one, where it changes")
	f.StringVar(&s.solver, "solver", "adam", "adam, momentum, or for large batches lars or lamb")
	f.Float64Var(&s.scale, "scale", 1, "how many `times` the batch is as large as the one that -lr of momentum is for: scales it, with warm-up")
	f.Uint64Var(&s.seed, "seed", 1, "seed of the weights, the order of samples, and generated digits")
	f.StringVar(&s.data, "data", "", "`directory` with the IDX files of MNIST or with images in folders 0 to 9, or a table with an image a line (default: generate digits)")
	f.StringVar(&s.label, "label", "", "`column` of a table that has the digit: its name, or its number from 1 on (default: label or class; without names the first or the last, whichever it can be)")
	kind := f.String("model", "mlp", "mlp, or conv: two layers of 3×3 filters before the hidden ones")
	hidden := f.String("hidden", "128", "`widths` of the hidden layers, such as 512,512; none for a linear model")
	f.StringVar(&s.Save, "save", "", "`file` to write the parameters to: if its name ends in .safetensors, with names and shapes as PyTorch has them; else in order, little-endian")
	f.StringVar(&s.Load, "load", "", "begin with the model in this safetensors `file`, of this program or of PyTorch; with -model or -hidden, with those of its layers that fit")
	f.BoolVar(&s.Predict, "predict", false, "do not train: classify the files that follow with the model of -load: PNG, JPEG, GIF, BMP, WebP, IDX, CSV, a folder of such pictures, or one as -data has it")
	f.IntVar(&s.local, "local", 0, "local `steps` of each peer between two all-reduces (default: that of ringrun -local)")
	f.BoolVar(&s.stats, "stats", false, "say at the end how well communication was hidden behind the passes")
	err := s.Parse(f, args, "give those with digits to read: mnist -load m.safetensors -predict photo.png")
	if err != nil {
		return settings{}, err
	}
	if s.shape.hidden, err = parseWidths(*hidden); err != nil {
		return settings{}, err
	}
	switch *kind {
	case "mlp":
	case "conv":
		s.shape.channels = convChannels
	default:
		return settings{}, fmt.Errorf("-model %q, want mlp or conv", *kind)
	}
	shaped := false
	f.Visit(func(f *flag.Flag) { shaped = shaped || f.Name == "model" || f.Name == "hidden" })
	if err := s.readLoaded(shaped); err != nil {
		return settings{}, err
	}
	s.shard = cmp.Or(s.shard, max(1, s.batch/8))
	return s, s.validate()
}

// readLoaded reads the list of layers in the file of -load. They determine the model's shape, unless
// shaped reports that -model or -hidden was given.
func (s *settings) readLoaded(shaped bool) (err error) {
	if s.Load == "" {
		return nil
	}
	if s.loaded, err = readLayers(s.Load); err != nil || shaped {
		return err
	}
	if s.shape, err = shapeOf(s.loaded); err != nil {
		return fmt.Errorf("%s: %w", s.Load, err)
	}
	return nil
}

// isSafetensors reports whether -save is to write names and shapes, and not only the numbers.
func isSafetensors(path string) bool { return strings.EqualFold(filepath.Ext(path), ".safetensors") }

func (s settings) validate() error {
	switch {
	case s.epochs < 0:
		return fmt.Errorf("-epochs %d, want 0 or more", s.epochs)
	case s.epochs == 0 && s.steps == 0:
		return errors.New("-epochs 0 and -steps 0: training would never end")
	case s.batch < 1:
		return fmt.Errorf("-batch %d, want at least 1", s.batch)
	case s.shard < 1 || s.shard > s.batch:
		return fmt.Errorf("-shard %d, want 1 to the batch of %d", s.shard, s.batch)
	case s.local < 0:
		return fmt.Errorf("-local %d, want 0 or more", s.local)
	case !(s.lr > 0):
		return fmt.Errorf("-lr %v, want more than 0", s.lr)
	case !slices.Contains(solvers, s.solver):
		return fmt.Errorf("-solver %q, want one of %v", s.solver, solvers)
	case !(s.scale >= 1):
		return fmt.Errorf("-scale %v, want at least 1", s.scale)
	case s.scale != 1 && s.solver != "momentum":
		return fmt.Errorf("-scale is for -solver momentum, not %s", s.solver)
	case s.Form != (weights.Form{}) && !isSafetensors(s.Save):
		return fmt.Errorf("-form %v needs -save with a name that ends in .safetensors, not %q", s.Form, s.Save)
	}
	return example.CheckMemory("-hidden", s.shape.denseWeights())
}

func parseWidths(list string) ([]int, error) {
	if list == "" || list == "none" {
		return nil, nil
	}
	var widths []int
	for _, w := range strings.Split(list, ",") {
		n, err := strconv.Atoi(strings.TrimSpace(w))
		if err != nil || n < 1 || n > 1<<16 {
			return nil, fmt.Errorf("-hidden %q: %q is not a width from 1 to %d", list, w, 1<<16)
		}
		widths = append(widths, n)
	}
	return widths, nil
}
