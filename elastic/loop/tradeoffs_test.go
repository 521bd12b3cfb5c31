package loop

import (
	"math"
	"strings"
	"sync"
	"testing"

	"github.com/ringrun/ringrun/elastic"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

// A parabola is a run of two peers that minimise w², by SGD with momentum.
type parabola struct {
	steps                    uint64
	local                    int
	outer, codec, checkpoint string
	climbs                   bool // the gradient has the wrong sign
}

// train returns the final weight, and the log of both peers.
func (p parabola) train(t *testing.T) (weight float32, log string) {
	core, logged := observer.New(zap.InfoLevel)
	c := newCluster(t)
	c.logger = zap.New(core)
	c.codec = p.codec
	c.config = func(_ int, cfg *elastic.Config) {
		cfg.Local = p.local
		cfg.Outer = p.outer
		cfg.Checkpoint.Dir = p.checkpoint
	}

	weights := []float32{1, 1}
	var peers sync.WaitGroup
	for i := range weights {
		peers.Go(func() {
			trainer, err := c.join(i, len(weights), MeanLoss())
			if err == nil {
				err = p.descend(trainer, weights[i:i+1])
			}
			if err != nil {
				t.Error(err)
			}
		})
	}
	peers.Wait()

	for _, entry := range logged.All() {
		log += entry.Message + "\n"
	}
	return weights[0], log
}

func (p parabola) descend(t *Trainer, w []float32) error {
	gradient, moment := []float32{0}, []float32{0}
	var loss float64
	t.Param("w", w, gradient)
	t.Keep("moment", moment)
	t.Loss(&loss)

	for range t.Shards(elastic.Samples{Count: 1000, Batch: 2, Steps: p.steps}) {
		loss = float64(w[0] * w[0])
		gradient[0] = 2 * w[0]
		if p.climbs {
			gradient[0] = -w[0]
		}
		if t.Step() {
			moment[0] = 0.9*moment[0] + gradient[0]
			w[0] -= 0.01 * moment[0]
		}
	}
	return t.Close()
}

func TestWarningsNameTheOption(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		for _, tt := range []struct {
			parabola
			settles bool
			warning string // "": no option is named
		}{
			{parabola{steps: 200, local: 2}, true, ""},
			{parabola{steps: 200, local: 2, outer: "average"}, true, ""},
			{parabola{steps: 100, local: 2, outer: "nesterov"}, false, "Use -outer average"},
			{parabola{steps: 480, local: 16}, true, ""},
			{parabola{steps: 100, local: 50}, true, "with -local 50 this run had only 2 of"},
			{parabola{steps: 4, local: 2, codec: "onebit"}, false, "-local 2 -codec onebit may give"},
			{parabola{steps: 50, codec: "int8", climbs: true}, false, "The cause may be -codec int8"},
			{parabola{steps: 50, climbs: true}, false, ""},
		} {
			w, log := tt.train(t)
			if settles := math.Abs(float64(w)) < 0.01; settles != tt.settles {
				t.Errorf("%+v: the weight is %v", tt, w)
			}
			warns := strings.Contains(log, "-local") || strings.Contains(log, "-codec")
			if warns != (tt.warning != "") || !strings.Contains(log, tt.warning) {
				t.Errorf("%+v: the log is\n%s", tt, log)
			}
		}
	})
}

// TestResumeKeepsOuterRule stops a run with each rule, and resumes without -outer.
func TestResumeKeepsOuterRule(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		for _, first := range []parabola{{steps: 12}, {steps: 12, outer: "average"}, {steps: 12, outer: "nesterov"}} {
			first.local = 2
			first.checkpoint = t.TempDir()
			first.train(t)

			got, _ := parabola{steps: 80, local: 2, checkpoint: first.checkpoint}.train(t)
			want, _ := parabola{steps: 80, local: 2, outer: first.outer}.train(t)
			if got != want {
				t.Errorf("%+v: the weight is %v, and %v without the stop", first, got, want)
			}
		}
	})
}

func TestResumeWithOtherOptions(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	parabola{steps: 12, local: 2, outer: "nesterov", checkpoint: dir}.train(t)

	w, log := parabola{steps: 200, local: 4, outer: "average", checkpoint: dir}.train(t)
	if math.Abs(float64(w)) > 0.01 || !strings.Contains(log, "trained with -local 2, but this run continues with -local 4") {
		t.Errorf("the weight is %v, and the log\n%s", w, log)
	}
}
