package model

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/saved"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/loop"
)

// train resumes two models from dir/saved, and trains up to a step. Their weights count the steps, upwards and downwards.
func train(t *testing.T, dir string, steps uint64) {
	t.Helper()
	cfg, err := elastic.FromEnv()
	if err != nil {
		t.Fatal(err)
	}
	cfg.Checkpoint.Dir = filepath.Join(dir, "saved") // from the environment, each training would get a directory of its own
	first, err := loop.Join(t.Context(), loop.With(cfg))
	if err != nil {
		t.Fatal(err)
	}

	up, down := []float64{0}, []float64{0}
	second := first.Net()
	first.Param64("up", up, []float64{0})
	second.Param64("down", down, []float64{0})
	for range first.Shards(elastic.Samples{Count: 8, Batch: 2, Steps: steps}) {
		if first.Step() {
			up[0]++
		}
		if second.Step() {
			down[0]--
		}
	}
	if err := first.Close(); err != nil {
		t.Fatal(err)
	}
}

// expectWords checks that a text has some phrases, however it is aligned.
func expectWords(t *testing.T, text any, phrases ...string) {
	t.Helper()
	for _, phrase := range phrases {
		if !strings.Contains(strings.Join(strings.Fields(fmt.Sprint(text)), " "), phrase) {
			t.Errorf("no %q in\n%v", phrase, text)
		}
	}
}

func TestCheckpoints(t *testing.T) {
	dir := t.TempDir()
	train(t, dir, 3)
	train(t, dir, 5)
	folder, file := filepath.Join(dir, "saved"), filepath.Join(dir, "m.safetensors")
	all, _ := filepath.Glob(filepath.Join(folder, "*.ckpt"))
	if len(all) != 2 {
		t.Fatalf("the checkpoints are %q, want two", all)
	}
	expectWords(t, told(t, dir, "saved"), "steps 5", "0.up f64 [1] 5 5", "1.down f64 [1] -5 -5")
	expectWords(t, told(t, folder, filepath.Base(all[0]), "."), "0.up f64 [1] f64 [1] 1 2")

	if err := export(io.Discard, folder, file, saved.Options{Prefix: "1."}); err != nil {
		t.Fatal(err)
	}
	expectWords(t, told(t, dir, "m.safetensors"), " 1 parameter,", " down f64 [1] -5 -5")

	expectWords(t, export(io.Discard, folder, all[0], saved.Options{}), "would overwrite checkpoints")
	expectWords(t, export(io.Discard, file, file, saved.Options{}), "is not a checkpoint")
	expectWords(t, export(io.Discard, dir, file, saved.Options{}), "has no checkpoints")
	expectWords(t, export(io.Discard, folder, file, saved.Options{Prefix: "2."}), `begins with "2."`)

	if err := os.Truncate(all[1], 700); err != nil {
		t.Fatal(err)
	}
	expectWords(t, told(t, dir, "saved"), "note: skipped", "0.up f64 [1] 3 3")
}
