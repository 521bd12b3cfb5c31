// Epochs is the loop of "Evaluating and stopping early" in docs/go/shards.md. It evaluates after each epoch, saves the best
// model, and stops early: its validation loss falls until epoch 10, and rises after it.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"math"
	"os"
	"time"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/loop"
)

var (
	brake = flag.String("brake", "", "while this file exists, epoch 8 does not end")
	file  = flag.String("save", "", "write the best epoch into this file")
)

func main() {
	flag.Parse()
	if err := train(context.Background()); err != nil {
		log.Fatal(err)
	}
}

func train(ctx context.Context) error {
	t, err := loop.Join(ctx)
	if err != nil {
		return err
	}
	group, oneEpoch := t.Group(), elastic.Samples{Count: 100, Batch: 20, Shard: 5, Epochs: 1}
	weight, gradient := []float64{float64(os.Getpid())}, []float64{0}
	fmt.Printf("initial weight %.0f\n", weight[0])
	t.Param64("weight", weight, gradient)
	done := 0 // epochs
	evaluate := func() float64 { return math.Abs(float64(done - 10)) }
	write := func() error { return os.WriteFile(*file, fmt.Append(nil, done), 0o600) }

	best, bestEpoch := math.Inf(1), 0
	t.Keep("best", &best)
	t.Keep("best epoch", &bestEpoch)
	for epoch := 1; epoch <= 20 && epoch <= bestEpoch+3; epoch++ {
		for shard := range t.Shards(oneEpoch) {
			if shard.Step == 0 {
				fmt.Printf("first weight %.0f\n", weight[0])
			}
			if gradient[0] != 0 {
				return fmt.Errorf("a pass begins with the gradient %v", gradient[0])
			}
			gradient[0] += float64(len(shard.Samples))
			if shard.Epoch == 7 {
				wait()
			}
			if t.Step() {
				weight[0] -= gradient[0]
			}
		}
		if !group.EpochEnded(epoch) {
			continue
		}
		done = epoch
		loss := evaluate()
		if group.Rank() == 0 {
			fmt.Println("epoch", epoch, "loss", loss)
		}
		if loss < best {
			best, bestEpoch = loss, epoch
			if err := group.Save(ctx, write); err != nil {
				return err
			}
		}
	}
	fmt.Printf("stopped after %d epochs, the best was %d\n", done, bestEpoch)
	return t.Close()
}

func wait() {
	for _, err := os.Stat(*brake); err == nil; _, err = os.Stat(*brake) {
		time.Sleep(5 * time.Millisecond)
	}
}
