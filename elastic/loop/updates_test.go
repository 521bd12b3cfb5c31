package loop

import (
	"fmt"
	"math"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/elastic"
)

// An optimizer has the variables of the update rules below. A new process has a new one.
type optimizer struct {
	w, dw, first, second []float32
	count                int
}

func (o *optimizer) sgd(rate, decay float32) {
	for i := range o.w {
		o.w[i] -= rate * (o.dw[i] + decay*o.w[i])
	}
}

func (o *optimizer) momentum(*Trainer) {
	for i := range o.w {
		o.first[i] = 0.9*o.first[i] + o.dw[i]
		o.w[i] -= 0.01 * o.first[i]
	}
}

func (o *optimizer) adam(*Trainer) {
	o.count++
	for i, g := range o.dw {
		o.first[i] = 0.9*o.first[i] + 0.1*g
		o.second[i] = 0.99*o.second[i] + 0.01*g*g
		mean := float64(o.first[i]) / (1 - math.Pow(0.9, float64(o.count)))
		square := float64(o.second[i]) / (1 - math.Pow(0.99, float64(o.count)))
		o.w[i] -= float32(0.01 * mean / (math.Sqrt(square) + 1e-8))
	}
}

func (o *optimizer) counted(*Trainer) {
	o.count++
	o.sgd(0.1/float32(o.count), 0.01)
}

// trainUpTo trains one peer, which resumes from dir, up to an epoch of ten steps.
func trainUpTo(t *testing.T, dir string, epochs int, update func(*optimizer, *Trainer), kept string) error {
	c := newCluster(t)
	c.config = func(_ int, cfg *elastic.Config) { cfg.Checkpoint.Dir = dir }
	tr, err := c.join(0, 1)
	if err != nil {
		return err
	}

	const weights = 10
	o := &optimizer{w: make([]float32, weights), dw: make([]float32, weights), first: make([]float32, weights), second: make([]float32, weights)}
	tr.Param("w", o.w, o.dw)
	for name, value := range map[string]any{"count": &o.count, "first": o.first} {
		if name == kept {
			tr.Keep(name, value)
		}
	}

	for shard := range tr.Shards(elastic.Samples{Count: 100, Batch: 10, Epochs: epochs}) {
		for _, sample := range shard.Samples {
			for i := range o.w {
				o.dw[i] += o.w[i] - float32(1+i%3) + float32(math.Sin(float64(sample*(i+1))))
			}
		}
		if tr.Step() {
			update(o, tr)
		}
	}
	return tr.Close()
}

func TestResumeRefusesLostState(t *testing.T) {
	simulate(t, func(t *testing.T) {
		for _, tt := range []struct {
			name   string
			update func(*optimizer, *Trainer)
			kept   string
			want   string
		}{
			{"SGD", func(o *optimizer, _ *Trainer) { o.sgd(0.05, 0.01) }, "", "<nil>"},
			{"a cycle from Steps", func(o *optimizer, tr *Trainer) { o.sgd(0.1/float32(1+tr.Group().Steps()%10), 0) }, "", "<nil>"},
			{"kept momentum", (*optimizer).momentum, "first", "<nil>"},
			{"a kept counter", (*optimizer).counted, "count", "<nil>"},
			{"momentum", (*optimizer).momentum, "", "lost its moments"},
			{"momentum beside a kept counter", (*optimizer).momentum, "count", "lost its moments"},
			{"Adam", (*optimizer).adam, "", "lost its moments"},
			{"a counter", (*optimizer).counted, "", "gone back to its first value"},
		} {
			dir := t.TempDir()
			if err := trainUpTo(t, dir, 1, tt.update, tt.kept); err != nil {
				t.Fatalf("%s: %v", tt.name, err)
			}
			if err := trainUpTo(t, dir, 2, tt.update, tt.kept); !strings.Contains(fmt.Sprint(err), tt.want) {
				t.Errorf("%s: the resumed run ends with %v, want %q", tt.name, err, tt.want)
			}
		}
	})
}
