// Folds trains three times in one process. Each step of fold k adds k to a number, so the result shows whether steps
// were lost, repeated, or taken from another fold. Files in a directory let a test hold the program up.
package main

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"log"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"time"

	"github.com/ringrun/ringrun/elastic"
)

type total struct{ Value float64 }

func (t *total) Save(w io.Writer) error { return binary.Write(w, binary.LittleEndian, t) }
func (t *total) Load(r io.Reader) error { return binary.Read(r, binary.LittleEndian, t) }

func main() {
	name, _, _ := strings.Cut(os.Getenv("RINGRUN_ID"), "-")
	for fold := 1; fold <= 3; fold++ {
		fmt.Printf("before fold %d, pid %d\n", fold, os.Getpid())
		for exists(fmt.Sprintf("hold-%s-%d", name, fold)) {
			time.Sleep(20 * time.Millisecond)
		}

		cfg, err := elastic.FromEnv()
		if err != nil {
			log.Fatal(err)
		}
		if exists("impatient") && fold == 2 {
			cfg.Membership.StartTimeout = 5 * time.Second
		}
		runtime.GC() // closes any file that only the previous Config has kept open

		err = elastic.Run(context.Background(), cfg, func(ctx context.Context, g *elastic.Group) error { return train(ctx, g, fold) })
		if err != nil {
			log.Fatal(err)
		}
	}
}

func train(ctx context.Context, g *elastic.Group, fold int) error {
	var sum total
	g.SetState(&sum)
	apply := func([]float64) error {
		sum.Value += float64(fold)
		return nil
	}

	for shard, err := range g.Shards(ctx, elastic.Samples{Count: 1200, Batch: 6, Epochs: 1}) {
		if err != nil {
			return err
		}
		if shard.Step == 2 {
			fmt.Printf("in fold %d, pid %d\n", fold, os.Getpid())
		}
		if exists(fmt.Sprint("slow-", fold)) {
			time.Sleep(200 * time.Millisecond) // it cannot block, since peers join and leave only between steps
		}
		if err := elastic.Mean(ctx, g, []float64{1}, apply); err != nil {
			return err
		}
	}

	if g.Complete() {
		fmt.Printf("fold %d: %v for each step, %d peers\n", fold, sum.Value/float64(g.Steps()), g.Size())
	}
	return nil
}

func exists(name string) bool {
	_, err := os.Stat(filepath.Join(os.Args[1], name))
	return err == nil
}
