package bridge

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/safetensors"
	"github.com/ringrun/ringrun/elastic/safetensors/weights"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/peertest"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// Of three peers that all write one does, and other peers go on from what it has written,
// though they began with other weights.
func TestSafetensorsOfAGroup(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	dir := t.TempDir()
	path := func(i int) string { return filepath.Join(dir, fmt.Sprint(i)) }
	hashes := make([]string, 3)
	train := func(from string) func(int, context.Context, *elastic.Group) error {
		return func(i int, ctx context.Context, g *elastic.Group) error {
			w, err := attached(t, g, netOptions{dtype: tensor.Float32, kind: tapeVM, seed: uint64(1 + i)}, gorgonia.NewAdamSolver())
			if err != nil {
				return err
			}
			if from != "" {
				if _, err := w.bridge.ReadSafetensors(from); err != nil {
					return err
				}
				if hash := w.bridge.ParamsHash(); hash != hashes[0] {
					t.Errorf("peer %d has read parameters %s, written were %s", i, hash, hashes[0])
				}
			}
			if err := trainShards(ctx, g, w, func(elastic.Shard) error { return nil }); err != nil {
				return err
			}
			hashes[i] = w.bridge.ParamsHash()
			if _, err := w.bridge.ReadSafetensors(path(i)); !errors.Is(err, errReadLate) {
				t.Errorf("read after training: error %v, want %v", err, errReadLate)
			}
			return w.bridge.WriteSafetensors(path(i), Order(groupSamples))
		}
	}
	if err := errors.Join(peertest.New(t).Start(3, train(""))...); err != nil {
		t.Fatal(err)
	}
	files, err := os.ReadDir(dir)
	if err != nil || len(files) != 1 {
		t.Fatalf("three peers have written %v, error %v; want one file", files, err)
	}
	first := filepath.Join(dir, files[0].Name())
	f, err := safetensors.Open(first)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if m := f.Metadata(); m["steps"] != "20" || len(m["order"]) != 64 || m["version"] == "" || m["format"] != "pt" {
		t.Errorf("metadata %v, want the steps, the order, the version and the format", m)
	}
	if got := fmt.Sprint(f.Tensors()); got != `["w0" F32 [5 4] "b0" F32 [1 4] "w1" F32 [4 3] "b1" F32 [1 3] "s" F32 []]` {
		t.Errorf("the file has %s", got)
	}
	if err := errors.Join(peertest.New(t).Start(2, train(first))...); err != nil {
		t.Fatal(err)
	}
}

// A value that lies column by column in memory is written row by row, and read back.
func TestSafetensorsOfColumns(t *testing.T) {
	node := func(backing []float64) *gorgonia.Node {
		v := tensor.New(tensor.WithShape(2, 3), tensor.AsFortran(backing))
		return gorgonia.NodeFromAny(gorgonia.NewGraph(), v, gorgonia.WithName("w"))
	}
	path := filepath.Join(t.TempDir(), "m")
	all, err := Weights(gorgonia.Nodes{node([]float64{1, 2, 3, 4, 5, 6})})
	if err == nil {
		err = weights.Write(path, all)
	}
	if err != nil {
		t.Fatal(err)
	}
	f, err := safetensors.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if x, err := safetensors.Elements[float64](f, "w"); err != nil || !slices.Equal(x, []float64{1, 2, 3, 4, 5, 6}) {
		t.Errorf("the file has %v, error %v", x, err)
	}
	read := node(make([]float64, 6))
	if all, err = Weights(gorgonia.Nodes{read}); err == nil {
		_, err = weights.Read(path, all)
	}
	if x := read.Value().Data().([]float64); err != nil || !slices.Equal(x, []float64{1, 4, 2, 5, 3, 6}) {
		t.Errorf("read back it lies in memory as %v, error %v", x, err)
	}
}

// The running statistics of batch norm are part of the model.
func TestSafetensorsOfNorms(t *testing.T) {
	path := filepath.Join(t.TempDir(), "m")
	ws := newNormWorkers(t, tensor.Float32, 2, 4)
	for i := range ws[0].bridge.running.kept {
		ws[0].bridge.running.kept[i] = float64(i + 1)
	}
	if err := ws[0].bridge.WriteSafetensors(path); err != nil {
		t.Fatal(err)
	}
	if _, err := ws[1].bridge.ReadSafetensors(path); err != nil {
		t.Fatal(err)
	}
	if got := ws[1].statistics(t); !slices.Equal(got, ws[0].bridge.running.kept) {
		t.Errorf("the nodes have %v, want %v", got, ws[0].bridge.running.kept)
	}
}

// Without KeepNorms a file has the writer's statistics, but a checkpoint has none.
func TestSafetensorsWithoutKeepNorms(t *testing.T) {
	path := filepath.Join(t.TempDir(), "m")
	trained, read := newNormStack(t, 4, "a+").train(t), newNormStack(t, 2, "a+")
	_, comms := newComms(t, 1)
	b, err := attach(&testGroup{comms: comms}, trained.params())
	if err == nil {
		err = b.WriteSafetensors(path)
	}
	if err == nil {
		err = readNodes(path, read.params())
	}
	if got, want := statisticsText(read.ops...), statisticsText(trained.ops...); err != nil || got != want {
		t.Fatalf("the statistics are %s, want %s; error %v", got, want, err)
	}

	catalogs, err := b.Catalogs()
	if err != nil || catalogs[0].Entries[3].Omitted == "" {
		t.Errorf("got the catalogs %+v and %v, want the statistics omitted", catalogs, err)
	}
}
