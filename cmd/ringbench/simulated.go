package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/ringrun/ringrun/bench"
	"github.com/ringrun/ringrun/bench/crowd"
	"github.com/ringrun/ringrun/bench/lab"
	"github.com/ringrun/ringrun/cmd/internal/cmdline"
	"github.com/ringrun/ringrun/elastic/blackbox"
	"github.com/ringrun/ringrun/membership"
	"github.com/ringrun/ringrun/membership/input"
	"github.com/ringrun/ringrun/membership/settings"
	"github.com/ringrun/ringrun/ring/slow"
)

// The commands that use a simulated network. crowd simulates up to thousands of peers in this process (package
// bench/crowd). nat, and the flag -link, run real peers behind simulated NATs and slow lines (package bench/lab).

// A simulation holds the flags of crowd.
type simulation struct {
	common
	crowd.Links
	played int
	rate   string
	parts  bool
}

func (p *program) crowdCommand() *cli.Command {
	s := new(simulation)
	return &cli.Command{
		Name:  "crowd",
		Usage: "simulate a start, a death, a join and a step among thousands of peers",
		Description: "All peers run in this process, with the code of real peers: they agree on views,\n" +
			"open rings and all-reduce. Links and time are simulated, and computing takes no\n" +
			"time. A start is timed until the first step can begin, and a death until the\n" +
			"interrupted step is complete. In a step the peers sum three numbers and then\n" +
			"exchange their reports (the phase named notes). The time to copy the state to a\n" +
			"joining peer is not counted.",
		Flags: cmdline.Flags(settings.Table{
			{At: new(string), Flag: "n", Default: "8,64,512,4096,10000", Read: sorted(&s.peers, numberOf(crowd.Least, membership.MaxPeers-1)), Help: "numbers of peers"},
			{At: &s.played, Flag: "played", Default: "512", Min: "0", Max: fmt.Sprint(membership.MaxPeers - 1),
				Help: "simulate everything for up to `N` peers, and for more peers only the membership protocol"},
			{At: &s.Latency, Flag: "latency", Default: "1ms", Min: "1us", Max: "1s", Help: "latency from one peer to another"},
			{At: &s.rate, Flag: "rate", Default: "1Gbit", Read: cmdline.As(&s.Rate, parseRate), Help: "the `RATE` at which a peer sends, such as 10Gbit or 118MB"},
			{At: &s.parts, Flag: "parts", Help: "also print the phases of each event"},
			s.jsonFlag(), s.plotFlag(),
		}),
		Action: func(ctx context.Context, _ *cli.Command) error { return p.crowd(ctx, s) },
	}
}

func parseRate(s string) (float64, error) {
	rate, _, err := input.Rate(s)
	return rate, err
}

func (p *program) crowd(ctx context.Context, s *simulation) error {
	if err := checkCrowdMemory(s.peers, s.played, blackbox.Limit(os.Getpid())); err != nil {
		return err
	}
	if !s.json {
		fmt.Fprintf(p.stdout, "# %v from peer to peer, %s from each; without heartbeats and TLS\n", s.Latency, s.rate)
		if s.peers[len(s.peers)-1] > s.played {
			fmt.Fprintf(p.stdout, "# *: only the agreement on views was simulated; the rest is calculated from the communication schedules; see -played\n")
		}
		crowd.Header(p.stdout)
	}
	var rows []crowd.Row
	for _, n := range s.peers {
		p.line.show(fmt.Sprintf("%d peers", n))
		err := s.Play(ctx, n, n <= s.played, func(r crowd.Row) {
			rows = append(rows, r)
			p.row(s.json, r, func(w io.Writer) { r.Write(w, s.parts) })
		})
		if err != nil {
			return err
		}
	}
	if s.plot != "" {
		return crowd.Plot(s.plot, rows)
	}
	return nil
}

// checkCrowdMemory returns an error if a full simulation needs more than have bytes of memory. 0 means no known limit.
func checkCrowdMemory(peers []int, played int, have uint64) error {
	for _, n := range peers {
		if need := crowd.Memory(n); n <= played && have > 0 && need > have {
			return fmt.Errorf("-played: %d peers take about %d MB, but there are only %d MB of memory", n, need>>20, have>>20)
		}
	}
	return nil
}

// A meeting is one row of the command nat: the gates (NATs or firewalls) of two peers, and the route between them.
type meeting struct {
	A string `json:"a"`
	B string `json:"b"`
	*bench.MeetingResult
}

func (p *program) natCommand() *cli.Command {
	f, gates, patience := new(common), new([]lab.Gate), new(time.Duration)
	f.peer.Transport, f.peer.Codec = "auto", "raw"
	var names []string
	for _, g := range lab.Gates() {
		names = append(names, g.Name)
	}
	return &cli.Command{
		Name:  "nat",
		Usage: "show how peers behind NATs and firewalls reach each other, and how fast",
		Description: "For each pair of network kinds, three peers form a group on emulated hosts: one with\n" +
			"a public address, and one in each of the two networks. The kinds are\n" +
			"  public      accepts all incoming packets\n" +
			"  firewall    accepts only replies to outgoing packets\n" +
			"  cone        a NAT that accepts packets from any host at a mapped port\n" +
			"  restricted  like cone, but only from hosts that the peer has sent to\n" +
			"  port        like restricted, but the port must match too: most home routers\n" +
			"  nohairpin   like port, but hosts behind the NAT cannot use its public address\n" +
			"  symmetric   like nohairpin, with a new port for each destination: some offices\n" +
			"  carrier     two nested NATs of the kind port: mobile networks",
		Flags: cmdline.Flags(settings.Table{
			{At: new(string), Flag: "between", Default: "firewall,port,symmetric,carrier", Read: list(gates, lab.GateNamed), Help: "all pairs of these `KINDS`: " + strings.Join(names, ", ")},
			{At: &f.link, Flag: "link", Read: f.parseLink, Help: "put each host behind an emulated network `LINK` such as rtt=80ms,rate=50mbit,loss=1%"},
			{At: patience, Flag: "patience", Default: "15s", Min: "0", Help: "wait this `TIME` for a relayed link to become a direct one"},
			f.jsonFlag(),
		}),
		Action: func(ctx context.Context, _ *cli.Command) error { return p.nat(ctx, f, *gates, *patience) },
	}
}

func (p *program) nat(ctx context.Context, f *common, gates []lab.Gate, patience time.Duration) error {
	if !f.json {
		fmt.Fprintf(p.stdout, "#%11s %11s %8s %9s %10s %8s\n", "one behind", "one behind", "way", "after (s)", "MB/s", "us")
	}
	for i, a := range gates {
		for _, b := range gates[i:] {
			p.line.show(a.Name + " and " + b.Name)
			e, err := p.meet(ctx, f, a, b, patience)
			if err != nil {
				return fmt.Errorf("%s and %s: %w", a.Name, b.Name, err)
			}
			p.row(f.json, e, e.write)
		}
	}
	return nil
}

// meet launches three peers, one public and one behind each of the gates a and b, and measures the route
// between the latter two.
func (p *program) meet(ctx context.Context, f *common, a, b lab.Gate, patience time.Duration) (meeting, error) {
	world := lab.New()
	defer world.Close()
	e := meeting{A: a.Name, B: b.Name}
	var on []*lab.Host
	for _, g := range []lab.Gate{{}, a, b} {
		h, err := world.Internet.Site(g, f.line).Host()
		if err != nil {
			return e, err
		}
		on = append(on, h)
	}
	f.env = []string{"RINGRUN_LOG=" + cmp.Or(os.Getenv("RINGRUN_LOG"), "error")} // warnings about unreachable peers are expected
	job := bench.Job{Meeting: &bench.Meeting{Between: [2]int{1, 2}, Patience: patience}}
	err := p.launchOn(ctx, on, len(on), *f, job, func(r bench.Result) { e.MeetingResult = r.Meeting })
	if err == nil && e.MeetingResult == nil {
		err = fmt.Errorf("the peers have ended without a result")
	}
	return e, err
}

func (e meeting) write(w io.Writer) {
	fmt.Fprintf(w, " %11s %11s %8s %9.1f %10.3g %8.0f  %s\n", e.A, e.B, e.By, e.Seconds, e.MBps, e.Latency, e.Why)
}

// wantsLab reports whether a command line needs the simulated hosts of package lab.
func wantsLab(args []string) bool {
	if len(args) > 1 && args[1] == "nat" {
		return true
	}
	for _, a := range args {
		if a == "--" { // a -link after it is ringrun's
			break
		}
		if name, _, _ := strings.Cut(strings.TrimLeft(a, "-"), "="); name == "link" && a != name {
			return len(args) > 1 && args[1] != "codecs"
		}
	}
	return false
}

// sites creates simulated hosts for the peers, each behind the line of -link. Without -link it returns nil.
func (f *common) sites(world *lab.Net, peers int) (on []*lab.Host, err error) {
	if f.line == (slow.Line{}) {
		return nil, nil
	}
	for range min(cmp.Or(f.hosts, peers), peers) {
		h, err := world.Internet.Site(lab.Gate{}, f.line).Host()
		if err != nil {
			return nil, fmt.Errorf("-link: %w", err)
		}
		on = append(on, h)
	}
	return on, nil
}
