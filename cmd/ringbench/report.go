package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/ringrun/ringrun/bench/examples"
	"github.com/ringrun/ringrun/cmd/internal/cmdline"
	"github.com/ringrun/ringrun/cmd/ringbench/internal/report"
	"github.com/ringrun/ringrun/membership/settings"
	"github.com/urfave/cli/v3"
)

// The commands report, which studies how a program scales, and compare, which tells whether two results differ.

// A study holds the flags of report.
type study struct {
	common
	report.Run
	file string
}

func reportCommand(p *program) *cli.Command {
	s := new(study)
	return &cli.Command{
		Name:  "report",
		Usage: "study how your program scales on your machines, in one HTML file",
		Description: "The arguments after -- are run under ringrun with each number of peers, both with a\n" +
			"constant global batch size (strong scaling) and with one that grows with the peers\n" +
			"(weak scaling). Each run is measured for at least -time and 20 steps, and is then\n" +
			"stopped. The program must train for longer than that, and must take its samples from\n" +
			"ringrun. The default program is the example mnist.\n" +
			"  ringbench report -n 1,2,4,8 -json -- -H a:4,b:4 python3 train.py >old.json",
		ArgsUsage: "[-- options of ringrun, PROG, its arguments]",
		Flags: cmdline.Flags(settings.Table{
			s.peersFlag("1,2,4", "numbers of peers"),
			{At: &s.turns, Flag: "turns", Default: "5", Min: "1", Help: "how many times each configuration is measured"},
			{At: &s.Time, Flag: "time", Default: "1s", Min: "1ms", Help: "time of training in each turn"},
			{At: &s.file, Flag: "o", Default: "report.html", Path: true, Help: "write the study to this `FILE`"},
			s.jsonFlag(),
		}),
		Action: func(ctx context.Context, c *cli.Command) error {
			if s.Args = c.Args().Slice(); slices.ContainsFunc(s.Args, func(a string) bool { return strings.Contains(a, "-secret-file") }) {
				return errors.New("-secret-file: ringbench report creates the secrets of its runs itself; remove this option")
			}
			return s.run(ctx, p)
		},
	}
}

func (s *study) run(ctx context.Context, p *program) error {
	if info, err := os.Stat(filepath.Dir(s.file)); err != nil || !info.IsDir() || !strings.HasSuffix(strings.ToLower(s.file), ".html") {
		return fmt.Errorf("-o %s: expected an .html file in a directory that exists", s.file)
	}
	dir, err := os.MkdirTemp("", "ringbench-report-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	var usual []examples.Example
	if len(s.Args) == 0 {
		usual, s.Args = examples.All()[:1], strings.Fields("mnist -hidden 512,512 -batch 512 -epochs 1000000")
	}
	host, _ := os.Hostname()
	about := []string{"ringrun " + strings.Join(s.Args, " "), fmt.Sprintf("ringbench %s, started on %s (%s/%s, %d CPUs) on %s; %d turns",
		cmdline.Version(), host, runtime.GOOS, runtime.GOARCH, runtime.NumCPU(), time.Now().Format(time.DateOnly), s.turns)}
	files, err := p.examplePrograms(ctx, dir, usual)
	if err != nil {
		return err
	}
	if s.Ringrun = files["ringrun"]; usual != nil {
		s.Args[0] = files[usual[0].Name]
	}
	all, err := s.takeTurns(ctx, p)
	if err != nil {
		return err
	}
	var page bytes.Buffer
	if err := report.WritePage(&page, about, all); err != nil {
		return err
	}
	if !s.json {
		p.line.clear()
		fmt.Fprintf(p.stdout, "Strong scaling: %s\nWeak scaling: %s\nThe study is in %s.\n",
			report.Finding(report.Rows(all, report.Strong)), report.Finding(report.Rows(all, report.Weak)), s.file)
	}
	return os.WriteFile(s.file, page.Bytes(), 0o666)
}

// takeTurns measures in turns, so that a machine that slows down affects all numbers of peers alike.
func (s *study) takeTurns(ctx context.Context, p *program) (all []report.Measurement, err error) {
	for turn := range s.turns {
		for _, n := range slices.Compact(append([]int{1}, s.peers...)) {
			for _, scaling := range []string{report.Strong, report.Weak}[:min(n, 2)] {
				p.line.show(fmt.Sprintf("turn %d of %d: %d peers, %s scaling", turn+1, s.turns, n, scaling))
				m, err := s.Measure(ctx, scaling, n)
				if err != nil {
					return nil, err
				}
				all = append(all, m)
				p.row(s.json, m, func(w io.Writer) { fmt.Fprintf(w, "%6s %4d %10.2f ms a step\n", scaling, n, m.StepMS) })
			}
		}
	}
	return all, nil
}

func compareCommand(p *program) *cli.Command {
	f := new(common)
	return &cli.Command{
		Name:  "compare",
		Usage: "show which timings differ significantly between two result files",
		Description: "Each file holds the -json output of report, or of several runs of scale or of a\n" +
			"collective; each line is one sample. Speed is the new result relative to the old.\n" +
			"All intervals hold together with 95 % confidence if the samples are independent.\n" +
			"That is not the case if the machine was busier while one file was recorded, so on a\n" +
			"shared machine alternate between old and new runs, and append to the files.",
		ArgsUsage: "OLD NEW",
		Flags:     cmdline.Flags(settings.Table{f.jsonFlag()}),
		Action: func(_ context.Context, c *cli.Command) error {
			files, err := cmdline.Paths(c)
			if err != nil || len(files) != 2 {
				return cmp.Or(err, errors.New("expected two files: ringbench compare old.json new.json"))
			}
			old, err := report.ReadResult(files[0])
			now, err2 := report.ReadResult(files[1])
			if err := cmp.Or(err, err2); err != nil {
				return err
			}
			return printChanges(p, report.Compare(old, now), f.json)
		},
	}
}

func printChanges(p *program, changes []report.Change, asJSON bool) error {
	t := tabwriter.NewWriter(p.stdout, 0, 0, 2, ' ', 0)
	if !asJSON {
		fmt.Fprintln(t, "# measurement\told\tnew\tsamples\tspeed\tinterval\t")
	}
	number := func(x float64) string { return strings.Replace(fmt.Sprintf(" %.4g ", x), " 0 ", " - ", 1) }
	for _, c := range changes {
		p.row(asJSON, c, func(io.Writer) {
			fmt.Fprintf(t, "%s\t%s\t%s\t%d, %d\t%s\t%sto%s\t%s\n", c.Name, number(c.Old), number(c.New), c.Samples[0], c.Samples[1],
				number(c.Speed), number(c.Low), number(c.High), c.Verdict)
		})
	}
	return t.Flush()
}
