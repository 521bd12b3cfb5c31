// Rank acts like a script for torchrun, without the cost of importing torch. It counts steps, resumes from a checkpoint
// that rank 0 writes, and ends when the file "hold" is gone. Both files are in the shared folder that its argument names.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strconv"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/event"
)

func main() {
	check(os.Chdir(os.Args[1]))
	rank, _ := strconv.Atoi(os.Getenv("RANK"))
	size, _ := strconv.Atoi(os.Getenv("WORLD_SIZE"))
	fmt.Println(os.ExpandEnv("rank $RANK of $WORLD_SIZE, node $GROUP_RANK of $GROUP_WORLD_SIZE, " +
		"restart $TORCHELASTIC_RESTART_COUNT of $TORCHELASTIC_MAX_RESTARTS, master $MASTER_ADDR"))
	for exists("loading") {
		time.Sleep(100 * time.Millisecond)
	}

	cfg, err := elastic.FromEnv()
	check(err)
	signal.Reset(syscall.SIGTERM)
	cfg.Membership.Least = size
	check(json.NewEncoder(cfg.Report).Encode(event.Event{Kind: event.Fixed, Rank: rank, Count: size}))

	check(elastic.Run(context.Background(), cfg, func(ctx context.Context, g *elastic.Group) error {
		ring := elastic.BareOf(g)
		go func() {
			<-ring.Draining()
			ring.Emit(event.Event{Kind: event.Ending, For: "by SIGTERM"})
			check(syscall.Kill(os.Getpid(), syscall.SIGTERM))
		}()

		comm, _, err := ring.Open(ctx, size)
		check(err)
		check(train(ctx, comm, rank))
		ring.End()
		_ = comm.Barrier(ctx) // all must see the end; a rank that has left has passed it
		return nil
	}))
	fmt.Println("finished among", size)
}

func train(ctx context.Context, comm *allreduce.Comm, rank int) error {
	step := savedStep()
	for size := comm.Size(); ; step++ {
		sums := []int64{1 << rank, 0}
		if exists("hold") {
			sums[1] = 1
		}
		if err := comm.AllReduce(ctx, allreduce.Of(sums), allreduce.Sum); err != nil {
			return err
		}

		switch {
		case sums[0] != 1<<size-1:
			return fmt.Errorf("WRONG: the ranks are %b", sums[0])
		case sums[1] == 0:
			return nil
		case rank == 0 && savedStep() != step:
			return errors.New("WRONG: another rank 0 writes the checkpoint")
		case rank == 0:
			check(os.WriteFile("next", fmt.Append(nil, step+1), 0o644))
			check(os.Rename("next", "saved"))
		}
		check(os.WriteFile(os.Getenv("HOME")+"/progress", fmt.Append(nil, "among ", size), 0o644))
		time.Sleep(200 * time.Millisecond)
	}
}

func savedStep() int {
	text, _ := os.ReadFile("saved") // there is none at first
	step, _ := strconv.Atoi(string(text))
	return step
}

func exists(name string) bool {
	_, err := os.Stat(name)
	return err == nil
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
