// Package preflight implements two commands for use before a run: ringrun doctor, which checks the hosts and
// the network for problems, and ringrun plan, which predicts how long a step takes.
package preflight

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ringrun/ringrun/bench/plan"
	"github.com/ringrun/ringrun/cmd/internal/cmdline"
	"github.com/ringrun/ringrun/cmd/ringrun/doctor"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/remote"
	"github.com/ringrun/ringrun/cmd/ringrun/paths"
	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/membership/input"
	"github.com/ringrun/ringrun/membership/settings"
	"github.com/urfave/cli/v3"
	"golang.org/x/term"
)

const doctorHelp = `The checks use the same ssh, agents and addresses as a run, so pass the run's -port, -network, -cache,
-output and -checkpoint. Every finding is ok, warn or fail, with its cause and a remedy. The command fails if a run
would not work. It examines:

  ssh, names   how each host is reached; host names; loopback in /etc/hosts
  addresses    the address in use, working alternatives, and duplicates on two
               hosts; TCP and UDP; whether a firewall drops or rejects
  MTU          the largest packet that arrives, and black holes for larger ones
  speed        latency and bandwidth of each pair of hosts, measured in turns
  model        with -params and -compute: a step over the slowest pair, and
               how much -codec and -local would help
  clocks       the offset from this host's; tickets depend on both sides' clocks
  host         shared memory, cores and quota, load, AVX2, FMA, AVX-512, memory,
               open files, disk, noexec, the versions of kernel and Go

The size of /dev/shm does not matter: shared memory has no file. Without -port, the probes use the system's
ephemeral ports.`

// DoctorCommand returns ringrun doctor. It starts an agent on each host, collects each host's facts (limits,
// clock, addresses), and probes the network between all pairs. Package doctor turns the results into findings.
func DoctorCommand() *cli.Command {
	x, asJSON := new(checkup), new(bool)
	return &cli.Command{
		Name: "doctor", Usage: "check this host, or several hosts and their network, for problems that would break a run",
		Description: doctorHelp,
		Flags: cmdline.Flags(append(hosts.Settings("examine these `HOSTS` and the network between them"), settings.Table{
			{At: &x.cache, Flag: "cache", Read: remote.ParseCache, Help: "copy ringrun and PROG into this `DIR` on other hosts (default: ~/.cache/ringrun there)"},
			{At: &x.network, Flag: "network", Help: "use only these `NETWORKS`: subnets such as 10.1.0.0/16, or interface names (default: " +
				"an address that all hosts can reach)"},
			{At: &x.port, Flag: "port", Min: "0", Max: "65535", Help: "check that workers can use this `PORT`"},
			{At: &x.dirs, Flag: "output", Help: "check that output can be written to this `DIR`"},
			{At: &x.dirs, Flag: "checkpoint", Help: "check that checkpoints can be written to this `DIR`"},
			{At: new(string), Flag: "params", Read: cmdline.As(&x.model.params, input.Count), Help: "also recommend options for a model of `N` parameters, such as 25M"},
			{At: &x.model.compute, Flag: "compute", Help: "the `TIME` that one peer needs for a forward and backward pass of the model of -params"},
			{At: asJSON, Flag: "json", Help: "print one JSON object"},
		}...)),
		Action: func(ctx context.Context, c *cli.Command) error {
			all, err := hosts.Find(c, os.Getenv)
			if err != nil {
				return err
			}
			if len(all) == 0 {
				all = []hosts.Host{{Name: "localhost", Slots: 1, Local: true}}
			}
			ctx, _ = proc.Signals(ctx)
			x.begin(all, console.NewPrinter(os.Stdout, os.Stderr))
			return x.report(ctx, os.Stdout, *asJSON)
		},
	}
}

// A checkup is one execution of ringrun doctor; run lists its stages.
type checkup struct {
	port    int
	dirs    []string
	cache   string       // folder for copies on the hosts
	network paths.Filter // that a run is to use
	model   model

	out   *console.Printer
	token doctor.Token
	hosts []*host
}

// A host holds the results for one host. Each stage fills in more fields; the goroutines
// of a stage work on different hosts or pairs.
type host struct {
	hosts.Host
	agent      *agent.Conn // nil if the host cannot be used
	facts      doctor.Facts
	port       int                    // at which it answers probes
	use        string                 // the address that peers on it bind
	wanted     func(addr string) bool // the filter of -network; nil: any address
	ahead      time.Duration          // how far its clock is ahead of ours
	clockError time.Duration          // the uncertainty of ahead
	ways       map[int][]doctor.Way   // the probes of each other host's addresses, by that host's index

	findings []doctor.Finding
}

func (x *checkup) begin(all []hosts.Host, out *console.Printer) {
	x.out, x.dirs = out, slices.DeleteFunc(x.dirs, func(dir string) bool { return dir == "" })
	rand.Read(x.token[:]) // never fails
	for _, h := range all {
		x.hosts = append(x.hosts, &host{Host: h, ways: map[int][]doctor.Way{}})
	}
}

func (x *checkup) report(ctx context.Context, w io.Writer, asJSON bool) error {
	findings, err := x.run(ctx)
	if err != nil {
		return err
	}
	if asJSON {
		err = x.printJSON(w, findings)
	} else {
		width := 0
		if term.IsTerminal(int(os.Stdout.Fd())) {
			width, _, _ = term.GetSize(int(os.Stdout.Fd())) // 0: no wrapping
		}
		err = doctor.Print(w, findings, width, console.WantsColour(os.Stdout))
	}
	if err == nil && doctor.Sick(findings) {
		return console.ExitStatus(1)
	}
	return err
}

func (x *checkup) run(ctx context.Context) ([]doctor.Finding, error) {
	g, err := proc.StartGuard()
	if err != nil {
		return nil, err
	}
	defer g.Close()
	defer x.endAgents()
	x.startAgents(ctx, &remote.Installer{Cache: x.cache, Guard: g, Out: x.out})
	x.askFacts(ctx)
	x.probeAll(ctx)
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	return append(x.judge(), x.advise()...), nil
}

// each calls f concurrently for all hosts that have an agent, and records errors as findings.
func (x *checkup) each(f func(h *host) error) {
	var all sync.WaitGroup
	for _, h := range x.hosts {
		if h.agent != nil {
			all.Go(func() {
				if err := f(h); err != nil {
					h.fail("agent", err)
				}
			})
		}
	}
	all.Wait()
}

// ask sends a request to the host's agent. If that fails, the host is not examined further.
func (h *host) ask(ctx context.Context, r doctor.Request) (doctor.Reply, error) {
	reply, err := h.agent.AskDoctor(ctx, r)
	if err != nil {
		h.agent.Close()
		h.agent = nil
	}
	return reply, err
}

// fail records an error as a finding.
func (h *host) fail(check string, err error) {
	f := doctor.Finding{Status: doctor.Fail, Host: h.Name, Check: check, Found: err.Error(),
		Cause: "ringrun's agent on that host did not start, or does not respond correctly", Remedy: h.LoginCommand() + " by hand, to check the login; the error message is above"}
	if t, ok := errors.AsType[*doctor.Trouble](err); ok {
		f.Found, f.Cause, f.Remedy = t.Said, t.Cause, t.Remedy
	}
	h.findings = append(h.findings, f)
}

func (x *checkup) startAgents(ctx context.Context, in *remote.Installer) {
	var all sync.WaitGroup
	for _, h := range x.hosts {
		all.Go(func() {
			begin := time.Now()
			c, err := dial(ctx, in, h.Host)
			if err != nil {
				h.fail(h.login(), err)
				return
			}
			h.agent = c
			h.findings = append(h.findings, doctor.Finding{Status: doctor.OK, Host: h.Name, Check: h.login(),
				Found: fmt.Sprintf("ringrun's agent started in %v", time.Since(begin).Round(10*time.Millisecond))})
		})
	}
	all.Wait()
}

// login names how the agent is started there.
func (h *host) login() string {
	switch {
	case h.Local:
		return "agent"
	case h.Via == hosts.ViaSlurm:
		return "srun"
	}
	return "ssh"
}

func dial(ctx context.Context, in *remote.Installer, h hosts.Host) (*agent.Conn, error) {
	r, err := in.Reach(ctx, h)
	if err != nil {
		return nil, err
	}
	return agent.Dial(ctx, in, r, agent.DefaultLease)
}

func (x *checkup) endAgents() {
	x.each(func(h *host) error {
		h.agent.Close()
		return nil
	})
}

func (x *checkup) printJSON(w io.Writer, findings []doctor.Finding) error {
	type hostFacts struct {
		Name  string        `json:"name"`
		Use   string        `json:"use,omitempty"`
		Ahead time.Duration `json:"clock_ahead_ns"`
		Sure  time.Duration `json:"clock_uncertain_ns"`
		Facts doctor.Facts  `json:"facts"`
	}
	out := struct {
		OK       bool             `json:"ok"`
		Findings []doctor.Finding `json:"findings"`
		Hosts    []hostFacts      `json:"hosts"`
		Pairs    []pair           `json:"pairs,omitempty"`
	}{OK: !doctor.Sick(findings), Findings: findings, Pairs: x.pairs()}
	for _, h := range x.hosts {
		out.Hosts = append(out.Hosts, hostFacts{h.Name, h.use, h.ahead, h.clockError, h.facts})
	}
	return console.PrintJSON(w, out)
}

// A pair holds the results of one host's probes of another.
type pair struct {
	From string       `json:"from"`
	To   string       `json:"to"`
	Ways []doctor.Way `json:"ways"`
}

func (x *checkup) pairs() (all []pair) {
	for _, h := range x.hosts {
		for to, ways := range h.ways {
			all = append(all, pair{h.Name, x.hosts[to].Name, ways})
		}
	}
	slices.SortFunc(all, func(a, b pair) int { return cmp.Or(cmp.Compare(a.From, b.From), cmp.Compare(a.To, b.To)) })
	return all
}

const (
	factsWait = 15 * time.Second // for a host's facts
	probeWait = 8 * time.Second  // for the probes of all addresses of one host
	clockAsks = 9                // round trips to measure a clock
)

var errSlowAgent = errors.New("the agent there does not answer in time")

// askFacts reads each host's clock, opens its listener for probes, and collects its facts.
func (x *checkup) askFacts(ctx context.Context) {
	var conns []*agent.Conn
	for _, h := range x.hosts {
		if h.agent != nil {
			conns = append(conns, h.agent)
		}
	}
	ctx, cancel := context.WithTimeoutCause(ctx, factsWait, errSlowAgent)
	defer cancel()
	x.each(func(h *host) error {
		if err := h.readClock(ctx); err != nil {
			return err
		}
		if err := x.open(ctx, h, conns); err != nil {
			return err
		}
		q := doctor.Query{Dirs: x.dirs}
		if !h.Local {
			q.Cache = x.cache
		}
		for _, other := range x.hosts {
			if other != h && !other.Local {
				q.Names = append(q.Names, other.Address())
			}
		}
		reply, err := h.ask(ctx, doctor.Request{Query: &q})
		if err == nil {
			busy := h.facts.PortBusy
			h.facts = *reply.Facts
			h.facts.PortBusy = busy
			h.limit(x.network)
		}
		return err
	})
}

// limit restricts the host to the addresses that -network allows.
func (h *host) limit(network paths.Filter) {
	if network.Empty() {
		return
	}
	lets := func(addr string) bool {
		ip, err := netip.ParseAddr(addr)
		return err == nil && network.Lets(paths.Address{IP: ip.Unmap(), Iface: h.facts.Ifaces[addr]})
	}
	h.wanted = lets
	var good []string
	for _, a := range append([]string{h.use, h.agent.Server}, h.facts.Addrs...) {
		if lets(a) {
			good = append(good, a)
		}
	}
	if len(good) > 0 {
		h.use = good[0]
		return
	}
	h.port = 0 // the others need not probe it
	h.findings = append(h.findings, doctor.Finding{Status: doctor.Fail, Host: h.Name, Check: "network",
		Found: "it has " + strings.Join(h.facts.Addrs, ", "), Cause: "none of the host's addresses matches -network",
		Remedy: "choose another -network, or give the host an address in that network"})
}

// readClock estimates the host's clock offset from the fastest of several round trips, as NTP does. The
// uncertainty is half of that round trip.
func (h *host) readClock(ctx context.Context) error {
	for range clockAsks {
		sent := time.Now()
		reply, err := h.ask(ctx, doctor.Request{})
		if err != nil {
			return err
		}
		half := time.Since(sent) / 2
		if h.clockError == 0 || half < h.clockError {
			h.clockError, h.ahead = half, reply.Now.Sub(sent.Round(0).Add(half)) // Round(0) drops the monotonic reading
		}
	}
	return nil
}

// open starts a host's listener for probes. It tries -port, which a firewall may be the only one to let through,
// and falls back to any port if that is taken. Only on the first host a run would fail then.
func (x *checkup) open(ctx context.Context, h *host, conns []*agent.Conn) error {
	o := doctor.Open{Name: h.Name, Token: x.token, Port: x.port, Reached: h.agent.Reached(conns), Toward: h.agent.Toward(conns)}
	reply, err := h.ask(ctx, doctor.Request{Open: &o})
	if err == nil && reply.Error != "" && o.Port != 0 {
		if h == x.hosts[0] {
			h.facts.PortBusy = reply.Error
		}
		o.Port = 0
		reply, err = h.ask(ctx, doctor.Request{Open: &o})
	}
	if err == nil && reply.Error != "" {
		err = errors.New(reply.Error)
	}
	h.port, h.use = reply.Port, reply.Use
	return err
}

// probeAll probes all pairs of hosts in both directions, in rounds in which each host has at most one partner.
func (x *checkup) probeAll(ctx context.Context) {
	for _, round := range doctor.Rounds(len(x.hosts)) {
		var pairs sync.WaitGroup
		for _, pair := range round {
			pairs.Go(func() {
				x.probe(ctx, pair[0], pair[1])
				x.probe(ctx, pair[1], pair[0])
			})
		}
		pairs.Wait()
	}
}

func (x *checkup) probe(ctx context.Context, from, to int) {
	h, q := x.hosts[from], x.hosts[to]
	if h.agent == nil || q.agent == nil || q.port == 0 {
		return
	}
	ctx, cancel := context.WithTimeoutCause(ctx, probeWait, errSlowAgent)
	defer cancel()
	reply, err := h.ask(ctx, doctor.Request{Target: &doctor.Target{Host: q.Name, Addrs: q.addrs(), Port: q.port, Token: x.token}})
	if err != nil {
		h.fail("agent", err)
		return
	}
	h.ways[to] = reply.Ways
}

// maxWays is how many addresses of a host are tried.
const maxWays = 8

// addrs returns the host's addresses to probe; the first is the one that peers would use.
func (h *host) addrs() []string {
	addrs := []string{h.use}
	seen := map[string]bool{h.use: true}
	for _, a := range append([]string{h.agent.Server}, h.facts.Addrs...) {
		if a != "" && !seen[a] && len(addrs) < maxWays && (h.wanted == nil || h.wanted(a)) {
			addrs, seen[a] = append(addrs, a), true
		}
	}
	return addrs
}

// judge turns the results into findings, host by host and then pair by pair.
func (x *checkup) judge() []doctor.Finding {
	peers := 0
	for _, h := range x.hosts {
		peers += h.Slots
	}
	var all []doctor.Finding
	for _, h := range x.hosts {
		if all = append(all, h.findings...); h.facts.Platform == "" {
			continue
		}
		all = append(all, doctor.JudgeHost(h.Name, h.facts, doctor.Plan{Slots: h.Slots, Peers: peers, Hosts: len(x.hosts)})...)
		if !h.Local {
			all = append(all, doctor.JudgeClock(h.Name, h.ahead, h.clockError))
		}
	}
	for i, h := range x.hosts {
		for j, q := range x.hosts {
			ways, tried := h.ways[j]
			if !tried {
				continue
			}
			if !q.Local {
				all = append(all, doctor.JudgeName(h.Name, q.Address(), h.facts, q.facts)...)
			}
			pair := doctor.Pair{From: h.Name, To: q.Name, FromFacts: h.facts, ToFacts: q.facts, Ways: ways}
			if back := q.ways[i]; len(back) > 0 {
				pair.Back = back[0].Bandwidth
			}
			all = append(all, doctor.JudgePair(pair)...)
		}
	}
	return all
}

// A model describes the model to be trained: -params and -compute.
type model struct {
	params  int
	compute time.Duration // of one peer, for a step
}

// wellUsed is the efficiency below which the doctor recommends options.
const wellUsed = 0.8

// advise predicts the step time over the slowest link, which limits the whole ring, and the speed-up of
// options that would help.
func (x *checkup) advise() []doctor.Finding {
	s := plan.Setup{Params: x.model.params, Compute: x.model.compute}
	if s.Params == 0 || s.Compute == 0 {
		return nil
	}
	for _, h := range x.hosts {
		s.Peers, s.Slots = s.Peers+h.Slots, max(s.Slots, h.Slots)
	}
	link, at := slowest(x.pairs())
	f := doctor.Finding{Status: doctor.OK, Host: at.From, To: at.To, Check: "model"}
	if s.Link = link; link.Bandwidth == 0 {
		return nil
	}
	now, err := s.Predict()
	if err != nil {
		return nil // too little is known about the link
	}
	advice, _ := s.Advice()
	f.Found = fmt.Sprintf("a step of %d peers takes %v, of which they wait %v for gradients", s.Peers, event.Short(now.Step), event.Short(now.Exposed))
	if now.Efficiency < wellUsed {
		f.Status, f.Cause = doctor.Warn, now.Limit
		var all []string
		for _, a := range advice {
			if strings.HasPrefix(a.What, "-") { // an option of ringrun
				all = append(all, fmt.Sprintf("%s: %.1f times as fast", a.What, a.Times))
			}
		}
		f.Remedy = strings.Join(all, "; ")
	}
	return []doctor.Finding{f}
}
