// Package chaos implements the command ringrun chaos. It starts the user's program as workers on this host,
// injects faults (kills, pauses, joins, network cuts) from a script or a random seed, and checks that the run
// keeps the guarantees listed in chaosHelp.
package chaos

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ringrun/ringrun/bench/lab"
	"github.com/ringrun/ringrun/cmd/internal/cmdline"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/remote"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/chaos"
	"github.com/ringrun/ringrun/membership/input"
	"github.com/ringrun/ringrun/membership/settings"
	"github.com/ringrun/ringrun/ring/slow"
	"github.com/urfave/cli/v3"
)

// Command returns ringrun chaos. It runs a scenario on a cluster (cluster.go, faults.go), and ends with a
// verdict (verdict.go).
func Command() *cli.Command {
	progIsFirst, t := 1, new(scenario)
	return &cli.Command{
		Name: "chaos", Usage: "inject faults into a run, and check that it recovers correctly",
		ArgsUsage: "PROG [arguments of PROG]", Description: chaosHelp, StopOnNthArg: &progIsFirst,
		Flags: cmdline.Flags(t.settings()), Action: func(ctx context.Context, c *cli.Command) error { return t.run(ctx, c) },
	}
}

const chaosHelp = `Starts PROG as workers on this host, injects faults, and checks at the end that the run
completed, every sample was used once, the survivors had bit-identical models after every step, there never were two groups,
nothing hung, and no process is left. The command fails if one of these checks fails. Killed and drained workers need
not exit successfully, and time in which peers are cut off or most are stopped does not count as a hang.

A script has one fault per line. Each takes effect after the one before, or later if it says "at step N" or
"after TIME"; a fault with a duration stays in effect meanwhile. Peers are numbered in the order of their starts.

  kill p2 at step 7            # SIGKILL
  stop p1 for 3s               # SIGSTOP, later SIGCONT
  join 1 at step 20            # one more worker
  join 2 loading 3s            # two that call elastic.Run after 3 s
  misfit at step 25            # one with another -codec: it must be refused
  drain p0 at step 30          # SIGTERM
  cut {p0 p1} {p2 p3} for 5s   # no packet passes between the two sides
  slow p1 10ms for 5s          # stopped for 10 ms out of every 20
  wait 2s after 500ms

Without a script, faults are random. The same seed gives the same faults, as long as the run takes the same course. At least one
peer with the state always survives. For cut, -apart, -behind and -link every worker gets a network namespace, and
peers use TCP. That needs Linux with /dev/net/tun, and root or user namespaces. The kinds of -behind are:

  public       accepts all incoming packets
  firewall     accepts only replies to outgoing packets
  cone         a NAT that accepts packets from any host at a mapped port
  restricted   like cone, but only from hosts that the peer has sent to
  port         like restricted, but the port must match too: most home routers
  nohairpin    like port, but hosts behind it cannot use its public address
  symmetric    like nohairpin, with a new port for each destination
  carrier      two nested NATs of the kind port: mobile networks`

// A scenario holds the options of the command.
type scenario struct {
	worker  elastic.Config // the settings passed to all workers
	n       int
	faults  []chaos.Fault // from -script; if there are none, random generates them
	random  *chaos.Random
	most    int // workers at a time
	pause   time.Duration
	loading time.Duration // the longest delay before a worker starts its program
	count   int           // of random faults
	seed    uint64
	apart   bool       // each worker has its own network namespace
	gates   []lab.Gate // NATs and firewalls, assigned to the workers round-robin
	line    slow.Line  // the delay, rate and loss of each worker's link
	hang    time.Duration
	timeout time.Duration
	prog    string
	args    []string
}

func (s *scenario) settings() settings.Table {
	return slices.Concat(settings.About("Workers", settings.Table{
		{At: &s.n, Flag: "n", Default: "4", Min: "1", Max: strconv.Itoa(maxApart), Help: "begin with `N` workers"},
		{At: &s.loading, Flag: "loading", Min: "0", Help: "the first workers wait up to this `TIME` before they call elastic.Run"},
		{At: &s.apart, Flag: "apart", Help: "give every worker a network namespace"},
		{At: new(string), Flag: "behind", Read: s.readGates, Help: "put the workers behind these `KINDS` of NAT in turn"},
		{At: new(string), Flag: "link", Read: s.readLine, Help: "give each worker a simulated network `LINK`, such as rtt=80ms,rate=50mbit,loss=1%"},
	}), settings.About("Faults", settings.Table{
		{At: new(string), Flag: "script", Path: true, Help: "read the faults from this `FILE`"},
		{At: &s.seed, Flag: "seed", Help: "generate the faults from this `SEED` (default: a new one)"},
		{At: &s.count, Flag: "faults", Default: "20", Help: "generate `N` faults"},
		{At: new(string), Flag: "without", Help: "generate no faults of these `KINDS`, such as cut,drain"},
		{At: &s.most, Flag: "most", Default: "6", Help: "generate faults so that at most `N` workers run at a time"},
		{At: &s.pause, Flag: "pause", Default: "1s", Help: "the longest `TIME` between two generated faults"},
	}), settings.About("Checks", settings.Table{
		{At: &s.hang, Flag: "hang", Default: "5s", Help: "report a hang if no step completes for this `TIME`"},
		{At: &s.timeout, Flag: "timeout", Default: "10m", Help: "kill all workers after this `TIME`"},
	}), settings.About("As for ringrun", s.worker.Settings().Only("transport", "codec", "silence", "on-partition", "min-n", "local", "log")))
}

func (s *scenario) run(ctx context.Context, c *cli.Command) error {
	if err := s.parse(c); err != nil {
		return err
	}
	if _, err := remote.FindProgram(s.prog, s.args); err != nil {
		return err
	}
	ctx, _ = proc.Signals(ctx)
	ctx, cancel := context.WithTimeoutCause(ctx, s.timeout, fmt.Errorf("the run has not finished after %v (-timeout)", s.timeout))
	defer cancel()
	cl := newCluster(s, console.NewPrinter(os.Stdout, os.Stderr))
	defer cl.close()
	err := s.play(ctx, cl)
	cl.end() // a worker that still runs hangs, or is no longer needed
	if len(cl.workers) == 0 && cl.err != nil {
		return cl.err
	}
	if !cl.verdict(err) {
		return console.ExitStatus(1)
	}
	return nil
}

func (s *scenario) parse(c *cli.Command) error {
	args := c.Args().Slice()
	switch {
	case len(args) == 0:
		return console.Usagef("no PROG given: name the program that the workers should run")
	case c.IsSet("script") && c.IsSet("seed"):
		return console.Usagef("-script and -seed cannot be used together")
	}
	s.prog, s.args = args[0], args[1:]
	s.apart = s.apart || s.gates != nil || s.line != slow.Line{}
	if c.IsSet("script") {
		text, err := input.ReadFile(c.String("script"))
		if err != nil {
			return console.Usagef("-script: %w", err)
		}
		if s.faults, err = chaos.Parse(text, s.n); err != nil {
			return console.Usagef("-script %s: %w", c.String("script"), err)
		}
		if len(s.faults) == 0 {
			return console.Usagef("-script %s: the file lists no faults", c.String("script"))
		}
		cuts := slices.ContainsFunc(s.faults, func(f chaos.Fault) bool { return f.Kind == chaos.Cut })
		if cuts && s.gates != nil {
			return console.Usagef("-behind, -script %s: the fault cut is not supported for peers behind NATs", c.String("script"))
		}
		if err := s.needNetworks(cuts); err != nil {
			return err
		}
		if n := chaos.Peers(s.faults, s.n); s.apart && n > maxApart {
			return console.Usagef("-script %s: the script needs %d workers, but at most %d can have their own network namespaces", c.String("script"), n, maxApart)
		}
		return nil
	}
	return s.prepareRandom(c)
}

// prepareRandom sets up the generator of random faults.
func (s *scenario) prepareRandom(c *cli.Command) error {
	if s.seed == 0 {
		s.seed = rand.Uint64N(1 << 32)
	}
	kinds := []chaos.Kind{chaos.Kill, chaos.Stop, chaos.Join, chaos.Misfit, chaos.Drain, chaos.Cut, chaos.Slow}
	for _, k := range input.List(strings.ToLower(c.String("without"))) {
		if k != "" && !slices.Contains(kinds, chaos.Kind(k)) {
			return console.Usagef("-without %s: %q is not a kind of fault", c.String("without"), k)
		}
		kinds = slices.DeleteFunc(kinds, func(have chaos.Kind) bool { return have == chaos.Kind(k) })
	}
	if s.gates != nil { // a worker behind a NAT cannot be cut off from only some others
		kinds = slices.DeleteFunc(kinds, func(k chaos.Kind) bool { return k == chaos.Cut })
	}
	cuts := slices.Contains(kinds, chaos.Cut)
	if err := s.needNetworks(cuts); err != nil {
		return err
	}
	if len(kinds) == 0 {
		return console.Usagef("-without %s: this excludes every kind of fault", c.String("without"))
	}
	s.random = &chaos.Random{Rng: rand.New(rand.NewPCG(s.seed, 0)), Allowed: kinds, Most: s.most, Pause: s.pause}
	return nil
}

// play starts the workers, injects the faults, and waits for the run to end.
func (s *scenario) play(ctx context.Context, cl *cluster) error {
	if err := cl.begin(ctx); err != nil {
		return err
	}
	p := &chaos.Player{Stage: cl, Say: cl.out.Note}
	fctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() {
		cl.await(fctx, cl.over)
		cancel(errProgramEnded)
	}()
	var err error
	if s.random == nil {
		err = p.Play(fctx, s.faults)
	} else {
		cl.out.Note("injecting random faults with the seed %d", s.seed)
		err = s.playRandom(fctx, p, cl)
	}
	p.Wait()
	if ctx.Err() == nil && err == nil {
		cl.out.Note("all faults have happened; waiting for the program to end")
		err = cl.await(ctx, cl.over)
	}
	return err
}

var errProgramEnded = errors.New("the program had ended before all faults had happened: let it train for more steps")

func (s *scenario) playRandom(ctx context.Context, p *chaos.Player, cl *cluster) error {
	if err := cl.Await(ctx, 1); err != nil {
		return err
	}
	for done := 0; done < s.count; {
		view, living := cl.present()
		f := s.random.Next(s.targets(view), living, time.Now())
		if err := p.One(ctx, f); err != nil {
			return err
		}
		if f.Kind != chaos.Wait {
			done++
		}
	}
	return nil
}
