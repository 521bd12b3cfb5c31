package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"text/tabwriter"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/ringrun/ringrun/cmd/internal/cmdline"
	"github.com/ringrun/ringrun/cmd/ringbench/internal/examples"
	"github.com/ringrun/ringrun/cmd/ringbench/internal/report"
	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/membership/settings"
)

// The commands report, which studies how a program scales, and compare, which tells whether two results differ.

// A study holds the flags of report, and its results.
type study struct {
	common
	report.Run
	file string
	// hasPeers is set if -n is given.
	hasPeers bool

	results report.Study
	// saved is set while file has all results.
	saved bool
}

const reportHelp = `The arguments after -- are run under ringrun with each number of peers: with a constant global batch size (strong
scaling) and with one that grows with the peers (weak scaling). A program that ignores or refuses -batch-policy gets only the kind
that matches its batches. The default program is the example mnist.
  ringbench report -n 1-4 -- . -epochs 100
  ringbench report -- -H a,b,c,d .
  ringbench report -n 1,2,4,8 -json -- -H a:4,b:4 python3 train.py >old.json

The report begins with the command for the fewest hosts and peers that no other run has clearly beaten. A run is clearly faster if its
median is 5 % better, and four of its five turns beat every turn of the other. The time of the whole training is the measured start of the
program, plus its epochs or steps at the measured speed. It assumes that the program trains once, and does not stop early.

Each run warms up, is measured for at least -time and 20 steps, or 3 slow steps, and is then killed. If one peer needs at most -epoch for
an epoch, each run also goes on into its next epoch, and the work between epochs counts in the time of a step. A program that ends
sooner is measured to its end. The tables have the medians of -turns runs. After Ctrl-C or a failed run they have the results so far, and the
exit status is 1.

The runs change none of your files on any host, wherever the program writes: a write goes to a scratch copy, or is denied. If a host can
do neither, the program is not started there, and the study ends.

The links between hosts are measured once before the runs, as ringrun doctor does. The predicted step assumes that every peer has idle
CPUs of its own, and that half a batch takes half the time.

The peers of a host divide its CPUs, and a single peer has them all. To compare threads with peers, one peer is also run with one
thread, and several hosts with one peer each.

If slow links hold the largest run back, -codec int8 and -local are measured too, unless you have given such an option. A script for
torchrun or Horovod gets only the codec. Each remedy has up to three runs. It counts as a gain if it beats the fastest row by a tenth.

Of a program that cuts its own batches, such as a script for torchrun, only their number is known. Its speedup holds if each peer keeps
its batch size. If the peers compute clearly less than one peer, they may divide one batch, and the tables give no speedup.

A loop over Ring.Batches is also run plain: alone, and with Gorgonia's own machine and kernels even with ring.VM. Its solver stays, as
does a BLAS that it chooses itself, and Ring.Save writes no trained model. If the plain run fails, the study continues without it.

-json prints an object for each run, and the remedies on standard error. The main fields are:
  scaling, np       strong, weak or plain, and the number of peers (plain: 0)
  hosts, on         the number of hosts, and their names and peers
  step_ms           the time of a step, the sum of computing, applying,
                    communicating and waiting
  computing_ms      the passes, with any wait for data, and the next three
  before_pass_ms    in a loop over Ring.Batches, the code before RunAll
  after_pass_ms     the code after RunAll, such as Step
  between_epochs_ms a step's share of the work between epochs, if covers_epoch
  applying_ms       the update; the table counts it as computing
  communicating_ms  the time in which no peer computes
  waiting_ms        the time in which a peer is idle while another computes
  predicted_ms      the step that ringrun plan expects, if it is within 25 %
  slowest_link      the run's slowest link, as measured before the study
  slowed            on Linux, set if peers have waited for a CPU or for data
After the runs, the list gains compares each row with the plain program:
  kernels           one peer against plain; includes what the wrapper costs
  peers             several peers against one; the column speedup
  total             the product of both; the column against plain
The object advice has the command, its np and hosts, the seconds of the whole training
with it, the alone_seconds, their ratio as speedup, and within_noise.
If the study is incomplete, the last object has the field unfinished.`

func reportCommand(p *program) *cli.Command {
	s := new(study)
	return &cli.Command{
		Name:        "report",
		Usage:       "measure the speedup and efficiency of your program, with a plot",
		Description: reportHelp,
		ArgsUsage:   "[-- options of ringrun, PROG, its arguments]",
		Flags: cmdline.Flags(settings.Table{
			s.peersFlag("1,2,4", "numbers of peers: a list, or a range such as 1-4; on hosts, the default doubles up to all slots"),
			{At: &s.turns, Flag: "turns", Default: "5", Min: "1", Help: "how many times each configuration is measured"},
			{At: &s.Time, Flag: "time", Default: "1s", Min: "1ms", Help: "time of training in each turn"},
			{At: &s.LongestEpoch, Flag: "epoch", Default: "30s", Help: "include the work between epochs if one peer needs at most this long for an epoch"},
			{At: &s.file, Flag: "o", Default: "report.html", Path: true, Help: "write the study to this `FILE`"},
			s.jsonFlag(),
			s.plotFlag(),
		}),
		Action: func(ctx context.Context, c *cli.Command) error {
			if s.Args = c.Args().Slice(); slices.ContainsFunc(s.Args, func(a string) bool { return strings.Contains(a, "-secret-file") }) {
				return errors.New("-secret-file: ringbench report creates the secrets of its runs itself; remove this option")
			}
			s.hasPeers = c.IsSet("n")
			return s.run(ctx, p)
		},
	}
}

func (s *study) run(ctx context.Context, p *program) error {
	if info, err := os.Stat(filepath.Dir(s.file)); err != nil || !info.IsDir() || !strings.HasSuffix(strings.ToLower(s.file), ".html") {
		return fmt.Errorf("-o %s: expected an .html file in a directory that exists", s.file)
	}
	if info, err := os.Stat(filepath.Dir(s.plot)); err != nil || !info.IsDir() {
		return fmt.Errorf("-plot %s: expected a file in a directory that exists", s.plot)
	}

	// The run must also be ended, and the scratch files removed, if the terminal is closed.
	if !signal.Ignored(syscall.SIGHUP) {
		var stop context.CancelFunc
		ctx, stop = signal.NotifyContext(ctx, syscall.SIGHUP)
		defer stop()
	}

	dir, err := os.MkdirTemp("", "ringbench-report-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	if err := s.prepare(ctx, p, dir); err != nil {
		return cmp.Or(ctx.Err(), err)
	}
	if err := s.surveyHosts(ctx, p); err != nil {
		return err
	}

	err = s.takeTurns(ctx, p)
	s.printResults(p)
	return err
}

// prepare finds the launcher and the default program, or builds them into dir.
func (s *study) prepare(ctx context.Context, p *program, dir string) error {
	var usual []examples.Example
	if len(s.Args) == 0 {
		fmt.Fprintln(p.stderr, "ringbench: measuring the example mnist; for the program in this directory, use: ringbench report -- .")
		usual = examples.All()[:1]
		s.Args = strings.Fields("mnist -hidden 512,512 -batch 512 -epochs 1000000")
	}

	host, _ := os.Hostname()
	s.results.About = []string{report.CommandLine(s.Args), fmt.Sprintf("ringbench %s, started on %s (%s/%s, %d CPUs) on %s; %d turns",
		cmdline.Version(), host, runtime.GOOS, runtime.GOARCH, runtime.NumCPU(), time.Now().Format(time.DateOnly), s.turns)}

	files, err := p.examplePrograms(ctx, dir, usual)
	if err != nil {
		return err
	}
	s.Ringrun = files["ringrun"]
	if usual != nil {
		s.Args[0] = files[usual[0].Name]
		s.IsHarmless = true
	}
	return nil
}

// takeTurns measures in turns, so that a machine that slows down affects all numbers of peers alike.
func (s *study) takeTurns(ctx context.Context, p *program) error {
	for turn := 1; turn <= s.turns; turn++ {
		for _, peers := range slices.Compact(append([]int{1}, s.peers...)) {
			m, err := s.measure(ctx, p, turn, peers, report.Strong)
			if err != nil {
				return err
			}

			// The other batch policy would change nothing for these runs.
			if peers == 1 || m.Scaling == report.Weak || m.Unit == event.Batches || s.results.RefusesWeak {
				continue
			}

			_, err = s.measure(ctx, p, turn, peers, report.Weak)
			s.results.RefusesWeak = report.IsRefusal(err, "-batch-policy")
			if err != nil && !s.results.RefusesWeak {
				return err
			}
		}

		if turn == 1 {
			s.results.ChooseThreadings()
		}
		if err := s.measureThreadings(ctx, p, turn); err != nil {
			return err
		}
		if err := s.measurePlain(ctx, p, turn); err != nil {
			return err
		}
	}

	if err := s.tryRemedies(ctx, p); err != nil {
		return err
	}
	s.results.Unfinished = ""
	return s.save()
}

// measure makes one run, and saves the study with its result, marked as unfinished.
func (s *study) measure(ctx context.Context, p *program, turn, peers int, scaling string) (report.Measurement, error) {
	position := fmt.Sprintf("turn %d of %d", turn, s.turns)
	m, err := s.runWith(nil).Measure(ctx, scaling, peers, p.runProgress(fmt.Sprintf("%s, -n %d", position, peers)))
	if err != nil {
		return m, err
	}

	m = s.results.Add(m)
	s.results.Unfinished = fmt.Sprintf("the last run measured was -n %d in %s", peers, position)
	err = s.save()

	s.printRun(p, m, position)
	return m, err
}

// runWith returns the settings of a run with a further option of ringrun. All runs include the work between epochs if the
// first one has, however long that takes.
func (s *study) runWith(option []string) report.Run {
	run := s.Run
	run.Args = report.WithOption(s.Args, s.results.Survey.ProgramWords, option)
	if all := s.results.All; len(all) > 0 {
		run.LongestEpoch = 0
		if all[0].CoversEpoch {
			run.LongestEpoch = math.MaxInt64
		}
	}
	return run
}

// measureThreadings makes one run with each of the study's Threadings. One whose run fails is dropped.
func (s *study) measureThreadings(ctx context.Context, p *program, turn int) error {
	for i, t := range s.results.Threadings {
		if t.Failure != nil {
			continue
		}

		position := fmt.Sprintf("turn %d of %d, with %s", turn, s.turns, t)
		m, err := s.runWith(t.Option).Measure(ctx, report.Strong, t.Peers, p.runProgress(position))
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if err != nil {
			s.results.Threadings[i].Failure = err
			fmt.Fprintf(p.line.above(p.stderr), "ringbench: a run with %s cannot be measured: %v\n", t, err)
			continue
		}

		s.results.AddToThreading(i, m)
		p.showRun(m, position)
	}
	return nil
}

// measurePlain is measure for the plain program, if there is one. The study goes on if that fails, as a program may
// need the kernels of ringrun.
func (s *study) measurePlain(ctx context.Context, p *program, turn int) error {
	if !s.results.WantsPlain() {
		return nil
	}

	position := fmt.Sprintf("turn %d of %d", turn, s.turns)
	m, err := s.Measure(ctx, report.Plain, 1, p.runProgress(position+", plain"))
	if err != nil && ctx.Err() != nil {
		return err
	}
	if err != nil {
		s.results.PlainFailure = err
		p.line.clear()
		fmt.Fprintf(p.stderr, "ringbench: the plain program cannot be measured: %v\n", err)
		return nil
	}

	s.printRun(p, s.results.AddPlain(m), position)
	s.results.Unfinished = "the last run measured was the plain program in " + position
	return s.save()
}

func (s *study) printRun(p *program, m report.Measurement, position string) {
	if s.json {
		p.row(true, m, nil)
	} else {
		p.showRun(m, position)
	}
}

// showRun prints a result as progress, so that the standard output begins with the advice.
func (p *program) showRun(m report.Measurement, position string) {
	run := fmt.Sprint("-n ", m.Peers)
	switch m.Scaling {
	case report.Weak:
		run += " with a larger batch"
	case report.Plain:
		run = "the plain program"
	}
	fmt.Fprintf(p.line.above(p.stderr), "%10.2f ms a step %12.2f %s/s   %s, %s\n", m.StepMS, m.Rate(), m.Unit, run, position)
}

// progressEvery is the time between two lines of progress where there is no terminal.
const progressEvery = 10 * time.Second

// runProgress returns a function that shows the state of a run on standard error.
func (p *program) runProgress(run string) func(state string) {
	printedAt := time.Now()
	return func(state string) {
		p.line.show(run + ": " + state)
		if p.line.w == nil && time.Since(printedAt) >= progressEvery {
			printedAt = time.Now()
			fmt.Fprintf(p.stderr, "ringbench: %s: %s\n", run, state)
		}
	}
}

// save writes the page, and the plot if one is wanted.
func (s *study) save() error {
	s.saved = false

	var page bytes.Buffer
	if err := s.results.WritePage(&page); err != nil {
		return err
	}
	if err := os.WriteFile(s.file, page.Bytes(), 0o666); err != nil {
		return err
	}
	s.saved = true

	if s.plot == "" {
		return nil
	}
	return s.results.SavePlot(s.plot)
}

// printResults prints the summary of a study, which may be unfinished.
func (s *study) printResults(p *program) {
	p.line.clear()
	if gains := s.results.Gains(); s.json && gains != nil {
		p.row(true, map[string]any{"gains": gains}, nil)
	}
	if s.json && s.saved {
		p.row(true, map[string]any{"advice": s.results.Advise()}, nil)
	}
	if s.json && s.results.Unfinished != "" {
		p.row(true, map[string]string{"unfinished": s.results.Unfinished}, nil)
	}
	if s.json && s.saved { // scripts take each line of standard output for a run of the unchanged command
		s.results.WriteRemedies(p.stderr)
	}
	if !s.json && s.saved {
		fmt.Fprintln(p.stderr)
		s.results.WriteText(p.stdout)
		fmt.Fprintf(p.stdout, "The study is in %s.\n", s.file)
	}
}

func compareCommand(p *program) *cli.Command {
	f := new(common)
	return &cli.Command{
		Name:  "compare",
		Usage: "show which timings differ significantly between two result files",
		Description: "Each file holds the -json output of report, or of several runs of scale or of a\n" +
			"collective; each line is one sample. Speed is the new result relative to the old.\n" +
			"Studies are compared by the samples or batches that they train in a second, so the\n" +
			"size of a batch that the program cuts itself must be the same in both. All else is\n" +
			"compared by its time. The output says which it was.\n" +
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
		fmt.Fprintln(p.stdout, "# a speed above 1 means that the new file is faster; a longer step is faster if it trains that much more")
		fmt.Fprintln(t, "# measurement\told\tnew\tspeed by\tsamples\tspeed\tinterval\t")
	}
	number := func(x float64) string { return strings.Replace(fmt.Sprintf(" %.4g ", x), " 0 ", " - ", 1) }
	for _, c := range changes {
		p.row(asJSON, c, func(io.Writer) {
			fmt.Fprintf(t, "%s\t%s\t%s\t%s\t%d, %d\t%s\t%sto%s\t%s\n", c.Name, number(c.Old), number(c.New), cmp.Or(c.Compared, "-"),
				c.Samples[0], c.Samples[1], number(c.Speed), number(c.Low), number(c.High), c.Verdict)
		})
	}
	return t.Flush()
}
