package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/ringrun/ringrun/bench"
	"github.com/ringrun/ringrun/cmd/internal/cmdline"
	"github.com/ringrun/ringrun/cmd/ringbench/internal/examples"
	"github.com/ringrun/ringrun/membership/settings"
)

// The commands that measure training. scale measures how it scales with the number of peers, either emulated
// (bench.Training) or with the real example programs (package examples). codecs compares compression methods
// by training the language model over slow links.

func (p *program) scaleCommand() *cli.Command {
	f, t, models := new(common), new(bench.Training), new(string)
	return &cli.Command{
		Name:  "scale",
		Usage: "measure how emulated or real training scales with the number of peers",
		Description: "Each peer emulates an accelerator by sleeping for the compute time of each layer. It\n" +
			"all-reduces a bucket of gradients as soon as the backward pass has finished the\n" +
			"bucket's layers. The column exposed is the communication time that remains after the\n" +
			"backward pass; efficiency is the step time of one peer divided by the step time in\n" +
			"this row.\n\n" +
			exampleHelp,
		ArgsUsage: "[-- options of mnist or charlm]",
		Flags: cmdline.Flags(append(settings.Table{
			f.peersFlag("1,2,4", "numbers of peers"),
			{At: models, Flag: "model", Default: "resnet50", Help: strings.Join(bench.Models(), ", ") + "; several, or all; or mnist, charlm, which train for real"},
			{At: &t.Compute, Flag: "compute", Min: "1ms", Max: "1m", Help: "time of a pass (default: as published for 64 images on a P100, else 450ms)"},
			{At: &t.Scale, Flag: "scale", Default: "1", Min: "0.000001", Max: "1", Help: "send only this fraction of the gradients"},
			{At: &t.Steps, Flag: "steps", Default: "5", Min: "1", Max: "1000000", Help: "steps in a round; 2000 for mnist and charlm"},
			{At: new(string), Flag: "first", Default: "1M", Read: cmdline.As(&t.FirstBytes, bucketSize), Help: "`BYTES` of the first bucket"},
			{At: new(string), Flag: "bucket", Default: "25M", Read: cmdline.As(&t.BucketBytes, bucketSize), Help: "`BYTES` of the other buckets"},
			f.plotFlag(),
		}, f.measureFlags()...).With(settings.Setting{Flag: "codec", Help: codecHelp + "; mnist and charlm take all those of ringrun"})),
		Action: func(ctx context.Context, c *cli.Command) error {
			programs, err := parseExamples(c, *models)
			switch {
			case err != nil:
				return err
			case programs != nil:
				return p.scaleExamples(ctx, c, f, programs)
			case c.Args().Present():
				return onlyFlags(c)
			}
			return p.scale(ctx, f, *t, *models)
		},
	}
}

func bucketSize(s string) (int, error) {
	bytes, err := bench.ParseSize(s)
	if err == nil && bytes < 1 {
		err = errors.New("expected at least a byte")
	}
	return bytes, err
}

func (p *program) scale(ctx context.Context, f *common, t bench.Training, models string) error {
	t.Transport, t.Codec, t.Rounds = f.peer.Transport, f.peer.Codec, f.rounds
	if err := f.checkCodec(); err != nil {
		return err
	}
	given := t.Compute != 0
	trainings, err := withModels(t, models)
	if err != nil {
		return err
	}
	if !f.json {
		p.scaleHeader(trainings, given)
	}
	var results []bench.StepResult
	for _, t := range trainings {
		if results, err = p.model(ctx, f, t, results); err != nil {
			return err
		}
	}
	if f.plot != "" {
		if err := bench.PlotSteps(f.plot, results); err != nil {
			return err
		}
	}
	if slices.ContainsFunc(results, func(r bench.StepResult) bool { return !r.OK }) {
		return errWrong
	}
	return nil
}

func (p *program) scaleHeader(trainings []bench.Training, given bool) {
	t := trainings[0]
	fmt.Fprintf(p.stdout, "# emulated training on this machine, %s, %s; %d rounds of %d steps\n", t.Transport, t.Codec, t.Rounds, t.Steps)
	for _, t := range trainings {
		fmt.Fprintln(p.stdout, "# "+describe(t, given))
	}
	bench.StepHeader(p.stdout)
}

// model measures one model with each number of peers.
func (p *program) model(ctx context.Context, f *common, t bench.Training, results []bench.StepResult) ([]bench.StepResult, error) {
	var one *bench.StepResult
	for _, n := range f.peers {
		err := p.launch(ctx, n, *f, bench.Job{Training: &t}, func(r bench.Result) {
			if n == 1 && one == nil {
				one = r.Step
			}
			s := r.Step.WithBase(one)
			results = append(results, s)
			p.row(f.json, s, s.WriteRow)
		})
		if err != nil {
			return nil, fmt.Errorf("%s, %d peers: %w", t.Model, n, err)
		}
	}
	return results, nil
}

// describe returns a header line for an emulated model: its size, and its compute time with the source.
func describe(t bench.Training, given bool) string {
	m, err := bench.LookupModel(t.Model)
	if err != nil {
		return err.Error()
	}
	source := m.Source
	if given {
		source = "-compute"
	}
	moved := float64(m.Scaled(t.Scale).Params()) * 4 / 1e6
	return fmt.Sprintf("%s: %d parameters, %.1f MB of gradients moved, %v of compute per step (%s)",
		m.Name, m.Params(), moved, t.Compute, source)
}

// withModels returns a copy of t for each model in a comma-separated list. Unless t.Compute is set, each
// gets its model's compute time.
func withModels(t bench.Training, list string) ([]bench.Training, error) {
	names := strings.Split(list, ",")
	if list == "all" {
		names = bench.Models()
	}
	var all []bench.Training
	given := t.Compute != 0
	for _, name := range names {
		t.Model = strings.TrimSpace(name)
		m, err := bench.LookupModel(t.Model)
		if err != nil {
			return nil, fmt.Errorf("-model: %w", err)
		}
		if !given {
			t.Compute = m.Compute
		}
		all = append(all, t)
	}
	return all, nil
}

const exampleHelp = "With -model mnist or charlm, that example program really trains under ringrun, in\n" +
	"turns with 1 peer and with each number in -n. The same numbers of independent\n" +
	"processes show the machine's limit. Arguments after -- are passed to the program:\n" +
	"  ringbench scale -n 1,2,4 -model mnist -- -hidden 512,512 -batch 128\n" +
	"In a clone of the repository the programs are built first; elsewhere ringrun and\n" +
	"the example must be installed."

// exampleSteps is the default of -steps for the example programs: a few seconds of training.
const exampleSteps = 2000

// parseExamples returns the example programs that -model names, or nil if it names emulated models.
func parseExamples(c *cli.Command, models string) (found []examples.Example, err error) {
	all, names := examples.All(), strings.Split(models, ",")
	for _, name := range names {
		if i := slices.IndexFunc(all, func(e examples.Example) bool { return e.Name == strings.TrimSpace(name) }); i >= 0 {
			found = append(found, all[i])
		}
	}
	if found == nil {
		return nil, nil
	}
	if len(found) < len(names) {
		return nil, fmt.Errorf("-model: %q, expected either programs that train for real, as %s does, or models that are emulated", models, found[0].Name)
	}
	for _, flag := range []string{"compute", "scale", "first", "bucket", "hosts", "netns"} {
		if c.IsSet(flag) {
			return nil, fmt.Errorf("-%s is for models that are emulated; %s trains for real", flag, found[0].Name)
		}
	}
	return found, nil
}

func (p *program) scaleExamples(ctx context.Context, c *cli.Command, f *common, list []examples.Example) error {
	run := examples.Run{Args: c.Args().Slice(), Steps: exampleSteps, Transport: f.peer.Transport, Codec: f.peer.Codec, Link: f.link}
	if c.IsSet("steps") {
		run.Steps = c.Int("steps")
	}
	dir, err := os.MkdirTemp("", "ringbench-scale-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	files, err := p.examplePrograms(ctx, dir, list)
	if err != nil {
		return err
	}
	if !f.json {
		p.examplesHeader(list, run, f.rounds)
	}
	var results []examples.Result
	for _, e := range list {
		run.Example, run.Ringrun, run.Program = e, files["ringrun"], files[e.Name]
		paces, err := run.Measure(ctx, f.peers, f.rounds, p.line.show)
		if err != nil {
			return err
		}
		for _, pace := range paces {
			r := pace.Result()
			results = append(results, r)
			p.row(f.json, r, r.WriteRow)
		}
	}
	if f.plot != "" {
		return examples.Plot(f.plot, results)
	}
	return nil
}

func (p *program) examplePrograms(ctx context.Context, dir string, list []examples.Example) (map[string]string, error) {
	names := []string{"ringrun"}
	for _, e := range list {
		names = append(names, e.Name)
	}
	p.line.show("building " + strings.Join(names, ", "))
	defer p.line.clear()
	return examples.FindPrograms(ctx, dir, names...)
}

func (p *program) examplesHeader(list []examples.Example, run examples.Run, turns int) {
	fmt.Fprintf(p.stdout, "# training on this machine, %s, %s; medians of %d turns of %d steps\n", run.Transport, run.Codec, turns, run.Steps)
	for _, e := range list {
		fmt.Fprintf(p.stdout, "# %s: %s\n", e.Name, e.Net)
	}
	if len(run.Args) > 0 {
		fmt.Fprintf(p.stdout, "# with %s\n", strings.Join(run.Args, " "))
	}
	examples.Header(p.stdout)
}

// usualWays are the methods that the command codecs compares by default.
var usualWays = []string{"raw", "half", "int8", "int4", "topk", "powersgd", "onebit", "raw+50", "int8+50", "int4+50"}

func (p *program) codecsCommand() *cli.Command {
	f := new(common)
	run := examples.Run{Example: examples.Language, Transport: "auto"}
	link := f.peer.Settings().Only("link")
	link[0].Default = "rate=100mbit,rtt=10ms"
	return &cli.Command{
		Name:  "codecs",
		Usage: "compare what a small language model learns over slow links with each codec",
		Description: "Each argument is a way to communicate: a codec, optionally followed by a plus sign\n" +
			"and the number of local steps that each peer takes between two all-reduces:\n" +
			"  ringbench codecs -link rate=20mbit,rtt=80ms raw int8 topk:0.01 int8+50\n" +
			"All runs learn from the same text. The column loss compares each with the first.\n" +
			"-plot draws two files: the loss over time, and over the bytes sent.",
		ArgsUsage: "[way …]",
		Flags: cmdline.Flags(append(link, settings.Table{
			f.peersFlag("4", "numbers of peers"),
			{At: &run.Steps, Flag: "steps", Default: "1000", Min: "1", Help: "steps to train"},
			f.jsonFlag(), f.plotFlag(),
		}...)),
		Action: func(ctx context.Context, c *cli.Command) error { return p.codecs(ctx, f, run, c.Args().Slice()) },
	}
}

func (p *program) codecs(ctx context.Context, f *common, run examples.Run, names []string) error {
	if len(names) == 0 {
		names = usualWays
	}
	var ways []examples.Way
	for _, name := range names {
		w, err := examples.ParseWay(name)
		if err != nil {
			return err
		}
		ways = append(ways, w)
	}
	dir, err := os.MkdirTemp("", "ringbench-codecs-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	files, err := p.examplePrograms(ctx, dir, []examples.Example{run.Example})
	if err != nil {
		return err
	}
	run.Ringrun, run.Program = files["ringrun"], files[run.Name]
	if !f.json {
		fmt.Fprintf(p.stdout, "# %s, %d steps over links of %s\n", run.Net, run.Steps, f.peer.Link)
		examples.LessonHeader(p.stdout)
	}
	var lessons []examples.Lesson
	for _, n := range f.peers {
		first := len(lessons)
		for _, w := range ways {
			p.line.show(fmt.Sprintf("%d peers, %s", n, w))
			l, err := run.Learn(ctx, n, f.peer.Link, w)
			if err != nil {
				return fmt.Errorf("%s: %w", w, err)
			}
			lessons = append(lessons, l)
			p.row(f.json, l, func(to io.Writer) { l.WriteRow(to, lessons[first]) })
		}
	}
	if f.plot == "" {
		return nil
	}
	second, err := examples.PlotLessons(f.plot, lessons)
	if err == nil && !f.json {
		fmt.Fprintf(p.stdout, "# drawn: %s, %s\n", f.plot, second)
	}
	return err
}
