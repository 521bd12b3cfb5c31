// Trainer is a real, small training program for ringrun's tests: it makes steps
// until it is told to end.
package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/ring"
)

var (
	steps = flag.Int("steps", endless, "end after so many steps")
	slow  = flag.String("slow", "", "the worker with this `ID` prefix computes for ever in step 5")
	crash = flag.String("crash", "", "the worker with this `ID` prefix crashes in step 5")
	exit  = flag.String("exit", "", "the worker with this `ID` prefix ends in the step of -exit-at, without a word to the others")
	eat   = flag.String("eat", "", "the worker with this `ID` prefix takes memory from step 5 on, without end")
	mute  = flag.String("mute", "", "the workers with this `ID` prefix never call elastic.Run")
	read  = flag.String("read", "", "and for that reads from this `FILE`")
	walk  = flag.Int("walk", 0, "and for that walks through so many `MB` of memory again and again")
	parts = flag.Int("buckets", 1, "all-reduces in a step; three of them begin before the backward pass ends")
	data  = flag.Int("data", 0, "take samples from a set of `N`")
	site  = flag.String("set", "", "the `NAME` of that set")
	kind  = flag.String("model", "", "name of the model, which all peers must have alike")
	pause = flag.Duration("pause", 0, "how long a step computes (default: 5ms with -steps; else 40ms, since a test mostly waits then)")
	brake = flag.String("brake", "", "make no more than half of the steps while this `FILE` is there")
	leave = flag.Bool("leave", false, "SIGTERM does what elastic makes of it, and does not end the program")
	deaf  = flag.Bool("deaf", false, "ignore SIGTERM while training")
	quiet = flag.Duration("silence", 20*time.Second, "how long a neighbour may be silent at least: nobody is lost because the machine is busy")
)

var (
	exitAt  = flag.Uint64("exit-at", 5, "see -exit; the number of -steps: after the last step")
	allDone = flag.String("all-done", "", "the others create this `FILE` after their last step; the worker of -exit waits for it there")
	length  = flag.Int("length", 1000, "the gradient has `N` elements")
	weights = flag.Int("weights", 0, "the state has `N` random bytes more")
)

const endless = 1 << 30

var eaten [][]byte

type model struct {
	x       []float32
	weights []byte
}

func (m *model) Save(w io.Writer) error {
	_, err := w.Write(m.weights)
	if err == nil {
		_, err = fmt.Fprintln(w, len(m.x))
	}
	return err
}

func (m *model) Load(r io.Reader) error {
	_, err := io.ReadFull(r, m.weights)
	if err == nil {
		_, err = io.Copy(io.Discard, r)
	}
	return err
}

func main() {
	flag.Parse()
	if *steps == endless {
		*pause = cmp.Or(*pause, 40*time.Millisecond)
	}
	*pause = cmp.Or(*pause, 5*time.Millisecond)
	if *walk > 0 && strings.HasPrefix(os.Getenv("RINGRUN_ID"), *slow) {
		walked = make([]byte, *walk<<20)
		walkOnce() // only a later walk has to read pages from the disk
	}
	if *mute != "" && strings.HasPrefix(os.Getenv("RINGRUN_ID"), *mute) {
		time.Sleep(time.Hour)
	}
	cfg, err := elastic.FromEnv()
	cfg.Silence = max(cfg.Silence, *quiet)
	if err == nil {
		ends := []os.Signal{syscall.SIGTERM}
		if *leave {
			ends[0] = syscall.SIGUSR2 // which nobody sends
		}
		ctx, stop := signal.NotifyContext(context.Background(), ends...)
		err = elastic.Run(ctx, cfg, train)
		if ctx.Err() != nil {
			err = nil
		}
		stop()
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func train(ctx context.Context, g *elastic.Group) error {
	if *deaf {
		signal.Ignore(syscall.SIGTERM)
	}
	m := &model{x: make([]float32, *length), weights: make([]byte, *weights)}
	rand.Read(m.weights)
	g.SetState(m)
	g.SetDigest([]byte(*kind), sameModel)
	if *data > 0 {
		return trainOn(ctx, g, m)
	}
	for g.Steps() < uint64(*steps) { // of all peers: a newcomer makes those that are left
		if *crash != "" && g.Steps() == 5 && strings.HasPrefix(os.Getenv("RINGRUN_ID"), *crash) {
			var none []int
			fmt.Println(none[g.Steps()])
		}
		exitIfDue(g.Steps())
		if *eat != "" && g.Steps() >= 5 && strings.HasPrefix(os.Getenv("RINGRUN_ID"), *eat) {
			meal := make([]byte, 16<<20)
			for i := range meal {
				meal[i] = 1
			}
			eaten = append(eaten, meal)
		}
		for braked(g.Steps()) && ctx.Err() == nil {
			time.Sleep(20 * time.Millisecond)
		}
		if err := compute(ctx); err != nil {
			return err
		}
		r := reduction{x: m.x}
		if c, _, ok := g.Early(); ok && *parts > 3 {
			r.start(c, 3)
		}
		if *slow != "" && g.Steps() == 5 && strings.HasPrefix(os.Getenv("RINGRUN_ID"), *slow) {
			return stick(ctx)
		}
		reduce := func(c *allreduce.Comm, _ elastic.Weights) error { return r.finish(ctx, c) }
		if _, err := g.Commit(ctx, reduce, func() error { return nil }); err != nil {
			return err
		}
		g.Observe("loss", 1/float64(g.Steps()))
		if g.Steps()%10 == 1 {
			fmt.Println("step", g.Steps())
		}
	}

	if err := awaitLastStep(ctx); err != nil {
		return err
	}
	exitIfDue(g.Steps())
	return nil
}

// awaitLastStep lets the worker of -exit wait until another has committed the last step too. If it died sooner, the
// other might have to repeat that step.
func awaitLastStep(ctx context.Context) error {
	if *allDone == "" {
		return nil
	}
	if !strings.HasPrefix(os.Getenv("RINGRUN_ID"), *exit) {
		return os.WriteFile(*allDone, nil, 0o600)
	}

	for ctx.Err() == nil {
		if _, err := os.Stat(*allDone); err == nil {
			return nil
		}
		time.Sleep(20 * time.Millisecond)
	}
	return ctx.Err()
}

// exitIfDue ends the worker of -exit when the run has made the steps of -exit-at.
func exitIfDue(steps uint64) {
	if *exit != "" && steps == *exitAt && strings.HasPrefix(os.Getenv("RINGRUN_ID"), *exit) {
		fmt.Fprintln(os.Stderr, "no such file")
		os.Exit(3)
	}
}

func braked(step uint64) bool {
	if *brake == "" || step < uint64(*steps/2) {
		return false
	}
	_, err := os.Stat(*brake)
	return err == nil
}

// compute simulates the computation of a step.
func compute(ctx context.Context) error {
	select {
	case <-time.After(*pause):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// stick simulates a step that hangs.
func stick(ctx context.Context) error {
	fmt.Println("stuck", os.Getpid())
	switch {
	case *read != "":
		_, err := os.ReadFile(*read)
		return err
	case *walk > 0:
		for ctx.Err() == nil {
			walkOnce()
		}
	}
	<-ctx.Done()
	return ctx.Err()
}

// walked is the memory of -walk.
var walked []byte

func walkOnce() {
	for i := 0; i < len(walked); i += os.Getpagesize() {
		walked[i]++
	}
}

// A reduction is the all-reduces of one step.
type reduction struct {
	x     []float32
	comm  *allreduce.Comm
	works []*allreduce.Work
}

// start begins n more of them.
func (r *reduction) start(c *allreduce.Comm, n int) {
	if r.comm != c {
		r.comm, r.works = c, nil
	}
	for range n {
		lo, hi := ring.Chunk(len(r.x), *parts, len(r.works))
		r.works = append(r.works, c.Start(allreduce.Of(r.x[lo:hi]), allreduce.Mean))
	}
}

func (r *reduction) finish(ctx context.Context, c *allreduce.Comm) error {
	if r.comm != nil && r.comm != c { // all-reduces on the old communicator use x until they end
		for _, w := range r.works {
			_ = w.Wait(ctx)
		}
	}
	if r.comm != c {
		r.comm, r.works = c, nil
	}
	r.start(c, *parts-len(r.works))
	var first error
	for _, w := range r.works {
		if err := w.Wait(ctx); err != nil && first == nil {
			first = err
		}
	}
	return first
}

// sameModel checks that all peers have the same model, as the adapters do for real ones.
func sameModel(ids []string, all [][]byte) error {
	for i := range all {
		if string(all[i]) != string(all[0]) {
			return fmt.Errorf("the model is %q on %s but %q on %s; start them with the same program and options", all[0], ids[0], all[i], ids[i])
		}
	}
	return nil
}

// trainOn takes its samples from a data set.
func trainOn(ctx context.Context, g *elastic.Group, m *model) error {
	for s, err := range g.Shards(ctx, elastic.Samples{Set: *site, Count: *data, Batch: 10}) {
		if err != nil {
			return err
		}
		time.Sleep(*pause)
		if !s.Last {
			continue
		}
		reduce := func(c *allreduce.Comm, _ elastic.Weights) error {
			return c.AllReduce(ctx, allreduce.Of(m.x), allreduce.Mean)
		}
		if _, err := g.Commit(ctx, reduce, func() error { return nil }); err != nil {
			return err
		}
	}
	return ctx.Err()
}
