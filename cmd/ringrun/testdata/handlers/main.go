// Handlers is a training program with signal handlers of its own, for the tests of Ctrl-C. It prints every signal
// that it receives.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/elastic"
)

var (
	catch = flag.String("catch", "", "handle these signals: INT, TERM or HUP, with commas between them")
	late  = flag.Bool("late", false, "install the handler inside elastic.Run, not before elastic.FromEnv")
	more  = flag.Int("more", 0, "after a signal, make this many more steps and then save; 0: train until drained")

	defers = flag.Bool("defer", false, "call elastic.DeferSignals, and exit at once in the handler")
)

var (
	signalled atomic.Bool
	first     sync.WaitGroup // done at the first signal, if there is a handler
	deliver   func() bool    // the result of elastic.DeferSignals
)

func handle() {
	if *catch == "" {
		return
	}
	known := map[string]os.Signal{"INT": syscall.SIGINT, "TERM": syscall.SIGTERM, "HUP": syscall.SIGHUP}
	signals := make(chan os.Signal, 8)
	for name := range strings.SplitSeq(*catch, ",") {
		signal.Notify(signals, known[name])
	}

	first.Add(1)
	go func() {
		for s := range signals {
			fmt.Println("got", s)
			if *defers {
				os.Exit(1)
			}
			if !signalled.Swap(true) {
				first.Done()
			}
		}
	}()
}

func main() {
	flag.Parse()
	if !*late {
		handle()
	}
	cfg, err := elastic.FromEnv()
	if err != nil {
		log.Fatal(err)
	}
	if err := elastic.Run(context.Background(), cfg, train); err != nil {
		log.Fatal(err)
	}
	if *defers {
		fmt.Println("handled:", deliver())
	}
	first.Wait()
}

func train(ctx context.Context, g *elastic.Group) error {
	if *late {
		handle()
	}
	if *defers {
		deliver = elastic.DeferSignals(g)
	}
	stepsSinceSignal := 0
	for shard, err := range g.Shards(ctx, elastic.Samples{Count: 100, Batch: 10}) {
		if err != nil {
			return err
		}
		if shard.Step == 3 {
			fmt.Println("training", os.Getpid())
		}
		if signalled.Load() {
			stepsSinceSignal++
		}
		if *more > 0 && stepsSinceSignal > *more {
			fmt.Println("saved by the program")
			os.Exit(130)
		}

		time.Sleep(10 * time.Millisecond)
		if err := elastic.Mean(ctx, g, []float32{1}, func([]float32) error { return nil }); err != nil {
			return err
		}
	}
	return nil
}
