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
	"os"
	"slices"
	"sync"
	"time"

	"github.com/ringrun/ringrun/cmd/internal/cmdline"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/doctor"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/paths"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/remote"
	"github.com/ringrun/ringrun/membership/input"
	"github.com/ringrun/ringrun/membership/settings"
	"github.com/urfave/cli/v3"
	"golang.org/x/term"
)

const doctorHelp = `The checks use the same ssh, agents and addresses as a run, so pass the run's -port, -network, -cache,
-output and -checkpoint. Every finding is ok, warn or fail, with its cause and a remedy. The command fails if a run
would not work. It examines:

  ssh, names   how each host is reached; host names; loopback in /etc/hosts
  network      which one a run would choose, by the launcher's measurement
  addresses    the address in use, working alternatives, and duplicates on two
               hosts; TCP and UDP; whether a firewall drops or rejects
  MTU          the largest packet that arrives, and black holes for larger ones
  speed        latency and bandwidth of each pair of hosts, measured in turns
  model        with -params and -compute: a step over the slowest pair, and
               how much -codec and -local would help
  clocks       the offset from this host's; tickets depend on both sides' clocks
  host         shared memory, cores and quota, load, AVX2 or NEON, memory,
               open files, disk, noexec, the versions of kernel and Go
  devices      with -devices: the copy rates of this host's GPUs, and whether a
               run on them that loses a worker learns what one process does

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
				"the fastest network that connects all hosts)"},
			{At: &x.port, Flag: "port", Min: "0", Max: "65535", Help: "check that workers can use this `PORT`"},
			{At: &x.dirs, Flag: "output", Help: "check that output can be written to this `DIR`"},
			{At: &x.dirs, Flag: "checkpoint", Help: "check that checkpoints can be written to this `DIR`"},
			{At: new(string), Flag: "params", Read: cmdline.As(&x.model.params, input.Count), Help: "also recommend options for a model of `N` parameters, such as 25M"},
			{At: &x.model.compute, Flag: "compute", Help: "the `TIME` that one peer needs for a forward and backward pass of the model of -params"},
			{At: &x.devices, Flag: "devices", Help: "also train a small PyTorch model on this host's GPUs, kill a worker, and compare with one process"},
			{At: &x.python, Flag: "python", Default: "python3", Help: "the Python `PROGRAM` for -devices"},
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
			if c.IsSet("python") && !x.devices {
				return console.Usagef("-python needs -devices, which is not given")
			}
			if x.devices && !slices.ContainsFunc(all, func(h hosts.Host) bool { return h.Local }) {
				return console.Usagef("-devices checks only this host, which is not among the hosts: run ringrun doctor -devices on each of them")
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
	devices bool
	python  string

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
	port       int                  // at which it answers probes
	use        string               // the address at which the other hosts reach its peers
	allowed    []paths.Address      // its addresses that -network allows
	ahead      time.Duration        // how far its clock is ahead of ours
	clockError time.Duration        // the uncertainty of ahead
	ways       map[int][]doctor.Way // the probes of each other host's addresses, by that host's index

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
	logins := remote.NewLogins(x.out, true)
	defer logins.Close()
	defer x.endAgents()
	x.startAgents(ctx, &remote.Installer{Cache: x.cache, Guard: g, Out: x.out, Logins: logins})
	x.chooseAddresses(ctx)
	x.askFacts(ctx)
	x.probeAll(ctx)

	var ofDevices []doctor.Finding
	if x.devices {
		local := slices.IndexFunc(x.hosts, func(h *host) bool { return h.Local })
		x.out.Note("training on the devices of this host, which may take a minute")
		if ofDevices, err = tryDevices(ctx, g, x.hosts[local].Name, cmp.Or(x.python, "python3")); err != nil {
			return nil, err
		}
	}

	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	return slices.Concat(x.judge(), x.advise(), ofDevices), nil
}

// conns returns the agents of the hosts that have one.
func (x *checkup) conns() (all []*agent.Conn) {
	for _, h := range x.hosts {
		if h.agent != nil {
			all = append(all, h.agent)
		}
	}
	return all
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
