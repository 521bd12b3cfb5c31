package data_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/data"
	"github.com/ringrun/ringrun/elastic/internal/preprocessing"
	"github.com/ringrun/ringrun/elastic/safetensors/weights"
	bridge "github.com/ringrun/ringrun/gorgonia_bridge"
)

// asNewProcess forgets the data sets and models of earlier tests. The test must not be parallel.
func asNewProcess() { preprocessing.Process = new(preprocessing.Usage) }

// TestWriteKeepsTheScaling checks that a file from weights.Write has the scaling of the program's data, or the mark that it lacks one.
func TestWriteKeepsTheScaling(t *testing.T) {
	t.Chdir(t.TempDir())
	if err := os.WriteFile("t.csv", []byte("age,label\n30,a\n50,b\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	open := func(o data.Options) *data.Set {
		set, err := data.Open("t.csv", o)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { set.Close() })
		return set
	}
	scaled := func() *data.Set { return open(data.Options{Scale: data.Standard}) }
	p := scaled().Preprocessing()

	w := []float32{1}
	model := []weights.Tensor{weights.Of("w", w, 1)}
	retrain := func() {
		err := weights.Write("start", model, weights.Preprocessed(p))
		if _, readErr := weights.Read("start", model); err != nil || readErr != nil {
			t.Fatal(err, readErr)
		}
		w[0]++
	}
	atSite := func() {
		samples := elastic.Samples{Set: "north", Count: scaled().Len(), Batch: 2, Epochs: 1}
		errs := group(t, 1, func(ctx context.Context, g *elastic.Group, _ int) error {
			for _, err := range g.Shards(ctx, samples) {
				return err
			}
			return nil
		})
		if errs[0] != nil {
			t.Fatal(errs[0])
		}
	}

	for _, tt := range []struct {
		name    string
		program func()
		opts    []weights.Option
		want    *weights.Preprocessing
		missing string
	}{
		{name: "plain", program: func() { open(data.Options{}) }},
		{name: "scaled", program: func() { scaled() }, want: p},
		{name: "with a test set", program: func() { open(data.Options{Like: scaled()}) }, want: p},
		{name: "two scalings", program: func() { scaled(); open(data.Options{Scale: data.Unit}) }, missing: "different preprocessing"},
		{name: "declined", program: func() { scaled() }, opts: []weights.Option{weights.Preprocessed(nil)}, missing: "Preprocessed(nil)"},
		{name: "site", program: atSite, missing: "private"},
		{name: "retrained", program: retrain, missing: "other data"},
	} {
		asNewProcess()
		tt.program()
		err := weights.Write("m", model, tt.opts...)
		found, readErr := weights.Read("m", model)
		got, decodeErr := weights.PreprocessingOf(found.Metadata)
		if err := errors.Join(err, readErr, decodeErr); err != nil {
			t.Fatalf("%s: %v", tt.name, err)
		}
		w[0]++ // so that the next file does not carry this one's

		missing := found.Metadata[preprocessing.MissingKey]
		if !reflect.DeepEqual(got, tt.want) || !strings.Contains(missing, tt.missing) || (missing == "") != (tt.missing == "") {
			t.Errorf("%s: got %+v and the mark %q; want %+v and %q", tt.name, got, missing, tt.want, tt.missing)
		}
		if preprocessing.IsAutomatic(found.Metadata) {
			t.Errorf("%s: a server would apply the scaling unasked, although the program may do so itself", tt.name)
		}
	}
}

// TestBridgeSavesPreprocessing checks which runs store the preprocessing of their data. They share one model file.
func TestBridgeSavesPreprocessing(t *testing.T) {
	asNewProcess()
	t.Chdir(t.TempDir())
	if err := os.WriteFile("t.csv", []byte("age,label\n30,a\n50,b\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	set, err := data.Open("t.csv", data.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer set.Close()

	p := set.Preprocessing()
	path := filepath.Join(t.TempDir(), "m.safetensors")
	for _, tt := range []struct {
		name, site string
		convert    bool
		opts       []weights.Option
		want       *weights.Preprocessing
	}{
		{name: "default", want: p},
		{name: "converted", convert: true, want: p},
		{name: "declined", opts: []weights.Option{weights.Preprocessed(nil)}},
		{name: "site", site: "north"},
		{name: "site that agrees", site: "north", opts: []weights.Option{weights.Preprocessed(p)}, want: p},
	} {
		errs := group(t, 1, func(ctx context.Context, g *elastic.Group, _ int) error {
			w := gorgonia.NewVector(gorgonia.NewGraph(), tensor.Float32, gorgonia.WithShape(2), gorgonia.WithName("w"), gorgonia.WithInit(gorgonia.Ones()))
			if _, err := gorgonia.Grad(gorgonia.Must(gorgonia.Sum(gorgonia.Must(gorgonia.Square(w)))), w); err != nil {
				return err
			}
			b, err := bridge.Attach(g, gorgonia.Nodes{w})
			if err != nil {
				return err
			}
			if tt.convert {
				_, err := b.ReadSafetensors(path)
				return errors.Join(err, os.Remove(path), b.WriteSafetensors(path))
			}

			vm := gorgonia.NewTapeMachine(w.Graph(), b.VM())
			defer vm.Close()
			solver := b.Solver(gorgonia.NewVanillaSolver())
			for _, err := range set.Shards(ctx, g, elastic.Samples{Set: tt.site, Batch: 2, Shard: 2, Epochs: 1}) {
				if err := errors.Join(err, vm.RunAll(), solver.Step([]gorgonia.ValueGrad{w})); err != nil {
					return err
				}
				vm.Reset()
			}
			return b.WriteSafetensors(path, tt.opts...)
		})

		found, err := weights.Read(path, []weights.Tensor{weights.Of("w", make([]float32, 2), 2)})
		if err := errors.Join(errs[0], err); err != nil {
			t.Fatalf("%s: %v", tt.name, err)
		}
		if got, err := weights.PreprocessingOf(found.Metadata); err != nil || !reflect.DeepEqual(got, tt.want) {
			t.Errorf("%s: got %+v, error %v; want %+v", tt.name, got, err, tt.want)
		}
		if isAutomatic := preprocessing.IsAutomatic(found.Metadata); isAutomatic != (tt.want != nil) {
			t.Errorf("%s: a server applies it by default: %t", tt.name, isAutomatic)
		}
	}
}
