package data_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"testing"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/data"
	"github.com/ringrun/ringrun/elastic/safetensors/weights"
	bridge "github.com/ringrun/ringrun/gorgonia_bridge"
)

// TestBridgeSavesPreprocessing checks which runs store the preprocessing of their data. They share one model file.
func TestBridgeSavesPreprocessing(t *testing.T) {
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
	}
}
