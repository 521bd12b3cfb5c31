// Adder is a cheap training program whose result is known: its weights count how often each sample was used.
//
// While the file of its first argument exists it makes one step a second. Its second argument is the
// number of epochs, and an optional third one adds so many bytes to each step.
// It writes its last line of output to the file "progress" too.
package main

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic"
)

const (
	samples = 60
	batch   = 6
)

// ballast is reduced with the counts, and ignored.
var ballast []float32

type counts []float32

func (c counts) Save(w io.Writer) error { return binary.Write(w, binary.LittleEndian, []float32(c)) }
func (c counts) Load(r io.Reader) error { return binary.Read(r, binary.LittleEndian, []float32(c)) }

func main() {
	cfg, err := elastic.FromEnv()
	if err == nil {
		err = elastic.Run(context.Background(), cfg, train)
	}
	if err != nil {
		log.Fatal(err)
	}
}

func train(ctx context.Context, g *elastic.Group) error {
	epochs, err := strconv.Atoi(os.Args[2])
	if err != nil {
		return err
	}
	if len(os.Args) > 3 {
		bytes, err := strconv.Atoi(os.Args[3])
		if err != nil {
			return err
		}
		for range bytes / 4 {
			ballast = append(ballast, rand.Float32())
		}
	}
	weights := make(counts, samples)
	g.SetState(weights)

	mine := make([]float32, samples)
	for shard, err := range g.Shards(ctx, elastic.Samples{Count: samples, Batch: batch, Shard: 1, Epochs: epochs}) {
		if err != nil {
			return err
		}
		for _, sample := range shard.Samples {
			mine[sample]++
		}
		if !shard.Last {
			continue
		}

		if _, err := os.Stat(os.Args[1]); err == nil {
			time.Sleep(time.Second)
		}
		if err := step(ctx, g, weights, mine); err != nil {
			return err
		}
		clear(mine)
	}

	result := fmt.Sprintf("each sample was used %v to %v times", slices.Min(weights), slices.Max(weights))
	if g.Complete() {
		report(result)
	}
	return g.Save(ctx, func() error { return os.WriteFile("model", []byte(result), 0o600) })
}

func step(ctx context.Context, g *elastic.Group, weights counts, mine []float32) error {
	var sum []float32
	reduce := func(c *allreduce.Comm, w elastic.Weights) error {
		sum = slices.Concat(mine, ballast)
		if w.Mine == 0 {
			clear(sum)
		}
		return c.AllReduce(ctx, allreduce.Of(sum), allreduce.Sum)
	}

	_, err := g.Commit(ctx, reduce, func() error {
		for i := range weights {
			weights[i] += sum[i]
		}
		return nil
	})
	if err == nil {
		report(fmt.Sprintf("step %d among %d", g.Steps(), g.Size()))
	}
	return err
}

var lines int

// report prints a numbered line.
func report(text string) {
	lines++
	text = fmt.Sprintf("line %d: %s\n", lines, text)
	fmt.Print(text)
	if err := os.WriteFile("progress", []byte(text), 0o600); err != nil {
		log.Fatal(err)
	}
}
