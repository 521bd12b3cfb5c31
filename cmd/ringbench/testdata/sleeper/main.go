// Sleeper is a training program whose passes sleep. When its loop ends, it overwrites the file "model".
package main

import (
	"context"
	"flag"
	"io"
	"log"
	"os"
	"time"

	"github.com/ringrun/ringrun/elastic"
)

var (
	loop   = flag.String("loop", "guided", "guided, shards or own")
	steps  = flag.Int("steps", 1e6, "steps to train, except with -loop shards")
	fixed  = flag.Int("fixed", 0, "batches in a guided step (default: one for each peer)")
	panics = flag.Bool("panic", false, "the peer of rank 1 panics")
)

func main() {
	flag.Parse()
	cfg, err := elastic.FromEnv()
	check(err)

	check(elastic.Run(context.Background(), cfg, func(ctx context.Context, g *elastic.Group) error {
		g.SetState(stateless{})
		switch *loop {
		case "guided":
			guided(ctx, g)
		case "shards":
			for _, err := range g.Shards(ctx, elastic.Samples{Count: 64, Batch: 8, Shard: 4, Epochs: 1e6}) {
				check(err)
				pass(ctx, g, func() {})
			}
		case "own":
			for range *steps {
				pass(ctx, g, func() {})
			}
		}
		return os.WriteFile("model", []byte("overwritten"), 0o666)
	}))
}

// guided records one position for each batch.
func guided(ctx context.Context, g *elastic.Group) {
	guide := elastic.GuideOf(g)
	guide.CountBatches()
	check(guide.Enter(ctx, elastic.Samples{Count: 1, Batch: 1, Shard: 1}))
	batches := max(*fixed, g.Size())

	for step := range *steps {
		rank, _, err := guide.Begin(ctx)
		check(err)

		parts := make([][]int, g.Size())
		for b := range batches {
			parts[b%len(parts)] = append(parts[b%len(parts)], b)
		}
		guide.Claim(elastic.Weights{Mine: float64(len(parts[rank])), Total: float64(batches)})
		pass(ctx, g, func() { guide.Record(elastic.GuidedBatch{Epoch: step, Size: batches, Parts: parts}) })
		check(guide.EndEpoch(ctx))
	}
}

func pass(ctx context.Context, g *elastic.Group, apply func()) {
	if *panics && g.Rank() == 1 {
		panic("out of patience")
	}

	time.Sleep(time.Millisecond) // stands for the computation
	check(elastic.Mean(ctx, g, []float64{1}, func([]float64) error {
		apply()
		return nil
	}))
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

type stateless struct{}

func (stateless) Save(io.Writer) error { return nil }
func (stateless) Load(io.Reader) error { return nil }
