package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ringrun/ringrun/bench"
	"github.com/ringrun/ringrun/bench/chart"
	"github.com/ringrun/ringrun/bench/plan"
	"github.com/ringrun/ringrun/cmd/internal/cmdline"
	"github.com/ringrun/ringrun/cmd/ringbench/internal/crowd"
	"github.com/ringrun/ringrun/cmd/ringbench/internal/examples"
	"github.com/ringrun/ringrun/cmd/ringbench/internal/methods"
	"github.com/ringrun/ringrun/cmd/ringbench/internal/sim"
	"github.com/ringrun/ringrun/membership"
	"github.com/ringrun/ringrun/membership/input"
	"github.com/ringrun/ringrun/membership/settings"
	"github.com/urfave/cli/v3"
	"golang.org/x/sync/errgroup"
)

// The commands that train on a cluster that the user describes (package sim). methods compares how the methods
// of the field learn on it (package methods), and simulate follows ringrun itself among many peers (package crowd).

// A description holds the flags that describe a cluster, and the model that it trains.
type description struct {
	common
	scenario, file, model string
	params                int
	compute               time.Duration
	seed                  uint64
}

func scenarios() []string { return slices.Sorted(maps.Keys(sim.Scenarios)) }

func clusterHelp() string {
	text := "-scenario selects a predefined cluster, which the other options modify:\n"
	for _, name := range scenarios() {
		text += fmt.Sprintf("  %-11s%s\n", name, strings.Replace(sim.Scenarios[name], " jitter", "\n             jitter", 1))
	}
	return text + "Alternatively, a -cluster file has a line for each kind of peer, with a count and\n" +
		"the options that differ. A line with uplink or rtt describes a separate site:\n" +
		"  6 rate=10Gbit\n" +
		"  2 speed=0.5 uplink=100Mbit rtt=40ms deaths=2m"
}

func (d *description) flags(n settings.Setting, own ...settings.Setting) []cli.Flag {
	return cmdline.Flags(slices.Concat(own, settings.About("Cluster", append(settings.Table{
		n,
		{At: &d.scenario, Flag: "scenario", Default: "lan", Words: scenarios(), Help: "the `KIND` of cluster"},
		{At: &d.file, Flag: "cluster", Path: true, Help: "read the peers from this `FILE`"},
	}, new(sim.Group).Settings()...)), settings.About("Model", settings.Table{
		{At: &d.model, Flag: "model", Default: "resnet50", Words: bench.Models(), Help: "the `MODEL` whose layers, size and compute time are simulated"},
		{At: new(string), Flag: "params", Read: cmdline.As(&d.params, input.Count), Help: "scale the model to `N` parameters"},
		{At: &d.compute, Flag: "compute", Min: "1ms", Max: "1h", Help: "the `TIME` of the model's forward and backward pass"},
	}), settings.Table{{At: &d.seed, Flag: "seed", Default: "1", Help: "the seed of all random choices"}, d.jsonFlag(), d.plotFlag()}))
}

// clusters returns the cluster of the file, or one for each number of peers.
func (d *description) clusters(c *cli.Command, least, most int) (all []*sim.Cluster, err error) {
	var base sim.Group
	if err := base.Set(sim.Scenarios[d.scenario]); err != nil {
		return nil, err
	}
	for _, s := range base.Settings() {
		if name := strings.Fields(s.Flag)[0]; c.IsSet(name) {
			if err := s.Set(fmt.Sprint(c.Value(name))); err != nil {
				return nil, fmt.Errorf("-%s: %w", name, err)
			}
		}
	}
	var each [][]sim.Group
	for _, base.Peers = range d.peers {
		each = append(each, []sim.Group{base})
	}
	if d.file != "" {
		if c.IsSet("n") {
			return nil, errors.New("-n and -cluster both set the number of peers: give only one of them")
		}
		groups, err := sim.ReadGroups(d.file, base, least, most)
		if each = [][]sim.Group{groups}; err != nil {
			return nil, fmt.Errorf("-cluster: %w", err)
		}
	}
	for _, groups := range each {
		cluster, err := sim.NewCluster(d.seed, groups...)
		if all = append(all, cluster); err != nil {
			return nil, err
		}
	}
	return all, nil
}

// setup returns the model, and says what it is.
func (d *description) setup(p *program) (plan.Setup, error) {
	m, err := bench.LookupModel(d.model)
	if err != nil {
		return plan.Setup{}, err
	}
	if d.params > 0 {
		m = m.Scaled(float64(d.params) / float64(m.Params()))
	}
	m.Compute = cmp.Or(d.compute, m.Compute)
	if !d.json {
		fmt.Fprintf(p.stdout, "# simulated: %s; %s with %.3g MB of gradients and passes of %v\n", cmp.Or(d.file, d.scenario), m.Name, 4e-6*float64(m.Params()), m.Compute)
	}
	return sim.SetupOf(m), nil
}

// A comparison holds the flags of methods.
type comparison struct {
	description
	passes   int
	text     string
	controls bool
}

func methodsCommand(p *program) *cli.Command {
	f := new(comparison)
	return &cli.Command{
		Name:  "methods",
		Usage: "compare how the methods of distributed training learn on your cluster",
		Description: "Each method trains a real, small perceptron for the same simulated time. Compute\n" +
			"times and message sizes are taken from -model; encoding takes no time. A large model\n" +
			"may rank the methods differently, so try the best ones on your model. Local steps\n" +
			"pay off only after many rounds: on slow links, also try more -passes.\n" +
			"  ringbench methods -n 8 -rate 1Gbit -speeds 1,1,1,0.25 -plot methods.svg\n" +
			"If no method is named, all run. The column sooner shows how many times sooner a\n" +
			"method reaches the final loss of the first method.\n" +
			methods.Help() + "\n\n" + clusterHelp(),
		ArgsUsage: "[method …]",
		Flags: f.flags(
			settings.Setting{At: new(string), Flag: "n", Default: "8", Help: "number of peers", Read: func(text string) (string, error) {
				n, err := numberOf(2, methods.MaxPeers)(text)
				f.peers = []int{n}
				return text, err
			}},
			settings.Setting{At: &f.passes, Flag: "passes", Default: "1500", Min: "50", Max: "100000", Help: "train for as long as `N` passes of the fastest peer"},
			settings.Setting{At: &f.text, Flag: "text", Path: true, Help: "train a language model on this text `FILE` instead of a classifier"},
			settings.Setting{At: &f.controls, Flag: "controls", Help: "also run each method with its key technique turned off, as a control"}),
		Action: func(ctx context.Context, c *cli.Command) error { return f.run(ctx, p, c) },
	}
}

func (f *comparison) parse(names []string) (all []methods.Method, err error) {
	if len(names) == 0 {
		names = methods.Names()
	}
	for _, name := range names {
		m, err := methods.Parse(name)
		if err != nil {
			return nil, err
		}
		if slices.ContainsFunc(all, func(other methods.Method) bool { return other.Name == m.Name }) {
			return nil, fmt.Errorf("%s is named twice", m.Name)
		}
		if all = append(all, m); f.controls && m.Control != nil {
			all = append(all, *m.Control)
		}
	}
	return all, nil
}

func (f *comparison) run(ctx context.Context, p *program, c *cli.Command) error {
	all, err := f.parse(c.Args().Slice())
	clusters, err2 := f.clusters(c, 2, methods.MaxPeers)
	if err := cmp.Or(err, err2); err != nil {
		return err
	}
	var text string
	if f.text != "" {
		if text, err = input.ReadFile(f.text); err != nil || len(text) < methods.MinText {
			return fmt.Errorf("-text: %w", cmp.Or(err, fmt.Errorf("%s has %d bytes, expected at least %d", f.text, len(text), methods.MinText)))
		}
	}
	model, err := f.setup(p)
	if err != nil {
		return err
	}
	study, results := methods.NewStudy(clusters[0], model, f.passes, text, f.seed), make(methods.Comparison, len(all))
	running, ctx := errgroup.WithContext(ctx)
	running.SetLimit(runtime.GOMAXPROCS(0))
	for i, m := range all {
		running.Go(func() (err error) {
			p.line.show(fmt.Sprintf("%s, %d of %d", m.Name, i+1, len(all)))
			results[i], err = study.Run(ctx, m)
			return err
		})
	}
	if err := running.Wait(); err != nil {
		return err
	}
	for _, r := range results {
		p.row(f.json, r, func(io.Writer) {})
	}
	p.row(f.json, map[string]string{"advised": results.Advised().Method, "advice": results.Advice()}, func(w io.Writer) {
		results.Write(w)
		fmt.Fprintln(w, results.Advice())
	})
	if f.plot != "" {
		return results.Plot(f.plot)
	}
	return nil
}

func simulateCommand(p *program) *cli.Command {
	d, t := new(description), new(crowd.Training)
	return &cli.Command{
		Name:  "simulate",
		Usage: "simulate a day of training among up to thousands of peers that fail",
		Description: "The time lost to a death or a join comes from running the real membership protocol\n" +
			"over the cluster's typical link. All-reduces are simulated\n" +
			"as flows that share the links. The column efficiency is the fraction of the peers'\n" +
			"time spent on training; goodput is that fraction with failures; restarting is the\n" +
			"goodput of a job that restarts from a checkpoint after each failure. Packet loss,\n" +
			"encoding time and skipping a straggler are not simulated. A way is a codec with\n" +
			"optional local steps, as in ringbench codecs; the default is raw, int8 and int8+50.\n" +
			"  ringbench simulate -scenario spot -n 10,100,1000 -plot spot.svg\n" +
			"  ringbench simulate -scenario homes -n 2500\n\n" +
			"The simulated time for starting a run is too optimistic. In a clone of the repository,\n" +
			"go doc ./cmd/ringbench/internal/crowd gives the reasons, and the accuracy of the other times.\n\n" + clusterHelp(),
		ArgsUsage: "[way …]",
		Flags: d.flags(
			settings.Setting{At: new(string), Flag: "n", Default: "10,100,1000", Read: sorted(&d.peers, numberOf(crowd.Least, membership.MaxPeers-1)), Help: "numbers of peers"},
			settings.Setting{At: &t.For, Flag: "for", Default: "24h", Min: "1s", Max: "365d", Help: "simulate a run that lasts this `TIME`"},
			settings.Setting{At: &t.Restart, Flag: "restart", Default: "10m", Min: "1s", Max: "365d", Help: "a failed peer or job is back after this `TIME`"},
			settings.Setting{At: &t.Checkpoint, Flag: "checkpoint", Default: "6s", Min: "0", Max: "1h", Help: "the `TIME` that writing a checkpoint costs the job in the column restarting"},
			settings.Setting{At: &t.Patience, Flag: "patience", Default: "2m", Min: "0", Help: "give up simulating the membership protocol after this wall-clock `TIME`; 0: never"}),
		Action: func(ctx context.Context, c *cli.Command) error { return d.simulate(ctx, p, c, *t) },
	}
}

func (d *description) simulate(ctx context.Context, p *program, c *cli.Command, t crowd.Training) error {
	names := c.Args().Slice()
	if len(names) == 0 {
		names = []string{"raw", "int8", "int8+50"}
	}
	var ways []examples.Way
	for _, name := range names {
		w, err := examples.ParseWay(name)
		if ways = append(ways, w); err != nil || plan.Share(w.Codec) == 0 || w.Local > 10000 {
			return cmp.Or(err, fmt.Errorf("%q, expected raw, half, bf16, int8 or int4, with at most 10000 local steps", name))
		}
	}
	clusters, err := d.clusters(c, crowd.Least, membership.MaxPeers-1)
	if err != nil {
		return err
	}
	if t.Model, err = d.setup(p); err != nil {
		return err
	}
	const row = "%s%6v %10s %11s %10s %10s %9v %9s %9s %8s %10s\n"
	if !d.json {
		fmt.Fprintf(p.stdout, row, "#", "peers", "way", "step (ms)", "MB a step", "efficiency", "failures", "death (s)", "join (s)", "goodput", "restarting")
	}
	picture := chart.Chart{Title: "Simulated training: " + cmp.Or(d.file, d.scenario), X: "peers", Y: "goodput; dashed: with restarts from checkpoints", LogX: true}
	fixed := func(x float64, digits int) string { return strconv.FormatFloat(x, 'f', digits, 64) }
	for _, t.Cluster = range clusters {
		p.line.show(fmt.Sprintf("%d peers", len(t.Cluster.Peers)))
		t.Seed = d.seed
		err := t.Simulate(ctx, ways, func(o crowd.Outcome) {
			death, join, goodput, note := "-", "-", "-", "  "+o.Unknown
			if o.Unknown == "" {
				death, join, goodput, note = fixed(o.DeathMS/1e3, 2), fixed(o.JoinMS/1e3, 2), fixed(o.Goodput, 3), ""
				picture.Add(o.Way, chart.Point{X: float64(o.Peers), Y: o.Goodput}, strconv.Itoa(o.Peers))
			}
			p.row(d.json, o, func(w io.Writer) {
				fmt.Fprintf(w, row, " ", o.Peers, o.Way, fixed(o.StepMS, 1), fixed(o.Bytes/1e6, 2), fixed(o.Efficiency, 3), o.Failures,
					death, join, goodput, fmt.Sprintf("%10.3f%s", o.Restarting, note))
			})
			picture.AddDashed(o.Way, chart.Point{X: float64(o.Peers), Y: o.Restarting})
		})
		if err != nil {
			return err
		}
	}
	if d.plot != "" {
		return picture.Save(d.plot)
	}
	return nil
}
