package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/gorgonia_bridge/blas"
	"github.com/ringrun/ringrun/ring/ringtest"
	gonum "gonum.org/v1/gonum/blas"
	"gorgonia.org/gorgonia"
)

// staged has a short last micro-batch in each step, and a last step of the epoch with fewer samples than peers.
func staged(t *testing.T, stages int) (settings, *text) {
	return settings{steps: 30, batch: 45, shard: 7, stages: stages, lr: 0.01, seed: 3, shape: shape{context: 4, embedding: 5, hidden: 12, deeper: 1}},
		mustText(t, words(3000), 4+20*45+2)
}

func summaryOf(t *testing.T, r *trained, s settings, data *text) summary {
	t.Helper()
	sum, err := r.evaluate(t.Context(), s, data, io.Discard)
	if err != nil {
		t.Fatal(err)
	}
	return sum
}

// One stage learns what the ordinary loop does, up to rounding; any pipelines give the bits of one stage.
func TestPipelineIsExact(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	s, data := staged(t, 0)
	ordinary := summaryOf(t, runPeers(t, 1, s, data)[0], s, data)
	s.stages = 1
	want := summaryOf(t, runPeers(t, 1, s, data)[0], s, data)
	if math.Abs(*want.TestBits-*ordinary.TestBits) > 1e-3 || math.Abs(*want.Bits-*ordinary.Bits) > 1e-3 || want.Characters != ordinary.Characters {
		t.Errorf("one stage ends with %+v, the ordinary loop with %+v", want, ordinary)
	}
	for _, tt := range []struct{ peers, stages int }{{2, 2}, {5, 2}, {5, 3}} {
		s.stages = tt.stages
		for i, r := range runPeers(t, tt.peers, s, data) {
			if got := summaryOf(t, r, s, data); got.Params != want.Params || *got.Bits != *want.Bits {
				t.Errorf("%+v: peer %d ends with %+v, want %+v", tt, i, got, want)
			}
		}
	}
}

// A dying BLAS kills its process in the middle of a pass.
type dying struct {
	blas.Implementation
	products *int
}

func (d dying) Sgemm(tA, tB gonum.Transpose, m, n, k int, alpha float32, a []float32, lda int, b []float32, ldb int, beta float32, c []float32, ldc int) {
	if *d.products++; *d.products == 100 {
		self, _ := os.FindProcess(os.Getpid())
		_ = self.Kill()
		select {}
	}
	d.Implementation.Sgemm(tA, tB, m, n, k, alpha, a, lda, b, ldb, beta, c, ldc)
}

// One peer is a process that is killed. It computes a stage of the only pipeline, or of one of two.
func TestPipelineSurvivesAKill(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	s, data := staged(t, 2)
	if os.Getenv("CHARLM_DIES") != "" {
		gorgonia.Use(dying{products: new(int)})
		cfg, err := elastic.FromEnv()
		t.Fatal(errors.Join(err, elastic.Run(t.Context(), cfg, func(ctx context.Context, g *elastic.Group) error {
			_, err := train(ctx, g, s, data, io.Discard)
			return err
		})))
	}
	want := summaryOf(t, runPeers(t, 1, s, data)[0], s, data)
	for _, size := range []int{2, 4} {
		var out []byte
		results, errs := peersWith(t, size, s, func(cfg elastic.Config) error {
			child := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestPipelineSurvivesAKill$")
			child.Env = slices.Concat(os.Environ(), cfg.Environ(), []string{"CHARLM_DIES=1"})
			var err error
			out, err = child.CombinedOutput()
			return err
		}, data)
		if err := errors.Join(errs[:size-1]...); err != nil || !strings.Contains(fmt.Sprint(errs[size-1]), "killed") {
			t.Fatalf("%d peers: %v; the last one: %v\n%s", size, err, errs[size-1], out)
		}
		for i, r := range results[:size-1] {
			if got := summaryOf(t, r, s, data); got.Params != want.Params || got.Size != size-1 || r.Retries == 0 {
				t.Errorf("peer %d of %d ends with %+v after %d retries, want %+v", i, size, got, r.Retries, want)
			}
		}
	}
}

func TestDeepModelFile(t *testing.T) {
	file := filepath.Join(t.TempDir(), "m.safetensors")
	var saved, predicted strings.Builder
	args := []string{"-text", "text.go", "-steps", "3", "-hidden", "8", "-depth", "3", "-stages", "2", "-save", file}
	err := errors.Join(run(t.Context(), args, &saved, io.Discard), run(t.Context(), []string{"-load", file, "-predict", "main.go"}, &predicted, io.Discard))
	if err != nil || !strings.Contains(predicted.String(), "bits/char") {
		t.Fatalf("%v: %s", err, &predicted)
	}
	if err := run(t.Context(), []string{"-load", file, "-depth", "2"}, io.Discard, io.Discard); !strings.Contains(fmt.Sprint(err), "-load, which has 3") {
		t.Errorf("another depth: %v", err)
	}
	err = run(t.Context(), append(args, "-form", "keep=0.5"), io.Discard, io.Discard)
	if err := cmp.Or(err, run(t.Context(), []string{"-load", file, "-stages", "2"}, io.Discard, io.Discard)); !strings.Contains(fmt.Sprint(err), "is pruned") {
		t.Errorf("a pruned model in stages: %v", err)
	}
}
