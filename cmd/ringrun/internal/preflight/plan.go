package preflight

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/ringrun/ringrun/bench/plan"
	"github.com/ringrun/ringrun/cmd/internal/cmdline"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/stages"
	"github.com/ringrun/ringrun/membership/input"
	"github.com/ringrun/ringrun/membership/settings"
)

const planHelp = `Describe the network links with -bandwidth and -latency, or use measurements from ringrun doctor -json (-links),
or from a live run (-from). With -from, the command watches the run for 3 s, takes the step time and the size of the
gradients or their factors from it, and reports the error of the prediction for that run.

  ringrun plan -n 64 -params 25M -compute 180ms -bandwidth 1Gbit -latency 100us
  ringrun plan -n 8 -params 16M -rows 10k -compute 5ms -bandwidth 1Gbit

The prediction covers the algorithms as peers choose them, overlap with the backward pass, codecs, local steps, the
rows of embeddings, jitter and hosts of different speed. It does not cover peers that compete for one host's
processors and memory, switches that carry less than their ports, or packet loss.

-stages predicts whether pipeline or tensor parallelism would be faster than data parallelism. Its file has a line for
each layer: name, parameters, bytes of output, time of both passes, and an optional repeat count, all for one peer's batch.

  embedding  39M   3MB  1ms
  block      7M    3MB  14ms  x12
  head       39M   1KB  60ms

  ringrun plan -n 4 -stages layers.txt -bandwidth 1Gbit -speeds 1,1,0.5,0.5`

// PlanCommand returns ringrun plan, which predicts how the step time scales with the number of peers. The cost
// model is in package bench/plan. This file builds its input from flags and measurements (plan_measure.go),
// and prints the prediction as a table, as JSON or as an SVG chart.
func PlanCommand() *cli.Command {
	w := new(planOptions)
	return &cli.Command{
		Name: "plan", Usage: "predict how long a step takes among many peers, and what would help",
		Description: planHelp,
		Flags:       runs.AskFlags(w.settings()),
		Action: func(ctx context.Context, c *cli.Command) error {
			if w.stages != "" {
				return w.cut(ctx, c)
			}
			if c.IsSet("micro") || c.IsSet("memory") {
				return console.Usagef("-micro and -memory need -stages")
			}
			p, err := w.newForecast(ctx, c)
			if err != nil {
				return err
			}
			if err := p.predict(); err != nil {
				return err
			}
			if w.plot != "" {
				if err := os.WriteFile(w.plot, p.svg(), 0o666); err != nil {
					return err
				}
			}
			if w.json {
				return console.PrintJSON(os.Stdout, p)
			}
			return p.print(os.Stdout)
		},
	}
}

// defaultHop is the latency between hosts, if it is neither given nor measured.
const defaultHop = 50 * time.Microsecond

// planOptions are the options of ringrun plan.
type planOptions struct {
	plan.Setup
	policy, shares, links, from, plot string
	json                              bool

	stages        string
	micro, memory int
}

func (w *planOptions) settings() settings.Table {
	return slices.Concat(settings.About("Peers and model", settings.Table{
		{At: &w.Peers, Flag: "n", Min: "1", Help: "the number of peers (default: 8, or as in the run of -from)"},
		{At: &w.Slots, Flag: "slots", Default: "1", Help: "the number of peers on each host"},
		{At: new(string), Flag: "params", Read: cmdline.As(&w.Params, input.Count), Help: "the model has `N` parameters, such as 25M"},
		{At: &w.Width, Flag: "width", Default: "4", Help: "the size of one gradient element in bytes"},
		{At: new(string), Flag: "rows", Read: cmdline.As(&w.Tables.Touched, input.Count), Help: "a peer touches `N` rows of embeddings in a step"},
		{At: &w.Tables.Length, Flag: "row-length", Min: "1", Help: "an embedding row has `N` elements (default: 16)"},
		{At: new(string), Flag: "tables", Read: cmdline.As(&w.Tables.Params, input.Count), Help: "`N` of the parameters belong to embedding tables (default: all)"},
		{At: &w.Codec, Flag: "codec", Help: "how gradients are compressed: raw, half, bf16, int8 or int4 (default: raw, or as in the run of -from)"},
		{At: &w.Alone, Flag: "local", Default: "1", Min: "1", Help: "the number of local steps between two all-reduces"},
		{At: &w.Compute, Flag: "compute", Help: "the `TIME` that one peer needs for a forward and backward pass"},
		{At: new(string), Flag: "speeds", Read: cmdline.As(&w.Speeds, plan.ParseSpeeds),
			Help: "relative `SPEEDS` of the peers, such as 1,1,0.5; the list repeats (default: all 1)"},
		{At: &w.Jitter, Flag: "jitter", Default: "0.02", Help: "the variation of the peers' pass times, as a fraction"},
		{At: &w.shares, Flag: "shares", Default: "auto", Words: []string{"auto", "even"}, Help: "how a batch is split: auto gives faster peers more samples, even gives every peer the same number"},
		{At: &w.Update, Flag: "update", Help: "the update of the parameters takes this `TIME`"},
		{At: &w.Batch, Flag: "batch", Help: "the number of samples that one peer processes in a step"},
		{At: &w.policy, Flag: "batch-policy", Default: "scale", Words: []string{"constant", "scale"},
			Help: "the `POLICY` when peers are added: constant keeps the global batch size, scale keeps each peer's batch size"},
	}), settings.About("Links", settings.Table{
		{At: new(string), Flag: "bandwidth", Read: cmdline.As(&w.Link.Bandwidth, plan.ParseBandwidth),
			Help: "the `RATE` of each host's network link: in bits, such as 1Gbit, of which 94 % is payload, or in bytes of payload, such as 118MB"},
		{At: &w.Link.Latency, Flag: "latency", Help: "latency between hosts, including CPU time (default: 50us, or as measured)"},
		{At: &w.links, Flag: "links", Path: true, Help: "use the slowest network link in this `FILE`, which ringrun doctor -json has written"},
		{At: &w.from, Flag: "from", Help: "measure the run that has a peer at `ADDR`"},
		{At: &w.Late, Flag: "late", Help: "no overlap: the all-reduce begins after the backward pass"},
		{At: new(string), Flag: "bucket", Default: "256K", Read: cmdline.As(&w.Bucket, input.Size), Help: "`BYTES` of gradients that are sent together"},
	}), settings.About("Cutting the model", settings.Table{
		{At: &w.stages, Flag: "stages", Path: true, Help: "divide the layers in this `FILE` between the peers"},
		{At: &w.micro, Flag: "micro", Default: "16", Min: "1", Max: "1024", Help: "the number of micro-batches in a step"},
		{At: new(string), Flag: "memory", Read: cmdline.As(&w.memory, input.Size), Help: "the memory of each peer, in `BYTES`"},
	}), settings.Table{
		{At: &w.json, Flag: "json", Help: "print one JSON object"},
		{At: &w.plot, Flag: "plot", Path: true, Help: "also plot the efficiency, or the schedule of -stages, in this .svg `FILE`"},
	})
}

// A Forecast is the input and the result of the prediction; -json prints it.
type Forecast struct {
	Setup  plan.Setup        `json:"setup"`
	Table  []plan.Prediction `json:"table"`
	Advice []plan.Advice     `json:"advice,omitempty"`
	Run    *observed         `json:"run,omitempty"` // the run that was measured
}

// newForecast returns a Forecast with its Setup filled in. Flags override the measurements of -links and -from,
// except that the larger of the two update times is used.
func (w *planOptions) newForecast(ctx context.Context, c *cli.Command) (*Forecast, error) {
	if w.plot != "" && !strings.HasSuffix(w.plot, ".svg") {
		return nil, console.Usagef("-plot %s: the file name must end in .svg", w.plot)
	}
	p := &Forecast{Setup: w.Setup}
	s := &p.Setup
	s.Constant, s.Even = w.policy == "constant", w.shares == "even"
	if w.links != "" {
		var err error
		if s.Link, err = slowestLink(w.links); err != nil {
			return nil, err
		}
	}
	if w.from != "" {
		if err := p.observe(ctx, c, w.from); err != nil {
			return nil, err
		}
	}
	s.Peers, s.Params, s.Codec = cmp.Or(w.Peers, s.Peers, len(s.Speeds), 8), cmp.Or(w.Params, s.Params), cmp.Or(w.Codec, s.Codec)
	s.Compute, s.Update = cmp.Or(w.Compute, s.Compute), max(s.Update, w.Update)
	s.Link = plan.Link{Latency: cmp.Or(w.Link.Latency, s.Link.Latency, defaultHop), Bandwidth: cmp.Or(w.Link.Bandwidth, s.Link.Bandwidth)}
	s.Tables = plan.Tables{
		Touched: cmp.Or(w.Tables.Touched, s.Tables.Touched), Params: cmp.Or(w.Tables.Params, s.Tables.Params), Length: cmp.Or(w.Tables.Length, s.Tables.Length),
	}
	if w.Params > 0 { // it describes all gradients
		s.Factors = 0
	}
	switch {
	case s.Factors > 0 && (cmp.Or(w.Codec, "raw") != "raw" || s.Alone > 1):
		return nil, console.Usagef("the run sends the factors of some gradients, but with -codec or -local it would send them whole: give the model's number of parameters with -params")
	case s.Tables.Touched == 0 && s.Tables != plan.Tables{}:
		return nil, console.Usagef("-tables and -row-length need -rows, the number of embedding rows that a peer touches in a step, such as -rows 10k")
	case s.Bucket == 0:
		return nil, console.Usagef("-bucket 0: must be at least 1 byte")
	case s.Params == 0:
		return nil, console.Usagef("-params is missing: give the model's number of parameters, such as -params 25M, or measure a live run with -from")
	case s.Compute == 0:
		return nil, console.Usagef("-compute is missing: give one peer's computation time for a step, such as -compute 180ms, or measure a live run with -from")
	case s.Peers > s.Slots && s.Link.Bandwidth == 0 && p.Run != nil && p.Run.linkUnknown:
		return nil, console.Usagef("-bandwidth is missing, and the peers of -from were too busy to measure it: give the bandwidth between the hosts, " +
			"such as 1Gbit, or use -links")
	case s.Peers > s.Slots && s.Link.Bandwidth == 0 && w.from != "":
		return nil, console.Usagef("-bandwidth is missing, and the peers of -from cannot measure it because they share one host: " +
			"give the bandwidth between the hosts, such as 1Gbit, or use -links")
	case s.Peers > s.Slots && s.Link.Bandwidth == 0:
		return nil, console.Usagef("-bandwidth is missing: give the bandwidth between the hosts, such as 1Gbit, or use -links or -from")
	}
	return p, nil
}

// cut is ringrun plan -stages.
func (w *planOptions) cut(ctx context.Context, c *cli.Command) error {
	for _, flag := range []string{"params", "compute", "rows", "codec", "local", "from"} {
		if c.IsSet(flag) {
			return console.Usagef("-%s cannot be used with -stages, whose file describes the model", flag)
		}
	}
	layers, err := stages.ReadLayers(w.stages)
	if err != nil {
		return console.Usagef("-stages takes a file of layers: %v", err)
	}
	p := stages.Problem{Setup: w.Setup, Layers: layers, Micro: w.micro, Memory: w.memory}
	w.Setup = p.Whole()
	forecast, err := w.newForecast(ctx, c)
	if err == nil {
		err = forecast.predict()
	}
	if err != nil {
		return err
	}
	p.Setup = forecast.Setup
	p.Setup.Jitter, p.Setup.Slots = 0, max(p.Setup.Slots, 1) // stages have no jitter either
	best, err := p.Best()
	if err == nil && w.plot != "" {
		err = os.WriteFile(w.plot, p.SVG(best), 0o666)
	}
	if err != nil {
		return err
	} else if w.json {
		return console.PrintJSON(os.Stdout, best)
	}
	return p.Write(os.Stdout, best)
}

// predict computes Table and Advice from Setup.
func (p *Forecast) predict() (err error) {
	if p.Table, err = p.Setup.Table(); err == nil {
		p.Advice, err = p.Setup.Advice()
	}
	if mistake, ok := errors.AsType[*plan.ErrSetup](err); ok {
		return console.Usagef("%s", mistake.Why)
	}
	return err
}

func (p *Forecast) print(w io.Writer) error {
	s, last := p.Setup, p.Table[len(p.Table)-1]
	fmt.Fprintf(w, "%d peers, %d on each host; %s parameters of %d bytes, codec %s; %v of computation in a step", s.Peers, s.Slots,
		formatSI(float64(s.Params)), s.Width, cmp.Or(s.Codec, "raw"), s.Compute)
	if s.Batch > 0 {
		fmt.Fprintf(w, " of %d samples", s.Batch)
	}
	if t := s.Tables.WithDefaults(s.Params); t.Touched > 0 {
		fmt.Fprintf(w, ", which touches %d of %d rows of %d", t.Touched, t.Params/t.Length, t.Length)
	}
	if s.Factors > 0 {
		fmt.Fprintf(w, "; %sB of factors for the other parameters", formatSI(float64(s.Factors)))
	}
	if s.Alone > 1 {
		fmt.Fprintf(w, ", %d local steps in a round", s.Alone)
	}
	if s.Peers > s.Slots {
		fmt.Fprintf(w, "; links of %sB/s and %v", formatSI(s.Link.Bandwidth), s.Link.Latency)
	}
	fmt.Fprintln(w)
	if p.Run != nil {
		p.Run.print(w)
	}
	fmt.Fprintln(w)
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprintln(t, "PEERS\tSTEP\tCOMMUNICATION\tHIDDEN\tLEFT\tEFFICIENCY\t \tSPEED-UP\tSAMPLES/S\t")
	for _, r := range p.Table {
		fmt.Fprintf(t, "%d\t%v\t%v\t%v\t%v\t%.2f\t%-10s\t%.1f\t%s\t\n", r.Peers, formatDuration(r.Step), formatDuration(r.Comm), formatDuration(r.Hidden), formatDuration(r.Exposed),
			r.Efficiency, strings.Repeat("█", int(10*r.Efficiency+0.5)), r.Speedup, p.samples(r))
	}
	if err := t.Flush(); err != nil {
		return err
	}
	fmt.Fprintf(w, "\nlimited by %s", last.Limit)
	if last.Algorithm != "" {
		fmt.Fprintf(w, "; %s, by %s", console.Count(last.Buckets, "bucket"), last.Algorithm)
	}
	fmt.Fprintln(w)
	if last.Even > 0 {
		fmt.Fprintf(w, "faster peers get more samples; with even shares a step would take %v\n", formatDuration(last.Even))
	}
	p.printAdvice(w, last)
	return nil
}

// samples formats the samples per second of all peers together.
func (p *Forecast) samples(r plan.Prediction) string {
	if p.Setup.Batch == 0 {
		return "-"
	}
	n := float64(p.Setup.Batch * r.Peers)
	if p.Setup.Constant {
		n = float64(p.Setup.Batch)
	}
	return formatSI(n / r.Step.Seconds())
}

func (p *Forecast) printAdvice(w io.Writer, now plan.Prediction) {
	if len(p.Advice) == 0 {
		fmt.Fprintln(w, "none of the changes tried would raise the efficiency by more than 0.01")
		return
	}
	fmt.Fprintln(w, "what would help:")
	for _, a := range p.Advice {
		fmt.Fprintf(w, "  %-32s %.2f → %.2f, %s times as fast", a.What, now.Efficiency, a.Then.Efficiency, strings.TrimSpace(formatSI(a.Times)))
		if a.Needs != "" {
			fmt.Fprintf(w, "  (%s)", a.Needs)
		}
		fmt.Fprintln(w)
	}
}

// formatSI formats a number with three significant digits and an SI prefix.
func formatSI(x float64) string {
	for _, u := range []struct {
		of   float64
		name string
	}{{1e12, " T"}, {1e9, " G"}, {1e6, " M"}, {1e3, " k"}} {
		if x >= u.of {
			return fmt.Sprintf("%.3g%s", x/u.of, u.name)
		}
	}
	return fmt.Sprintf("%.3g ", x)
}

func formatDuration(d time.Duration) string {
	switch {
	case d >= 10*time.Second:
		return d.Round(100 * time.Millisecond).String()
	case d >= 10*time.Millisecond:
		return d.Round(100 * time.Microsecond).String()
	}
	return d.Round(10 * time.Microsecond).String()
}

// svg plots the efficiency against the number of peers, which doubles from tick to tick. It uses no plotting
// library, which would double the size of the binary that is copied to every host.
func (p *Forecast) svg() []byte {
	const left, top, width, height = 60.0, 30.0, 560.0, 300.0
	var b strings.Builder
	fmt.Fprintf(&b, `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 %v %v" font-family="sans-serif" font-size="12">`+"\n", left+width+40, top+height+50)
	fmt.Fprintf(&b, `<rect width="100%%" height="100%%" fill="white"/><text x="%v" y="18">efficiency over the number of peers</text>`+"\n", left)
	x := func(i int) float64 { return left + width*float64(i)/float64(max(len(p.Table)-1, 1)) }
	y := func(e float64) float64 { return top + height*(1-e) }
	for i := range 6 {
		e := float64(i) / 5
		fmt.Fprintf(&b, `<path d="M%v %v h%v" stroke="#ddd"/><text x="%v" y="%v" text-anchor="end">%.1f</text>`+"\n", left, y(e), width, left-8, y(e)+4, e)
	}
	var points []string
	for i, r := range p.Table {
		points = append(points, fmt.Sprintf("%.1f,%.1f", x(i), y(r.Efficiency)))
		fmt.Fprintf(&b, `<circle cx="%.1f" cy="%.1f" r="4" fill="#06c"><title>%d peers: %.3f</title></circle>`+"\n", x(i), y(r.Efficiency), r.Peers, r.Efficiency)
		fmt.Fprintf(&b, `<text x="%.1f" y="%v" text-anchor="middle">%d</text>`+"\n", x(i), top+height+20, r.Peers)
	}
	fmt.Fprintf(&b, `<polyline points="%s" fill="none" stroke="#06c" stroke-width="2"/>`+"\n</svg>\n", strings.Join(points, " "))
	return []byte(b.String())
}
