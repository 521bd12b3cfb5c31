package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/urfave/cli/v3"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/bench"
	"github.com/ringrun/ringrun/cmd/internal/cmdline"
	"github.com/ringrun/ringrun/membership/settings"
)

// The command versus compares ringrun's all-reduce with those of other libraries (bench.Rival: Open MPI, MPICH,
// gloo). Each turn runs the same sweep once with ringrun and once with every installed rival.

func (p *program) versusCommand() *cli.Command {
	s := &sweep{Sweep: bench.Sweep{Collective: "allreduce"}}
	var chosen []bench.Rival
	flags := unlisted(s.settings(), "type", "op", "codec", "link").With(settings.Setting{Flag: "min-time", Default: "300ms"})
	return &cli.Command{
		Name:  "versus",
		Usage: "time the sum of float32 in turns with Open MPI, MPICH and gloo",
		Description: "ringbench builds a small benchmark for each of these libraries that is installed,\n" +
			"and measures it in the same way as ringrun, in turns. The ratio is ringrun's speed\n" +
			"divided by the speed of the fastest other library at that size. The output has the\n" +
			"medians over the turns, and the range of the single turns.\n\n" +
			"The libraries inherit the environment. Open MPI can be much faster with huge pages,\n" +
			"so compare with GLIBC_TUNABLES=glibc.malloc.hugetlb=1 too.",
		Flags: cmdline.Flags(append(flags, s.turnsFlag(), s.algorithmFlag(), settings.Setting{
			At: new(string), Flag: "rivals", Default: "all", Read: someOf(&chosen, bench.Rivals()),
			Help: "the libraries to compare with, such as openmpi-tcp,gloo-ring",
		})),
		Action: func(ctx context.Context, _ *cli.Command) error { return p.versus(ctx, s, chosen) },
	}
}

// A contestant is a rival with its compiled benchmark program.
type contestant struct {
	bench.Rival
	program string
}

func (p *program) versus(ctx context.Context, s *sweep, chosen []bench.Rival) error {
	if err := cmp.Or(s.check(), checkMemory(s.n, s.Sizes)); err != nil {
		return err
	}
	if s.Type != allreduce.Float32 || s.Op != allreduce.Sum || s.Codec != "raw" {
		return errors.New("-type, -op, -codec: only the sum of raw float32 can be compared")
	}
	if s.link != "" {
		return errors.New("-link: it would slow down only ringrun, not the other libraries")
	}
	s.seated = bench.Pinned(s.n)

	dir, err := os.MkdirTemp("", "ringbench-versus-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	rivals, err := p.rivals(ctx, dir, s.Transport, chosen)
	if err != nil {
		return err
	}
	var all [][]bench.SizeResult
	for turn := range s.turns {
		results, err := p.turn(ctx, turn, s, rivals)
		if err != nil {
			return err
		}
		all = append(all, results)
	}
	p.line.clear()
	if !s.json {
		bench.CompareHeader(p.stdout)
	}
	for _, r := range bench.Compare(s.Label(), all) {
		p.row(s.json, r, r.WriteRow)
	}
	return nil
}

// rivals builds the chosen rivals that are comparable with the transport, and skips those that are not installed.
func (p *program) rivals(ctx context.Context, dir, transport string, chosen []bench.Rival) ([]contestant, error) {
	kind := "tcp"
	if transport == "shm" || transport == "auto" {
		kind = "shm"
	}
	if !slices.ContainsFunc(chosen, func(r bench.Rival) bool { return r.Transport == kind }) {
		return nil, fmt.Errorf("-rivals: none of %v uses %s: choose others, or another -transport", chosen, kind)
	}

	var out []contestant
	for _, r := range chosen {
		if r.Transport != kind {
			continue
		}
		p.progress("building %s", r.Name)
		program, err := r.Build(ctx, dir)
		if errors.Is(err, bench.ErrNotInstalled) {
			p.line.clear()
			fmt.Fprintf(p.stderr, "ringbench: continuing without %v\n", err)
			continue
		}
		if err != nil {
			return nil, err
		}
		out = append(out, contestant{r, program})
	}
	if len(out) == 0 {
		return nil, fmt.Errorf("no library to compare with over %s: install Open MPI (openmpi-bin, libopenmpi-dev), MPICH or gloo (libgloo-dev)", kind)
	}
	return out, nil
}

// progress says what takes time now. Without a terminal it does so in a line of its own.
func (p *program) progress(format string, args ...any) {
	text := fmt.Sprintf(format, args...)
	p.line.show(text)
	if p.line.w == nil {
		fmt.Fprintln(p.stderr, "ringbench:", text)
	}
}

// turn measures ringrun and then each rival once.
func (p *program) turn(ctx context.Context, turn int, s *sweep, rivals []contestant) ([]bench.SizeResult, error) {
	var results []bench.SizeResult
	add := func(r bench.SizeResult) {
		results = append(results, r)
		if s.json {
			p.row(true, r, nil)
		}
	}
	p.progress("turn %d of %d: ringrun", turn+1, s.turns)
	wrong := false
	err := p.launch(ctx, s.n, s.common, bench.Job{Sweep: &s.Sweep}, func(r bench.Result) {
		wrong = wrong || !r.Size.OK
		add(*r.Size)
	})
	if err == nil && wrong {
		err = errWrong
	}
	if err != nil {
		return nil, err
	}
	for _, r := range rivals {
		p.progress("turn %d of %d: %s", turn+1, s.turns, r.Name)
		lines, err := r.Run(ctx, r.program, s.n, s.Sweep)
		for _, l := range lines {
			if l.OK {
				add(l)
			}
		}
		if err := context.Cause(ctx); err != nil {
			return nil, err
		}
		if err != nil { // not fatal: the rival is compared at the sizes that it completed
			p.line.clear()
			fmt.Fprintf(p.stderr, "ringbench: %v\n", err)
		}
	}
	return results, nil
}
