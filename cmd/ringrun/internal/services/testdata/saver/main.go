// Saver writes files at each stage of a run. While the file of its first argument exists it makes one step a second.
//
// Its second argument, if any, makes each host a site. While the file "slow" exists, its last save does not end.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"os/exec"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic"
)

type noState struct{}

func (noState) Save(io.Writer) error { return nil }
func (noState) Load(io.Reader) error { return nil }

func main() {
	check(write("before.json"))
	cfg, err := elastic.FromEnv()
	check(err)
	check(elastic.Run(context.Background(), cfg, train))
	check(write("after.json"))
}

func train(ctx context.Context, g *elastic.Group) error {
	g.SetState(noState{})
	samples := elastic.Samples{Count: 600, Batch: 6, Epochs: 6}
	if len(os.Args) > 2 {
		samples.Set, _ = os.Hostname()
		samples.Count = 60
	}

	for shard, err := range g.Shards(ctx, samples) {
		if err != nil {
			return err
		}
		if !shard.Last {
			continue
		}
		if err := step(ctx, g); err != nil {
			return err
		}
	}

	return g.Save(ctx, func() error {
		check(write("model"))
		for exists("slow") {
			time.Sleep(100 * time.Millisecond)
		}
		return exec.Command("cp", "model", "model.bin").Run()
	})
}

func step(ctx context.Context, g *elastic.Group) error {
	if exists(os.Args[1]) {
		time.Sleep(time.Second)
	}
	reduce := func(c *allreduce.Comm, _ elastic.Weights) error {
		return c.AllReduce(ctx, allreduce.Of([]float32{1}), allreduce.Sum)
	}
	if _, err := g.Commit(ctx, reduce, func() error { return nil }); err != nil {
		return err
	}

	if g.Steps() == 1 && g.Rank() == 0 {
		check(elastic.WithBackup(g, func() error { return write(fmt.Sprint("best-", g.Steps())) })())
	}
	return os.WriteFile("progress", fmt.Append(nil, "among ", g.Size()), 0o600)
}

func write(name string) error { return os.WriteFile(name, []byte("weights"), 0o600) }

func exists(name string) bool {
	_, err := os.Stat(name)
	return err == nil
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
