package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/bench"
	"github.com/ringrun/ringrun/cmd/internal/cmdline"
	"github.com/ringrun/ringrun/membership/input"
	"github.com/ringrun/ringrun/membership/settings"
	"github.com/urfave/cli/v3"
)

// rowsFlags are the flags of rows.
type rowsFlags struct {
	common
	task    bench.Lookup
	touched []float64
	torch   bool
	python  string
}

// rowsCommand returns the command rows, a contest like those of versus-torch between the values of -sparse.
func (p *program) rowsCommand() *cli.Command {
	f := new(rowsFlags)
	return &cli.Command{
		Name:  "rows",
		Usage: "train an embedding with sparse and with dense all-reduce",
		Description: "Each peer looks up some rows of a table in Gorgonia, and SGD updates them. The runs with\n" +
			"-sparse auto, never and always take turns, and must reach the same loss. A sample is a row.\n" +
			"With -torch, an Embedding with sparse gradients also trains on ringrun, and under\n" +
			"DistributedDataParallel over gloo.",
		Flags: cmdline.Flags(slices.Concat(settings.Table{
			f.peersFlag("4", "numbers of peers"),
			{At: new(string), Flag: "rows", Default: "1M", Read: cmdline.As(&f.task.Rows, input.Count), Help: "the table has `N` rows"},
			{At: &f.task.Width, Flag: "width", Default: "16", Min: "1", Max: "65536", Help: "float32 numbers in a row"},
			{At: new(string), Flag: "touched", Default: "1%", Read: list(&f.touched, parseTouched), Help: "`SHARES` of the rows that a peer looks up in a step"},
			f.turnsFlag(),
			turnTimeFlag(&f.task.Time),
			{At: &f.task.Loop, Flag: "loop", Help: "use package loop instead of Gorgonia, without declaring which rows a step uses"},
			{At: &f.torch, Flag: "torch", Help: "also run PyTorch"},
			pythonFlag(&f.python),
		}, f.linkFlags(), settings.Table{f.jsonFlag()})),
		Action: func(ctx context.Context, _ *cli.Command) error { return p.rows(ctx, f) },
	}
}

func parseTouched(text string) (float64, error) {
	share, err := input.Share(text)
	if err != nil || !(share > 0 && share <= 1) {
		return 0, fmt.Errorf("%q, expected a share above 0 and up to 100%%, such as 1%%", text)
	}
	return share, nil
}

// tableCopies is how many times its table a peer may need: the weights, two gradients, and looked-up rows.
const tableCopies = 8

func (p *program) rows(ctx context.Context, f *rowsFlags) error {
	peers := slices.Max(f.peers)
	switch bytes := 4 * float64(f.task.Rows) * float64(f.task.Width); {
	case f.task.Rows < 2:
		return errors.New("-rows: expected at least 2")
	case bytes > 1<<37 || checkMemory(peers, []int{tableCopies * int(bytes)}) != nil:
		return fmt.Errorf("-rows and -width: a table of %.0f MB is too large for the memory of -n %d", bytes/1e6, peers)
	case f.torch && (f.link != "" || f.hosts > 0):
		return errors.New("-torch runs on one host, or with -netns: remove -link and -hosts")
	}
	torch, ringrun := &bench.Torch{Version: "not asked"}, ""
	if f.torch {
		dir, err := os.MkdirTemp("", "ringbench-torch-")
		if err != nil {
			return err
		}
		defer os.RemoveAll(dir)
		if torch, ringrun, err = p.findTorch(ctx, dir, f.python, f.netns == nil); err != nil {
			return err
		}
	}
	for _, peers := range f.peers {
		for _, share := range f.touched {
			task := f.task
			task.Touched = max(2, int(share*float64(task.Rows)+0.5))
			c := p.lookups(f.common, task, peers)
			if f.torch {
				c = c.withTorch(torch, ringrun, task, f.common)
			}
			results, err := p.race(ctx, c, f.turns)
			if err != nil {
				return err
			}
			p.line.clear()
			if err := results.write(p.stdout, f.json, torch.Version); err != nil {
				return err
			}
		}
	}
	return nil
}

// lookups returns the contest between the values of -sparse.
func (p *program) lookups(f common, task bench.Lookup, peers int) contest {
	c := contest{
		title: strings.TrimSpace(fmt.Sprintf("%d of %d rows of %d, sgd, one thread in each process, %s %s", task.Touched, task.Rows, task.Width, f.peer.Transport, f.link)),
		task:  bench.Perceptron{Time: task.Time}, ratios: [][2]int{{0, 1}, {0, 2}},
	}
	f.peer.Codec, f.seated = "raw", true
	for _, mode := range []string{"auto", "never", "always"} {
		f := f
		f.env = []string{"GOMAXPROCS=1", "RINGRUN_SPARSE=" + mode}
		c.racers = append(c.racers, racer{"-sparse " + mode, peers, false, func(ctx context.Context, peers int) (out bench.TrainResult, err error) {
			err = p.launch(ctx, peers, f, bench.Job{Lookup: &task}, func(r bench.Result) { out = *r.Train })
			return out, err
		}})
	}
	return c
}

// withTorch adds PyTorch to a contest of lookups: over gloo, and on ringrun if there is that executable.
func (c contest) withTorch(torch *bench.Torch, ringrun string, task bench.Lookup, f common) contest {
	gloo := c.add("torch DDP, gloo", func(ctx context.Context, peers int) (bench.TrainResult, error) {
		return torch.Lookup(ctx, task, peers, f.netns)
	})
	if c.ratios = append(c.ratios, [2]int{0, gloo}); ringrun == "" {
		return c
	}
	script := c.add("torch on ringrun", func(ctx context.Context, peers int) (bench.TrainResult, error) {
		return torch.LookupOnRing(ctx, ringrun, task, peers, "-transport", f.peer.Transport)
	})
	c.ratios = append(c.ratios, [2]int{script, gloo})
	return c
}
