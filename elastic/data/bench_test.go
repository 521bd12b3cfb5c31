package data_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/data"
	"github.com/ringrun/ringrun/membership"
)

const (
	rows     = 32                    // of a pass
	passTime = 10 * time.Millisecond // to compute it, and to read it
)

// A disk gives one sample after another.
type disk struct {
	mu   sync.Mutex
	free time.Time // when it will have done what it was asked
	gave time.Time
}

// read is a function for Func.
func (d *disk) read(int) (x, y []float32, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if now := time.Now(); now.Sub(d.gave) > 200*time.Microsecond { // it was idle; else it makes up for sleeping too long
		d.free = now
	}
	d.free = d.free.Add(passTime / rows)
	time.Sleep(time.Until(d.free))
	d.gave = time.Now()
	return make([]float32, 784), make([]float32, 10), nil
}

// compute multiplies and adds for 10 ms by the clock, so that other load changes little.
func compute(x []float32) (sum float32) {
	for from := time.Now(); time.Since(from) < passTime; {
		for _, v := range x {
			sum += v * 1.5
		}
	}
	return sum
}

// BenchmarkShards steps with a source that costs nothing, with a disk that takes as long as the
// pass, and with the same disk read in the loop.
func BenchmarkShards(b *testing.B) {
	free := func(*disk) reader {
		x, y := make([]float32, 784), make([]float32, 10)
		return func(int) ([]float32, []float32, error) { return x, y, nil }
	}
	slow := func(d *disk) reader { return d.read }
	b.Run("source=free", func(b *testing.B) { steps(b, free, readAhead) })
	b.Run("source=disk", func(b *testing.B) { steps(b, slow, readAhead) })
	b.Run("source=disk/in-the-loop", func(b *testing.B) { steps(b, slow, readInLoop) })
}

type reader = func(int) (x, y []float32, err error)

// steps trains alone, in steps of one pass.
func steps(b *testing.B, source func(*disk) reader, loop func(context.Context, *elastic.Group, reader, elastic.Samples, func([]float32) error) error) {
	cfg := elastic.Config{Membership: membership.Config{Found: true, Run: "bench", Secret: []byte("a secret of the test")}}
	err := elastic.Run(b.Context(), cfg, func(ctx context.Context, g *elastic.Group) error {
		return loop(ctx, g, source(&disk{}), elastic.Samples{Count: 10_000, Batch: rows, Steps: uint64(b.N)}, func(x []float32) error {
			return elastic.Mean(ctx, g, []float32{compute(x)}, func([]float32) error { return nil })
		})
	})
	if err != nil {
		b.Fatal(err)
	}
	b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "steps/s")
}

func readAhead(ctx context.Context, g *elastic.Group, read reader, s elastic.Samples, pass func([]float32) error) error {
	set, err := data.Func(s.Count, read, data.Options{})
	if err != nil {
		return err
	}
	for batch, err := range set.Shards(ctx, g, s) {
		if err == nil {
			err = pass(batch.X)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func readInLoop(ctx context.Context, g *elastic.Group, read reader, s elastic.Samples, pass func([]float32) error) error {
	all := make([]float32, 784*rows)
	for shard, err := range g.Shards(ctx, s) {
		for row, i := range shard.Samples {
			x, _, _ := read(i)
			copy(all[784*row:], x)
		}
		if err == nil {
			err = pass(all)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// BenchmarkOpen opens the same samples in each format: narrow ones with names, and wide ones of pixels.
func BenchmarkOpen(b *testing.B) {
	pixels := strings.Repeat("0,0,0,17,255,0,128,", 112)
	for _, tt := range []struct{ name, header, line string }{
		{"csv/narrow", "length,width,weight,age,color,label\n", "5.125,-3.5,1200.25,37,green,yes\n"},
		{"json/narrow", "", `{"length": 5.125, "width": -3.5, "weight": 1200.25, "age": 37, "color": "green", "label": "yes"}` + "\n"},
		{"csv/wide", strings.Repeat("pixel,", 784) + "label\n", pixels + "7\n"},
		{"json/wide", "", `{"pixels":[` + strings.TrimSuffix(pixels, ",") + `],"label":7}` + "\n"},
	} {
		for _, size := range []int{10 << 20, 100 << 20} {
			b.Run(fmt.Sprintf("%s/MB=%d", tt.name, size>>20), func(b *testing.B) {
				path := filepath.Join(b.TempDir(), "table")
				if err := os.WriteFile(path, []byte(tt.header+strings.Repeat(tt.line, size/len(tt.line))), 0o600); err != nil {
					b.Fatal(err)
				}
				b.SetBytes(int64(size))
				for b.Loop() {
					set, err := data.Open(path, data.Options{})
					if err != nil {
						b.Fatal(err)
					}
					set.Close()
				}
			})
		}
	}
}
