// Command mnist trains a small perceptron, or a convolutional net, to read
// digits, on any number of peers:
//
//	ringrun -n 4 ./cmd/mnist
//	ringrun -n 2 ./cmd/mnist -model conv
//
// It is an ordinary Gorgonia loop; see train for the few lines that join it to
// the other peers. Without -data it generates synthetic digits.
// It is a complete application; docs/examples has shorter programs to begin with.
//
// -save writes the model to a safetensors file that PyTorch can read; -predict classifies images with it:
//
//	ringrun -n 4 ./cmd/mnist -save m.safetensors
//	mnist -load m.safetensors -predict photo.png digits.csv
//
// -serve answers prediction requests over HTTP, and reloads the file when it is replaced:
//
//	mnist -load m.safetensors -pixels 0-255 -serve 8000
//
// -serve takes every model that -predict takes, if all its weights are finite. It does not decode or crop photos.
//
// # The range of pixels
//
// -pixels declares the values of background and ink, in requests and in a table for -data or -predict: 0-255 or 0-1, or
// for dark digits on a light background 255-0 or 1-0. The model file stores the range for requests, and -pixels with
// -serve overrides it. A pixel outside the range is refused, in a request with the status 400.
//
// Without -pixels the range is 0-255. An image that suggests another range is refused too: one whose values end at
// about 1, or whose background is light.
//
// # Smaller files
//
// -form stores the model in a smaller form. To regain accuracy after pruning, load the pruned model and train it again
// with the same form. The pruned weights stay zero:
//
//	mnist -form keep=0.2 -save pruned.safetensors
//	mnist -form keep=0.2 -load pruned.safetensors -save retrained.safetensors
//
// # From and to PyTorch
//
// The model files are compatible with the state dict of an nn.Sequential:
//
//	model.load_state_dict(safetensors.torch.load_file("m.safetensors"))
//	safetensors.torch.save_file(model.state_dict(), "theirs.safetensors")
//
// A model from PyTorch must expect pixels between 0 and 1, without further normalisation. Its layers may have any names,
// such as dense_1/kernel or W1, and its matrices may also have Keras's layout [in, out].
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
	"github.com/ringrun/ringrun/elastic/serve"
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
		return s.predict(stdout, stderr)
	}
	if s.serveAddress != "" {
		return s.serve(ctx, stdout, stderr)
	}
	data, test, err := load(s)
	if err != nil {
		return err
	}
	if data.remark != "" {
		fmt.Fprintf(stdout, "%s: %s\n", s.data, data.remark)
	}
	cfg, err := elastic.FromEnv()
	if err != nil {
		return err
	}
	var result *trained
	var sum summary
	err = elastic.Run(ctx, cfg, func(ctx context.Context, g *elastic.Group) (err error) {
		if cfg.Size < manyPeers {
			data.drawAll() // or the first steps would take longer
		}
		if result, err = train(ctx, g, s, data, stdout); err != nil {
			return err
		}
		sum, err = result.evaluate(ctx, s, test)
		return err
	})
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
	set    string
	table  tableOptions
	shape  shape
	stats  bool
	local  int

	privacy elastic.Privacy

	serveAddress string
	pixels       string // a key of pixelFormats, or empty
	server       serve.Config

	example.Files
	loaded []layer // the layers in the file of -load
}

var usage = example.Usage{Summary: "train a neural network that classifies digits", Topics: [][2]string{
	{"Training", "epochs steps batch shard lr solver scale local seed stats"},
	{"Data and model", "data model hidden"},
	{"Sites with their own data", "set epsilon delta clip"},
	{"Tables", "label without comma decimal header footer encoding pixels"},
	{"Model files", "save form load predict"},
	{"Serving", "serve target max-batch cache"},
}}

// flags binds the options to s.
func (s *settings) flags(stderr io.Writer) *flag.FlagSet {
	f := usage.NewFlagSet("mnist")
	f.SetOutput(stderr)
	f.IntVar(&s.epochs, "epochs", 10, "train for `N` epochs; 0 trains until -steps is reached")
	f.Uint64Var(&s.steps, "steps", 0, "stop after `N` steps")
	f.IntVar(&s.batch, "batch", 128, "global batch size: `N` samples per step, over all peers")
	f.IntVar(&s.shard, "shard", 0, "divide each batch among the peers in shards of `N` samples (default: an eighth of -batch)")
	f.Float64Var(&s.lr, "lr", 0.001, "peak learning `RATE`")
	f.StringVar(&s.solver, "solver", "adam", "optimizer: adam or momentum, or lars or lamb for large batches")
	f.Float64Var(&s.scale, "scale", 1, "with -solver momentum: multiply the learning rate by `K`, with warm-up, for a batch K times as large")
	f.Uint64Var(&s.seed, "seed", 1, "random seed for the initial weights, the order of samples and the generated digits")
	f.StringVar(&s.data, "data", "", "`PATH` of a table with one image per row, or of a directory with IDX files or with images in subdirectories 0 to 9 (default: generate digits)")
	f.StringVar(&s.set, "set", "", "`NAME` of this peer's data set; peers with different names train on different data")
	f.Float64Var(&s.privacy.Epsilon, "epsilon", 0, "train with differential privacy: `EPSILON` is the total privacy budget of all runs on the data set")
	f.Float64Var(&s.privacy.Delta, "delta", 0, "with -epsilon: the `DELTA` of the privacy guarantee (default 1e-5)")
	f.Float64Var(&s.privacy.Clip, "clip", 0, "with -epsilon: clip the gradient of each sample to this `NORM` (default 1)")
	addTableFlags(f, &s.table.Options)
	f.String("model", "mlp", "architecture: mlp, or conv, which adds two 3×3 convolutional layers before the hidden layers")
	f.String("hidden", "128", "`WIDTHS` of the hidden layers, such as 512,512; none for a linear model")
	f.StringVar(&s.Save, "save", "", "write the model to this `FILE`: with names and shapes if it ends in .safetensors, otherwise as raw little-endian numbers")
	f.StringVar(&s.Load, "load", "", "load the model from this safetensors `FILE`, which may come from PyTorch; with -model or -hidden, load only the layers whose shapes match")
	f.BoolVar(&s.Predict, "predict", false, "classify the given files or directories with the -load model: IDX, CSV, or images and photos of one digit each (PNG, JPEG, GIF, BMP, WebP)")
	f.IntVar(&s.local, "local", 0, "take `K` local steps between two all-reduces (default: ringrun's -local)")
	f.BoolVar(&s.stats, "stats", false, "print how much communication overlapped with computation")
	s.AddForm(f)
	s.addServeFlags(f)
	return f
}

func parseSettings(args []string, stderr io.Writer) (settings, error) {
	var s settings
	f := s.flags(stderr)
	err := s.Parse(f, args, "name the files to classify: mnist -load m.safetensors -predict photo.png")
	if err != nil {
		return settings{}, err
	}
	if err := s.checkServeFlags(f); err != nil || s.serveAddress != "" {
		return s, err
	}
	if s.shape.hidden, err = parseWidths(f.Lookup("hidden").Value.String()); err != nil {
		return settings{}, err
	}
	switch kind := f.Lookup("model").Value.String(); kind {
	case "mlp":
	case "conv":
		s.shape.channels = convChannels
	default:
		return settings{}, fmt.Errorf("-model %q, expected mlp or conv", kind)
	}
	shaped := false
	f.Visit(func(f *flag.Flag) { shaped = shaped || f.Name == "model" || f.Name == "hidden" })
	if err := s.readLoaded(shaped); err != nil {
		return settings{}, err
	}
	if s.isPrivate() {
		s.shard = cmp.Or(s.shard, 1)
		s.privacy.Clip = cmp.Or(s.privacy.Clip, 1)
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
	if err := s.readPreprocessing(); err != nil {
		return err
	}
	if s.loaded, err = readLayers(s.Load); err != nil || shaped {
		return err
	}
	if err := firstUnreadable(s.loaded); err != nil {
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
		return fmt.Errorf("-epochs %d, expected 0 or more", s.epochs)
	case s.epochs == 0 && s.steps == 0:
		return errors.New("-epochs 0 and -steps 0: training would never end")
	case s.batch < 1:
		return fmt.Errorf("-batch %d, expected at least 1", s.batch)
	case s.shard < 1 || s.shard > s.batch:
		return fmt.Errorf("-shard %d, expected 1 to the global batch size of %d", s.shard, s.batch)
	case s.isPrivate() && s.set == "":
		return errors.New("-epsilon needs -set NAME: the privacy budget of the data is recorded under that name")
	case s.local < 0:
		return fmt.Errorf("-local %d, expected 0 or more", s.local)
	case !(s.lr > 0):
		return fmt.Errorf("-lr %v, expected more than 0", s.lr)
	case !slices.Contains(solvers, s.solver):
		return fmt.Errorf("-solver %q, expected one of %v", s.solver, solvers)
	case !(s.scale >= 1):
		return fmt.Errorf("-scale %v, expected at least 1", s.scale)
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
