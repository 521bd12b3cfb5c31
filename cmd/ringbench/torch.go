package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ringrun/ringrun/bench"
	"github.com/ringrun/ringrun/cmd/internal/cmdline"
	"github.com/ringrun/ringrun/membership/settings"
	"github.com/urfave/cli/v3"
)

// The command versus-torch compares training speed with PyTorch. A contest is a list of racers: configurations
// of ringrun (bench.Perceptron) or PyTorch (bench.Torch) that train the same net and must reach the same loss.
// Each turn runs every racer once, and speeds are compared within a turn.

func (p *program) torchCommand() *cli.Command {
	f := new(torchFlags)
	return &cli.Command{
		Name:  "versus-torch",
		Usage: "compare the training speed of small nets with PyTorch",
		Description: "ringrun and PyTorch train the same weights on the same batches with the same\n" +
			"optimizer and one thread per process, and must reach the same loss. The contests are\n" +
			"  step      one ringrun process against one PyTorch process\n" +
			"  gorgonia  one process with ringrun's kernels, with gonum's BLAS, and with\n" +
			"            Gorgonia's own solver wrapped; needs no torch\n" +
			"  ddp       one peer and several, against DistributedDataParallel over gloo, and\n" +
			"            as many independent ones (\"no talk\"), which show what is lost by\n" +
			"            sharing the machine\n" +
			"  peers     only those peers against the independent ones; needs no torch\n" +
			"  script    the same PyTorch script on ringrun, also with -local 50, against\n" +
			"            DistributedDataParallel, one process, and independent processes;\n" +
			"            also Adam with fused=True, and Horovod, if that Python has them\n" +
			"The nets are\n" + describeNets() +
			"Times are medians over the turns, each followed by the 90th percentile. Ratios are\n" +
			"computed for each turn, and printed as median and range. A pass is one forward and\n" +
			"backward pass. The command needs a Python with torch, such as Debian's\n" +
			"python3-torch.",
		Flags: cmdline.Flags(append(f.peer.Settings().Only("transport"), settings.Table{
			{At: new(string), Flag: "contest", Default: "step,gorgonia,ddp", Read: list(&f.contests, oneOf("step", "gorgonia", "ddp", "peers", "script")), Help: "the contests to run: any of step, gorgonia, ddp, peers and script"},
			{At: new(string), Flag: "net", Read: list(&f.nets, oneOf(netNames()...)), Help: "the nets to train, or all (default: deep for step and gorgonia, else mlp)"},
			{At: new(string), Flag: "solver", Default: "sgd", Read: list(&f.solvers, oneOf(bench.Solvers()...)),
				Help: strings.Join(bench.Solvers(), ", ") + ", or a list of these optimizers; rmsprop works only with -contest gorgonia and peers"},
			f.peersFlag("2", "numbers of peers in ddp, peers and script"),
			f.turnsFlag(),
			turnTimeFlag(&f.time),
			pythonFlag(&f.python),
			f.jsonFlag(),
		}...)),
		Action: func(ctx context.Context, _ *cli.Command) error { return p.versusTorch(ctx, f) },
	}
}

func turnTimeFlag(at *time.Duration) settings.Setting {
	return settings.Setting{At: at, Flag: "time", Default: "1s", Min: "1ms", Help: "time of training in each turn"}
}

func pythonFlag(at *string) settings.Setting {
	return settings.Setting{At: at, Flag: "python", Path: true, Help: "the Python `PROGRAM` that has torch installed (default: python3)"}
}

func (p *program) versusTorch(ctx context.Context, f *torchFlags) error {
	if slices.Contains(f.solvers, "rmsprop") && f.needTorch() {
		return errors.New("-solver: PyTorch's rmsprop differs from ringrun's, so only -contest gorgonia and peers support it")
	}
	if slices.Contains(f.nets, transformer.name) && !slices.Equal(f.contests, []string{"script"}) {
		return errors.New("-net: only -contest script has the transformer")
	}
	torch := &bench.Torch{Version: "not asked"}
	if f.needTorch() {
		dir, err := os.MkdirTemp("", "ringbench-torch-")
		if err != nil {
			return err
		}
		defer os.RemoveAll(dir)
		if torch, f.ringrun, err = p.findTorch(ctx, dir, f.python, slices.Contains(f.contests, "script")); err != nil {
			return err
		}
	}
	for _, contest := range p.contests(*f, torch) {
		results, err := p.race(ctx, contest, f.turns)
		if err != nil {
			return err
		}
		p.line.clear()
		if err := results.write(p.stdout, f.json, torch.Version); err != nil {
			return err
		}
	}
	return nil
}

// findTorch returns torch and, if scripts are to run on it, the executable ringrun. Both may keep files in dir.
func (p *program) findTorch(ctx context.Context, dir, python string, scripts bool) (torch *bench.Torch, ringrun string, err error) {
	p.line.show("looking for torch")
	if torch, err = bench.FindTorch(ctx, dir, python); err != nil || !scripts {
		return torch, "", err
	}
	programs, err := p.examplePrograms(ctx, dir, nil)
	return torch, programs["ringrun"], err
}

// A netSpec is a net that both ringrun and PyTorch can train.
type netSpec struct {
	name, title string
	task        bench.Perceptron
}

// largeWarmup is the number of steps after which a large net has allocated and touched all its memory.
const largeWarmup = 3

var nets = []netSpec{
	{"mlp", "MLP 784-512-512-10, batch 64", bench.Perceptron{Widths: []int{784, 512, 512, 10}, Batch: 64}},
	{"deep", "MLP 784-512-512-512-512-10, batch 128", bench.Perceptron{Widths: []int{784, 512, 512, 512, 512, 10}, Batch: 128}},
	{"conv", "conv net of cmd/mnist, batch 128", bench.Perceptron{Widths: []int{784, 128, 10}, Filters: []int{8, 16}, Batch: 128}},
	{"bigconv", "conv net of 64, 128 and 256 filters, 6 MB, batch 32", bench.Perceptron{Widths: []int{1024, 256, 10}, Filters: []int{64, 128, 256}, Batch: 32, Warmup: largeWarmup}},
	{"wide", "MLP 784-4608-4608-10, 100 MB, batch 128", bench.Perceptron{Widths: []int{784, 4608, 4608, 10}, Batch: 128, Warmup: largeWarmup}},
	{"text", "language model of cmd/charlm, batch 128", bench.Perceptron{Widths: []int{8, 256, 142}, Embedding: 16, Batch: 128}},
}

// transformer exists only in PyTorch, and so only in the contest script.
var transformer = netSpec{"transformer", "transformer of 7.4 M parameters, 128 tokens", bench.Perceptron{Widths: []int{64, 1024, 8192}, Embedding: 256, Layers: 4, Batch: 2}}

func describeNets() string {
	var b strings.Builder
	for _, n := range nets {
		fmt.Fprintf(&b, "  %-9s %s\n", n.name, n.title)
	}
	fmt.Fprintf(&b, "  %s, only in script: 7.4 M parameters, 128 tokens\n", transformer.name)
	return b.String()
}

func netNames() []string {
	names := []string{"", "all"}
	for _, n := range nets {
		names = append(names, n.name)
	}
	return append(names, transformer.name)
}

// torchFlags are the flags of versus-torch.
type torchFlags struct {
	common
	contests, nets, solvers []string
	time                    time.Duration
	python                  string
	ringrun                 string // the executable, for the contest script
}

func (f torchFlags) needTorch() bool {
	return slices.ContainsFunc(f.contests, func(name string) bool { return name != "gorgonia" && name != "peers" })
}

// netsOf returns the nets of a contest.
func (f torchFlags) netsOf(contest string) (out []netSpec) {
	names := f.nets
	if len(names) == 0 || names[0] == "" {
		names = []string{"deep"}
		if contest != "step" && contest != "gorgonia" {
			names = []string{"mlp"}
		}
	}
	for _, n := range nets {
		if slices.Contains(names, n.name) || slices.Contains(names, "all") {
			out = append(out, n)
		}
	}
	if slices.Contains(names, transformer.name) {
		out = append(out, transformer)
	}
	return out
}

// contests returns the contests that the flags select, in order.
func (p *program) contests(f torchFlags, torch *bench.Torch) (all []contest) {
	for _, name := range f.contests {
		for _, n := range f.netsOf(name) {
			for _, solver := range f.solvers {
				n.task.Time, n.task.Solver = f.time, solver
				c := contest{title: n.title + ", " + solver + ", one thread", task: n.task.WithDefaults()}
				all = append(all, p.fill(c, name, f, torch)...)
			}
		}
	}
	return all
}

// fill adds the racers of the named contest to c. A distributed contest is returned once per number of peers.
func (p *program) fill(c contest, name string, f torchFlags, torch *bench.Torch) (all []contest) {
	ours := func(task bench.Perceptron) runner {
		return func(ctx context.Context, peers int) (bench.TrainResult, error) {
			return p.train(ctx, task, peers, f.peer.Transport)
		}
	}
	theirs := func(ctx context.Context, peers int) (bench.TrainResult, error) {
		return torch.Train(ctx, c.task, peers)
	}
	switch name {
	case "step":
		return []contest{c.step(ours(c.task), theirs)}
	case "gorgonia":
		return []contest{c.gorgonia(ours)}
	}
	onRing := func(options ...string) runner {
		return func(ctx context.Context, peers int) (bench.TrainResult, error) {
			return torch.TrainOnRing(ctx, f.ringrun, c.task, peers, append(options, "-transport", f.peer.Transport)...)
		}
	}
	for _, peers := range f.peers {
		switch name {
		case "script":
			script := c.script(onRing(), onRing("-local", "50"), theirs, p.apart(theirs), peers, f.peer.Transport)
			all = append(all, script.withRivalsOf(torch, f))
		case "peers":
			all = append(all, c.peers(ours(c.task), p.apart(ours(c.task)), peers, f.peer.Transport))
		default:
			all = append(all, c.ddp(ours(c.task), theirs, p.apart(ours(c.task)), peers, f.peer.Transport))
		}
	}
	return all
}

// A runner runs one training with the given number of peers.
type runner = func(ctx context.Context, peers int) (bench.TrainResult, error)

// A racer is one program of a contest.
type racer struct {
	name  string
	peers int
	apart bool // the processes are independent
	run   runner
}

// together returns how many of the racer's processes train one model.
func (r racer) together() int {
	if r.apart {
		return 1
	}
	return r.peers
}

// rival reports whether the racer runs without ringrun.
func (r racer) rival() bool { return !strings.Contains(r.name, "ringrun") }

// A contest lists racers that do the same work, and the pairs of them whose throughput is compared.
type contest struct {
	title  string
	task   bench.Perceptron
	racers []racer
	ratios [][2]int // indices into racers: the first's rate is divided by the second's
}

// step compares one ringrun process with one PyTorch process.
func (c contest) step(ours, theirs runner) contest {
	c.racers = []racer{{"ringrun", 1, false, ours}, {"torch", 1, false, theirs}}
	c.ratios = [][2]int{{0, 1}}
	return c
}

// gorgonia compares one ringrun process with variants that use gonum's BLAS or Gorgonia's own solver.
func (c contest) gorgonia(ours func(bench.Perceptron) runner) contest {
	gonum, foreign := c.task, c.task
	gonum.Gonum, foreign.Foreign = true, true
	c.racers = []racer{{"ringrun", 1, false, ours(c.task)}, {"ringrun, gonum's BLAS", 1, false, ours(gonum)}, {"ringrun, Gorgonia's solver", 1, false, ours(foreign)}}
	c.ratios = [][2]int{{0, 1}, {2, 0}}
	return c
}

// ddp compares several ringrun peers with PyTorch's DDP. The baselines are one process of each, and
// independent ringrun processes.
func (c contest) ddp(ours, theirs, apart runner, peers int, transport string) contest {
	c.title += " in each process, " + transport
	c.racers = []racer{
		{"ringrun", peers, false, ours}, {"ringrun", 1, false, ours}, {"ringrun, no talk", peers, true, apart},
		{"torch DDP, gloo", peers, false, theirs}, {"torch", 1, false, theirs},
	}
	c.ratios = [][2]int{{0, 3}, {0, 1}, {2, 1}, {0, 2}, {3, 4}, {1, 4}}
	return c
}

// peers compares several ringrun peers with as many independent processes.
func (c contest) peers(ours, apart runner, peers int, transport string) contest {
	c.title += " in each process, " + transport
	c.racers = []racer{{"ringrun", peers, false, ours}, {"ringrun, no talk", peers, true, apart}}
	c.ratios = [][2]int{{0, 1}}
	return c
}

// script compares a PyTorch script on ringrun with the same under DDP. With local steps the limit is as many
// independent processes, and until its first round ends each peer has the loss of one process.
func (c contest) script(ours, local, theirs, apart runner, peers int, transport string) contest {
	c.title += " in each process, " + transport
	c.racers = []racer{
		{"torch on ringrun", peers, false, ours}, {"torch DDP, gloo", peers, false, theirs},
		{"torch on ringrun, -local 50", peers, true, local}, {"torch, no talk", peers, true, apart}, {"torch", 1, false, theirs},
	}
	c.ratios = [][2]int{{0, 1}, {3, 1}, {2, 3}, {2, 4}}
	return c
}

// withRivalsOf adds to a contest of scripts the racers that not every Python has.
func (c contest) withRivalsOf(torch *bench.Torch, f torchFlags) contest {
	if torch.CanFuse && strings.HasPrefix(c.task.Solver, "adam") {
		fused := *torch
		fused.Fused = true
		theirs := c.add("torch DDP, fused", func(ctx context.Context, peers int) (bench.TrainResult, error) {
			return fused.Train(ctx, c.task, peers)
		})
		ours := c.add("torch on ringrun, fused", func(ctx context.Context, peers int) (bench.TrainResult, error) {
			return fused.TrainOnRing(ctx, f.ringrun, c.task, peers, "-transport", f.peer.Transport)
		})
		c.ratios = append(c.ratios, [2]int{0, theirs}, [2]int{ours, theirs})
	}

	if torch.HasHorovod {
		horovod := c.add("Horovod", func(ctx context.Context, peers int) (bench.TrainResult, error) {
			return torch.TrainWithHorovod(ctx, c.task, peers)
		})
		c.ratios = append(c.ratios, [2]int{0, horovod})
	}
	return c
}

// add adds a racer with as many peers as the first, and returns its index.
func (c *contest) add(name string, run runner) int {
	c.racers = append(c.racers, racer{name, c.racers[0].peers, false, run})
	return len(c.racers) - 1
}

// apart returns a runner that runs independent single-peer trainings concurrently, and sums their rates.
func (p *program) apart(run runner) runner {
	return func(ctx context.Context, peers int) (bench.TrainResult, error) {
		results, errs := make([]bench.TrainResult, peers), make([]error, peers)
		var all sync.WaitGroup
		for i := range peers {
			all.Go(func() { results[i], errs[i] = run(ctx, 1) })
		}
		all.Wait()
		sum := results[0]
		for _, r := range results[1:] {
			sum.Rate += r.Rate
			sum.MedianMS, sum.P90MS = max(sum.MedianMS, r.MedianMS), max(sum.P90MS, r.P90MS)
			sum.PassMS, sum.PassP90 = max(sum.PassMS, r.PassMS), max(sum.PassP90, r.PassP90)
		}
		sum.Size = peers
		return sum, errors.Join(errs...)
	}
}

// train runs a training on ringrun peers, with one thread each.
func (p *program) train(ctx context.Context, task bench.Perceptron, peers int, transport string) (out bench.TrainResult, err error) {
	f := common{env: []string{"GOMAXPROCS=1"}, seated: true}
	f.peer.Transport, f.peer.Codec = transport, "raw"
	err = p.launchOn(ctx, nil, peers, f, bench.Job{Perceptron: &task}, func(r bench.Result) { out = *r.Train })
	return out, err
}

// raceResults holds a contest's results, by racer and turn.
type raceResults struct {
	contest
	turns [][]bench.TrainResult
}

// race runs every racer once per turn, and checks that those with the same group size reach the same loss.
// A rival that misses its deadline takes no part in later turns.
func (p *program) race(ctx context.Context, c contest, turns int) (raceResults, error) {
	out := raceResults{c, make([][]bench.TrainResult, len(c.racers))}
	for turn := range turns {
		for i, r := range c.racers {
			if len(out.turns[i]) < turn {
				continue
			}

			p.line.show(fmt.Sprintf("turn %d of %d: %s, %d", turn+1, turns, r.name, r.peers))
			result, err := r.run(ctx, r.peers)
			if errors.Is(err, bench.ErrDeadline) && r.rival() {
				p.line.clear()
				fmt.Fprintf(p.stderr, "ringbench: continuing without %s: %v\n", r.name, err)
				continue
			}
			if err != nil {
				return out, err
			}
			if want := out.lossOf(r.together(), result.Loss); math.Abs(result.Loss-want) > 1e-3*want {
				return out, fmt.Errorf("%s reached a loss of %v, but the first run with %d peers reached %v: they do not do the same work", r.name, result.Loss, r.together(), want)
			}
			out.turns[i] = append(out.turns[i], result)
		}
	}
	return out, nil
}

// lossOf returns the loss of the first racer with this group size that has run, or loss if there is none.
func (r raceResults) lossOf(peers int, loss float64) float64 {
	for i, racer := range r.racers {
		if racer.together() == peers && len(r.turns[i]) > 0 {
			return r.turns[i][0].Loss
		}
	}
	return loss
}

func (r raceResults) write(w io.Writer, asJSON bool, torch string) error {
	if asJSON {
		for i := range r.racers {
			for _, turn := range r.turns[i] {
				turn.Contest, turn.Peer = r.title, r.racers[i].name
				if err := json.NewEncoder(w).Encode(turn); err != nil {
					return err
				}
			}
		}
		return nil
	}
	fmt.Fprintf(w, "# %s; torch %s; medians of %d turns of %v\n", r.title, torch, len(r.turns[0]), r.task.Time)
	fmt.Fprintf(w, "#%27s %6s %8s %8s %10s %8s %12s %10s\n", "", "peers", "ms/pass", "of 90 %", "ms/step", "of 90 %", "samples/s", "loss")
	for i, racer := range r.racers {
		if len(r.turns[i]) == 0 {
			continue
		}
		fmt.Fprintf(w, " %27s %6d %8.3f %8.3f %10.3f %8.3f %12.0f %10.5f\n", racer.name, racer.peers,
			medianOf(r.turns[i], func(t bench.TrainResult) float64 { return t.PassMS }),
			medianOf(r.turns[i], func(t bench.TrainResult) float64 { return t.PassP90 }),
			medianOf(r.turns[i], func(t bench.TrainResult) float64 { return t.MedianMS }),
			medianOf(r.turns[i], func(t bench.TrainResult) float64 { return t.P90MS }),
			medianOf(r.turns[i], func(t bench.TrainResult) float64 { return t.Rate }), r.turns[i][0].Loss)
	}
	for _, pair := range r.ratios {
		if r.commonTurns(pair[0], pair[1]) == 0 {
			continue
		}
		a, b := r.racers[pair[0]], r.racers[pair[1]]
		lo, mid, hi := r.ratio(pair[0], pair[1])
		fmt.Fprintf(w, "# %s with %d over %s with %d: %.2f times the samples/s (%.2f to %.2f)\n", a.name, a.peers, b.name, b.peers, mid, lo, hi)
	}
	return nil
}

// commonTurns returns how many turns both racers have completed.
func (r raceResults) commonTurns(a, b int) int { return min(len(r.turns[a]), len(r.turns[b])) }

// ratio compares two racers turn by turn.
func (r raceResults) ratio(a, b int) (lo, mid, hi float64) {
	var v []float64
	for i := range r.commonTurns(a, b) {
		v = append(v, r.turns[a][i].Rate/r.turns[b][i].Rate)
	}
	return middle(v)
}

// medianOf returns the median of a figure over at least one turn.
func medianOf[T any](turns []T, figure func(T) float64) float64 {
	var values []float64
	for _, turn := range turns {
		values = append(values, figure(turn))
	}
	_, mid, _ := middle(values)
	return mid
}

// speedup formats how many times as fast racer a is as racer b, with the range if there are several turns.
func (r raceResults) speedup(a, b int) string {
	turns := r.commonTurns(a, b)
	if turns == 0 {
		return "-"
	}

	lo, mid, hi := r.ratio(a, b)
	if turns == 1 || a == b {
		return fmt.Sprintf("%.2f", mid)
	}
	return fmt.Sprintf("%.2f (%.2f to %.2f)", mid, lo, hi)
}

// middle returns the least, the median and the greatest of at least one value.
func middle(v []float64) (lo, mid, hi float64) {
	slices.Sort(v)
	return v[0], (v[(len(v)-1)/2] + v[len(v)/2]) / 2, v[len(v)-1]
}
