// Command charlm trains a language model that predicts the next character of
// Go source, on any number of peers:
//
//	ringrun -n 2 ./cmd/charlm
//
// The text is the standard library of the Go toolchain that is installed, so
// nothing is downloaded; -text takes another file or folder. The loss is shown in
// bits per character, the size to which the model could compress the text: 8 is
// no compression, 2 is a quarter. The training loop is in train.go,
// and that of -stages, a pipeline, in pipeline.go:
//
//	ringrun -n 2 ./cmd/charlm -stages 2 -depth 9 -hidden 512 -batch 8192 -shard 256 -steps 6
//
// With -stages the weights have the same bits for any number of peers, even if a peer
// is killed. A run without -stages rounds differently.
//
// -save writes the model to a safetensors file that PyTorch can read. With -load, charlm
// continues training from such a file, evaluates other texts, or generates continuations:
//
//	ringrun -n 2 ./cmd/charlm -save m.safetensors
//	charlm -load m.safetensors -predict main.go
//	charlm -load m.safetensors -predict -sample 200 beginning.txt
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"

	"github.com/ringrun/ringrun/cmd/internal/example"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/safetensors/weights"
	"github.com/ringrun/ringrun/gorgonia_bridge/blas"
	"github.com/ringrun/ringrun/membership/input"
	"gorgonia.org/gorgonia"
)

func init() { gorgonia.Use(blas.Implementation{}) }

func main() { example.Main("charlm", run) }

// run reads the text, trains in the group that the environment describes, and prints a summary.
func run(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	s, err := parseSettings(args, stderr)
	if err != nil {
		return err
	}
	if s.Predict {
		return s.predict(stdout, stderr)
	}
	data, err := load(ctx, s)
	if err != nil {
		return err
	}
	cfg, err := elastic.FromEnv()
	if err != nil {
		return err
	}
	var result *trained
	var sum summary
	err = elastic.Run(ctx, cfg, func(ctx context.Context, g *elastic.Group) (err error) {
		if result, err = train(ctx, g, s, data, stdout); err != nil {
			return err
		}
		sum, err = result.evaluate(ctx, s, data, stdout)
		return err
	})
	if err != nil {
		return err
	}
	return result.Report(stdout, stderr, sum)
}

// settings holds the command-line flags. They are the same on all peers.
type settings struct {
	steps  uint64
	batch  int
	shard  int
	stages int
	depth  int
	lr     float64
	seed   uint64
	text   string
	bytes  int
	sample int
	course string
	shape  shape

	decoder decoder

	example.Files
	loaded *modelFile // of -load

	local, delay int
	average      bool
}

var usage = example.Usage{Summary: "train a language model that predicts the next character", Topics: [][2]string{
	{"Training", "steps batch shard stages lr seed course"},
	{"Local steps", "local delay average"},
	{"Text and model", "text encoding bytes context embedding hidden depth"},
	{"Model files", "save form load predict sample"},
}}

// flags binds the options to s.
func (s *settings) flags(stderr io.Writer) *flag.FlagSet {
	f := usage.NewFlagSet("charlm")
	f.SetOutput(stderr)
	f.Uint64Var(&s.steps, "steps", 4000, "train for `N` steps")
	f.IntVar(&s.batch, "batch", 128, "global batch size: all peers together predict `N` characters in a step")
	f.IntVar(&s.shard, "shard", 0, "compute `N` characters in each forward and backward pass (default: a quarter of the batch)")
	f.IntVar(&s.stages, "stages", 0, "split the model into `N` pipeline stages; -shard is then the micro-batch size")
	f.Float64Var(&s.lr, "lr", 0.003, "the peak learning `RATE` of AdamW, with warm-up and cosine decay")
	f.Uint64Var(&s.seed, "seed", 1, "seed of the weights and of the order of samples")
	f.StringVar(&s.text, "text", "", "`PATH` of a file or directory to train on; a directory's Go files are used, or all its text files if it has none (default: Go's standard library)")
	f.StringVar(&s.decoder.encoding, "encoding", "", "`NAME` of the texts' encoding, such as windows-1252 (default: UTF-8, or UTF-16 with a byte-order mark)")
	f.IntVar(&s.bytes, "bytes", 1<<20, "train on at most `N` bytes; the text after them is the test set")
	f.IntVar(&s.sample, "sample", 0, "generate `N` characters at the end; with -predict, after each text")
	f.StringVar(&s.Save, "save", "", "write the model to this safetensors `FILE`")
	f.StringVar(&s.Load, "load", "", "start from the model in this `FILE`, written by -save")
	f.BoolVar(&s.Predict, "predict", false, "print the bits per character that the model of -load needs for the files")
	f.StringVar(&s.course, "course", "", "write the learning curve to this `FILE`, one JSON object a second")
	f.IntVar(&s.local, "local", 0, "take `K` local steps between two all-reduces (default: ringrun's -local)")
	f.IntVar(&s.delay, "delay", 0, "overlap the all-reduce with the last `N` steps of a round")
	f.BoolVar(&s.average, "average", false, "end each round of local steps by averaging the weights, also if the checkpoint was trained with momentum")
	f.IntVar(&s.shape.context, "context", 8, "predict from the last `N` characters")
	f.IntVar(&s.shape.embedding, "embedding", 16, "`WIDTH` of a character's embedding")
	f.IntVar(&s.shape.hidden, "hidden", 256, "`WIDTH` of a hidden layer")
	f.IntVar(&s.depth, "depth", 1, "`N` hidden layers")
	s.AddForm(f)
	return f
}

func parseSettings(args []string, stderr io.Writer) (settings, error) {
	var s settings
	f := s.flags(stderr)
	err := s.Parse(f, args, "name the text files to evaluate, as in charlm -load m.safetensors -predict main.go")
	if err != nil {
		return settings{}, err
	}
	if s.shape.deeper = s.depth - 1; s.Load != "" {
		if s.loaded, err = readModelFile(s.Load); err != nil {
			return settings{}, err
		}
		f.Visit(func(f *flag.Flag) { err = cmp.Or(err, s.loaded.checkFlag(f)) })
		if s.shape = s.loaded.shape; err != nil {
			return settings{}, err
		}
	}
	s.shard = cmp.Or(s.shard, max(1, s.batch/4))
	return s, s.validate()
}

func (s settings) validate() error {
	for _, f := range []struct {
		name       string
		x, lo, top int
	}{
		{"batch", s.batch, 1, 1 << 20}, {"shard", s.shard, 1, s.batch}, {"bytes", s.bytes, 1 << 10, 1 << 30},
		{"context", s.shape.context, 1, 1 << 10}, {"embedding", s.shape.embedding, 1, 1 << 12}, {"hidden", s.shape.hidden, 1, 1 << 16},
		{"depth", 1 + s.shape.deeper, 1, 64}, {"stages", s.stages, 0, s.shape.layers()},
		{"sample", s.sample, 0, 1 << 20}, {"local", s.local, 0, 1 << 20}, {"delay", s.delay, 0, 1 << 20},
	} {
		if f.x < f.lo || f.x > f.top {
			return fmt.Errorf("-%s %d, expected %d to %d", f.name, f.x, f.lo, f.top)
		}
	}
	if _, err := input.Decode(nil, s.decoder.encoding); err != nil {
		return fmt.Errorf("-encoding: %w", err)
	}
	inputs := uint64(s.shape.context)*uint64(s.shape.embedding) + uint64(s.shape.deeper)*uint64(s.shape.hidden) // of all hidden layers
	if err := example.CheckMemory("-context, -embedding, -hidden and -depth", inputs*uint64(s.shape.hidden)); err != nil {
		return err
	}
	switch {
	case s.steps == 0:
		return errors.New("-steps 0, expected at least 1")
	case s.stages > 0 && s.batch > maxMicroBatches*s.shard:
		return fmt.Errorf("-batch %d in shards of %d: -stages supports at most %d shards", s.batch, s.shard, maxMicroBatches)
	case s.stages > 0 && s.loaded != nil && s.loaded.pruned:
		return fmt.Errorf("%s is pruned, and -stages would not keep its zeros: train it without -stages", s.Load)
	case !(s.lr > 0):
		return fmt.Errorf("-lr %v, expected more than 0", s.lr)
	case s.Form != (weights.Form{}) && s.Save == "":
		return fmt.Errorf("-form %v needs -save", s.Form)
	}
	return nil
}
