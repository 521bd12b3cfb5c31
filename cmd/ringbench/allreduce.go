package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/bench"
	"github.com/ringrun/ringrun/cmd/internal/cluster"
	"github.com/ringrun/ringrun/cmd/internal/cmdline"
	"github.com/ringrun/ringrun/membership/settings"
)

// The commands that time collectives and their building blocks: one command per collective (a sweep over
// vector sizes), select (all-reduce algorithms), kernels (inner loops) and matrix (links).

// sweepCommands returns a command for every collective that can be timed.
func (p *program) sweepCommands() (all []*cli.Command) {
	for _, name := range bench.Collectives() {
		all = append(all, p.sweepCommand(name))
	}
	return all
}

// sweepSummaries has the line of help for each collective.
var sweepSummaries = map[string]string{
	"allreduce":     "time a sum whose result every peer gets",
	"reducescatter": "time a sum of which each peer gets one part",
	"allgather":     "time sending each peer's part to all peers",
	"broadcast":     "time sending a vector from rank 0 to all peers",
	"alltoall":      "time sending a separate block between any two peers",
	"reduce":        "time a sum whose result only rank 0 gets",
	"scatter":       "time sending one part from rank 0 to each peer",
	"gather":        "time sending each peer's part to rank 0",
	"allgatherv":    "time allgather with parts of unequal lengths",
	"sendrecv":      "time sending a vector from each peer to the next",
	"fused":         "time one allreduce of many tensors",
	"barrier":       "time waiting until all peers have arrived",
}

func (p *program) sweepCommand(name string) *cli.Command {
	s := &sweep{Sweep: bench.Sweep{Collective: name}}
	flags := slices.Concat(s.settings().With(settings.Setting{Flag: "n", Help: "number of peers; on hosts, the default is one for each slot"}), settings.Table{
		{At: new(string), Flag: "H", Topic: "Links", Help: "run on these `HOSTS` through ringrun: name:slots,… (default: the nodes of the Slurm job, else this machine)"},
		s.algorithmFlag(), s.plotFlag(),
	})
	if name != "allreduce" {
		flags = unlisted(flags, "algorithm")
	}

	return &cli.Command{
		Name:  name,
		Usage: sweepSummaries[name],
		Description: "The collective is timed for each of -sizes, on this machine or on other hosts.\n" +
			"Each size is checked against known results before it is timed; a wrong result makes\n" +
			"the exit status 1. The columns follow nccl-tests. In addition, range is the spread\n" +
			"over the rounds, and cpu is the CPU time of all peers per GB of vector. A size\n" +
			"refers to the whole vector: a peer's output of allreduce, allgather and broadcast,\n" +
			"or its input to reducescatter and alltoall.\n\n" +
			"On hosts, the peers have the network, the encryption and the lanes of a run. Each\n" +
			"row then names the algorithm of allreduce, and the rate that a host needs: the\n" +
			"least that it must send or receive, divided by the time. busbw counts peers instead.\n" +
			"That rate is compared with the slowest link, as ringrun doctor measures it: with one\n" +
			"TCP connection. So the share can exceed 1 with lanes, or with compression.\n" +
			"  ringbench allreduce -H a,b,c -sizes 16M\n" +
			"  ringbench allreduce -- -hostfile hosts -tls never",
		ArgsUsage: "[-- options of ringrun]",
		Flags:     cmdline.Flags(flags),
		Action:    func(ctx context.Context, c *cli.Command) error { return p.sweep(ctx, c, s) },
	}
}

func (s *sweep) algorithmFlag() settings.Setting {
	algorithm := oneOf(allreduce.Auto, allreduce.Ring, allreduce.Exchange, allreduce.Dissemination, allreduce.Shared, allreduce.TwoLevel, allreduce.Direct)
	return settings.Setting{At: new(string), Flag: "algorithm", Default: "auto", Read: cmdline.As(&s.Algorithm, algorithm),
		Help: "the algorithm of allreduce: auto, ring, exchange, dissemination, shared, two-level or direct"}
}

// A sweep holds the flags of a command that times a collective.
type sweep struct {
	common
	bench.Sweep
	n      int
	memory string
}

func (s *sweep) settings() settings.Table {
	return append(settings.Table{
		{At: &s.n, Flag: "n", Default: "2", Min: "1", Max: fmt.Sprint(maxPeers), Help: "number of peers"},
		{At: new(string), Flag: "sizes", Default: "4,1K,64K,1M,16M,64M", Read: list(&s.Sizes, bench.ParseSize), Help: "vector sizes in bytes"},
		{At: new(string), Flag: "type", Default: "float32", Read: cmdline.As(&s.Type, oneOf(allreduce.Types()...)),
			Help: "float16 to float64, bfloat16, int8 to int64, or uint8 to uint64"},
		{At: new(string), Flag: "op", Default: "sum", Help: "sum, mean, min, max, product; for integers also and, or",
			Read: cmdline.As(&s.Op, oneOf(allreduce.Sum, allreduce.Mean, allreduce.Min, allreduce.Max, allreduce.Product, allreduce.And, allreduce.Or))},
		{At: &s.MinTime, Flag: "min-time", Default: "500ms", Min: "1us", Help: "duration of each round of measurement"},
		{At: &s.memory, Flag: "memory", Default: "heap", Words: []string{"heap", "arena"},
			Help: "where vectors are allocated: `WORDS`; the second is the shared memory of Group.Alloc"},
		{At: &s.MaxForeign, Flag: "max-foreign", Default: "0.08", Min: "0.000001", Help: "repeat a round in which other programs used more than `X` CPUs of a machine; on hosts, only if this is given"},
	}, s.measureFlags()...)
}

func (p *program) sweep(ctx context.Context, c *cli.Command, s *sweep) error {
	if err := s.check(); err != nil {
		return err
	}
	onHosts, err := s.needsLauncher(c, p.stderr)
	if err != nil {
		return err
	}

	var results []bench.SizeResult
	if onHosts {
		results, err = p.sweepOnHosts(ctx, c, s)
	} else {
		results, err = p.sweepHere(ctx, s)
	}

	if err == nil && s.plot != "" {
		err = bench.PlotSizes(s.plot, results)
	}
	if err == nil && slices.ContainsFunc(results, func(r bench.SizeResult) bool { return !r.OK }) {
		err = errWrong
	}
	return err
}

// sweepHere runs a sweep on this machine, prints its results, and returns them.
func (p *program) sweepHere(ctx context.Context, s *sweep) (results []bench.SizeResult, err error) {
	if err := checkMemory(s.n, s.Sizes); err != nil {
		return nil, err
	}
	if !s.json {
		s.writeHeader(p.stdout, "this machine", nil)
	}

	err = p.launch(ctx, s.n, s.common, bench.Job{Sweep: &s.Sweep}, func(r bench.Result) {
		results = append(results, *r.Size)
		p.row(s.json, r.Size, r.Size.WriteRow)
	})
	return results, err
}

func (s *sweep) writeHeader(w io.Writer, where string, links cluster.Links) {
	fmt.Fprintf(w, "# %d peers on %s, %s, %s, vectors in the %s; %d rounds of %v\n", s.n, where, s.Transport, s.Codec, s.memory, s.Rounds, s.MinTime)
	if len(links) > 0 {
		fmt.Fprintf(w, "# the slowest link %s\n", links.Describe())
	}
	bench.SizeHeader(w)
}

// check copies the common flags into the Sweep, and validates the combination of flags.
func (s *sweep) check() error {
	s.Transport, s.Codec, s.Rounds, s.Arena = s.peer.Transport, s.peer.Codec, s.rounds, s.memory == "arena"
	switch {
	case (s.Op == allreduce.And || s.Op == allreduce.Or) && strings.Contains(s.Type.String(), "float"):
		return fmt.Errorf("-op: %v is for integers, but -type is %v", s.Op, s.Type)
	case s.Algorithm != allreduce.Auto && s.Collective != "allreduce":
		return errors.New("-algorithm: only allreduce has a choice of algorithms")
	}
	if err := checkSizes(s.Sizes, s.Type); err != nil {
		return err
	}
	return s.checkCodec()
}

func (p *program) kernelsCommand() *cli.Command {
	f, k := new(common), &bench.Kernels{Progress: p.line.show}
	return &cli.Command{
		Name:  "kernels",
		Usage: "time the inner loops: additions, conversions, copies",
		Description: "Each kernel runs on one core, with each instruction set that this CPU supports.\n" +
			"Throughput is given in GB/s of one vector, and in GB/s of all memory that the kernel\n" +
			"reads and writes. The ratios compare this memory traffic with Go's copy, and with\n" +
			"the highest traffic that any kernel has reached.",
		Flags: cmdline.Flags(settings.Table{
			{At: new(string), Flag: "sizes", Default: "64K,64M", Read: sorted(&k.Sizes, parseKernelSize), Help: "vector sizes in bytes"},
			{At: new(string), Flag: "only", Read: cmdline.As(&k.Only, regexp.Compile), Help: "measure the kernels that match this `REGEXP`, and copy"},
			f.roundsFlag("5"),
			{At: &k.MinTime, Flag: "min-time", Default: "10ms", Min: "1us", Help: "time for one kernel in a round"},
			f.jsonFlag(),
		}),
		Action: func(ctx context.Context, _ *cli.Command) error {
			k.Rounds = f.rounds
			return p.kernels(ctx, k, f.json)
		},
	}
}

func (p *program) kernels(ctx context.Context, k *bench.Kernels, asJSON bool) error {
	results, err := k.Run(ctx)
	p.line.clear()
	if err != nil {
		return err
	}
	if !asJSON {
		fmt.Fprintf(p.stdout, "# one core of this machine; medians of %d rounds of %v\n", k.Rounds, k.MinTime)
		bench.WriteKernels(p.stdout, results)
		return nil
	}
	for _, r := range results {
		p.row(true, r, nil)
	}
	return nil
}

// maxKernelBytes is the largest size for kernels, which allocates five such vectors.
const maxKernelBytes = 1 << 30

func parseKernelSize(s string) (int, error) {
	bytes, err := bench.ParseSize(s)
	if err == nil && (bytes < 1 || bytes > maxKernelBytes || bytes%bench.KernelUnit != 0) {
		err = fmt.Errorf("%q, expected a multiple of %s up to %s", s, bench.FormatSize(bench.KernelUnit), bench.FormatSize(maxKernelBytes))
	}
	return bytes, err
}
