package launcher

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/filelock"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/ranks"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"github.com/ringrun/ringrun/membership/input"
	"github.com/ringrun/ringrun/membership/settings"
	"github.com/urfave/cli/v3"
)

// The options of torchrun. With -nnodes each node has a launcher of its own. That of node 0 founds the run at the
// endpoint, and the others join it there.

// torchrunOptions is that part of the command line.
type torchrunOptions struct {
	recover      bool
	mostRestarts int
	module       bool
	standalone   bool
	nodes        int // with a range, its minimum
	mostNodes    int
	node         int    // -1: the founder gives it out
	endpoint     string // host:port; "": the others come by -join, or by Slurm
	masterHost   string
	masterPort   int
	runID        string
	role         string
	rdzvConf     []string
	hostRange    *hostRange // nil unless -nnodes is a range

	shutdownSeconds int
	rankGrace       time.Duration // replaces -grace once the workers turn out to be scripts for torchrun or Horovod
}

const (
	defaultMasterPort = 29500
	defaultRdzvPort   = 29400
	defaultRankGrace  = 30 * time.Second
)

func (t *torchrunOptions) settings() settings.Table {
	return settings.About("Scripts for torchrun or horovodrun", settings.Table{
		{At: &t.recover, Flag: "recover", Help: "replace a killed rank with a spare copy of its process; the other ranks keep their state"},
		{At: &t.mostRestarts, Flag: "max-restarts", Min: "0", Help: "if a rank is lost, restart all ranks, up to `N` times (default: 0, or -restart with -recover)"},
		{At: &t.module, Flag: "m module", Help: "run PROG as a Python module, like python3 -m"},
		{At: &t.standalone, Flag: "standalone", Help: "use only this host, even inside a Slurm job"},
		{At: new(string), Flag: "nnodes", Read: t.readNodes, Help: "the run has `N` hosts; with MIN:MAX, all ranks restart on the hosts that remain or arrive. " +
			"Unless -H or Slurm provides the hosts, start one launcher on each"},
		{At: &t.node, Flag: "node-rank", Min: "0", Help: "the `INDEX` of this launcher's host among the hosts of -nnodes (default: assigned in order of arrival)"},
		{At: &t.endpoint, Flag: "rdzv-endpoint", Read: settings.Trim, Help: "the `HOST:PORT` of node 0, at which the launchers of -nnodes meet"},
		{At: &t.masterHost, Flag: "master-addr", Read: settings.Trim, Help: "the `HOST` part of -rdzv-endpoint; also sets MASTER_ADDR"},
		{At: &t.masterPort, Flag: "master-port", Min: "0", Max: "65535", Help: "the `PORT` part of -rdzv-endpoint; with a single launcher it sets MASTER_PORT"},
		{At: &t.runID, Flag: "rdzv-id", Help: "set TORCHELASTIC_RUN_ID to this `NAME` (default: the name of the run)"},
		{At: &t.role, Flag: "role", Help: "set ROLE_NAME to this `NAME`"},
		{At: &t.shutdownSeconds, Flag: "shutdown-timeout", Min: "0", Max: "1000000", Help: "after a signal a rank has so many `SECONDS` to exit " +
			"(default: -grace if it is given, else TORCH_ELASTIC_SHUTDOWN_TIMEOUT, else 30)"},
		{At: new(string), Flag: "rdzv-backend", Words: []string{"static", "c10d"}, Help: "accepted for compatibility and ignored: `WORDS`"},
		{At: &t.rdzvConf, Flag: "rdzv-conf", Help: "`KEY=VALUE`,… for -nnodes MIN:MAX: the seconds to wait for MIN hosts (join_timeout, 600) " +
			"and then for more (last_call_timeout, 30), and is_host; other keys are ignored"},
		{At: new([]string), Flag: "monitor-interval start-method", Help: "accepted for compatibility with any `VALUE`, and ignored"},
		{At: new(bool), Flag: "no-python gloo mpi verbose", Help: "accepted for compatibility and ignored"},
	})
}

// readNodes reads the value of -nnodes: N, or MIN:MAX.
func (t *torchrunOptions) readNodes(text string) (string, error) {
	first, second, isRange := strings.Cut(input.Trim(text), ":")
	if !isRange {
		second = first
	}

	least, leastErr := strconv.Atoi(first)
	most, mostErr := strconv.Atoi(second)
	switch {
	case leastErr != nil || mostErr != nil || least < 1 || most > hosts.MaxWorkers:
		return "", fmt.Errorf("expected 1 to %d, or a range such as 2:4", hosts.MaxWorkers)
	case least > most:
		return "", errors.New("expected MIN:MAX, with the smaller number first")
	}
	t.nodes, t.mostNodes = least, most
	return text, nil
}

// perNode is the value of -nproc-per-node.
type perNode int

func (n *perNode) String() string { return "" }

func (n *perNode) Set(text string) error {
	switch input.Trim(text) {
	case "cpu":
		*n = perNode(runtime.GOMAXPROCS(0))
		return nil
	case "gpu", "auto":
		return errors.New("ringrun does not count GPUs: give a number, or cpu for one worker per CPU")
	}
	return settings.Setting{At: (*int)(n), Min: "1", Max: strconv.Itoa(hosts.MaxWorkers)}.Set(text)
}

// isOneNode reports whether this launcher keeps to its own host, whatever hosts a Slurm job has.
func (p *placement) isOneNode(c *cli.Command) bool {
	named := c.IsSet("H") || c.IsSet("hostfile")
	return !named && (p.standalone || p.mostNodes == 1 || c.IsSet("node-rank"))
}

// chooseRankGrace returns the value for rankGrace.
func (o *options) chooseRankGrace(c *cli.Command) time.Duration {
	seconds, err := strconv.ParseUint(os.Getenv("TORCH_ELASTIC_SHUTDOWN_TIMEOUT"), 10, 32)
	switch {
	case c.IsSet("shutdown-timeout"):
		return time.Duration(o.shutdownSeconds) * time.Second
	case c.IsSet("grace"):
		return o.worker.Grace
	case err == nil:
		return time.Duration(seconds) * time.Second
	}
	return defaultRankGrace + proc.Crowding(o.n)
}

// parseTorchrun checks these options, once the hosts are known.
func (o *options) parseTorchrun(c *cli.Command) error {
	switch {
	case c.IsSet("max-restarts") && !c.IsSet("restart"):
		o.restart = o.mostRestarts
	case !c.IsSet("max-restarts") && o.recover:
		o.mostRestarts = o.restart
	}
	if !c.IsSet("node-rank") {
		o.node = -1
	}
	o.rankGrace = o.chooseRankGrace(c)

	startsAll := len(o.hosts) != 1 || !o.hosts[0].Local
	switch {
	case o.recover && runtime.GOOS != "linux":
		return console.Usagef("-recover needs Linux; use -max-restarts N to restart all ranks instead")
	case o.standalone && (o.nodes > 1 || startsAll):
		return console.Usagef("-standalone means this host alone, but other options ask for more hosts: leave it out")
	case o.mostNodes > o.nodes && !o.standalone:
		return o.parseRange(c, startsAll || c.IsSet("H") || c.IsSet("hostfile"))
	case o.node >= max(o.nodes, 1):
		return console.Usagef("-node-rank %d: must be less than -nnodes, which is %d", o.node, max(o.nodes, 1))
	case o.nodes > 0 && startsAll && o.nodes != len(o.hosts):
		return console.Usagef("-nnodes %d does not match the list of hosts, which places workers on %s", o.nodes, console.Count(len(o.hosts), "host"))
	case o.nodes > 1 && o.step != nil && o.nodes != o.step.Size:
		return console.Usagef("-nnodes %d: srun has started %s; it needs --ntasks-per-node 1", o.nodes, console.Count(o.step.Size, "task"))
	case o.step != nil && o.n > 1:
		o.nodes, o.node, o.endpoint = o.step.Size, o.step.Rank, ""
	case o.nodes <= 1 || startsAll || o.step != nil:
		o.nodes, o.node, o.endpoint = 0, -1, ""
	case c.IsSet("join"):
		o.endpoint = ""
	case o.endpoint == "" && o.masterHost == "" && o.masterPort == 0 && o.node < 0:
		o.node = 0
	default:
		return o.parseEndpoint()
	}
	return nil
}

// parseEndpoint completes the endpoint with the defaults of torchrun.
func (p *placement) parseEndpoint() error {
	if p.endpoint == "" {
		p.endpoint = net.JoinHostPort(cmp.Or(p.masterHost, "127.0.0.1"), strconv.Itoa(cmp.Or(p.masterPort, defaultMasterPort)))
	}
	if _, _, err := net.SplitHostPort(p.endpoint); err != nil {
		p.endpoint = net.JoinHostPort(strings.Trim(p.endpoint, "[]"), strconv.Itoa(defaultRdzvPort))
	}

	host, port, _ := net.SplitHostPort(p.endpoint)
	number, err := strconv.ParseUint(port, 10, 16)
	if err != nil || number == 0 || host == "" {
		return console.Usagef("-rdzv-endpoint %s: expected the host of node 0 and a port from 1 to 65535, such as alpha:29400", p.endpoint)
	}
	p.masterHost, p.masterPort = host, int(number)
	return nil
}

// hasOtherLaunchers reports whether this launcher has only some of the ranks.
func (o *options) hasOtherLaunchers() bool {
	return o.seat.Size > o.n || (o.step != nil && o.step.Size > 1)
}

// meetNodes returns the credential of the run, and finds this launcher's seat among others.
func (o *options) meetNodes(ctx context.Context, recs runs.Records, note func(string, ...any)) (runs.Credential, error) {
	isAgain := o.cred.Secret != nil
	if isAgain {
		o.join, o.node = o.joinedAt, o.seat.Node
	}
	if o.endpoint != "" {
		if err := o.approachEndpoint(ctx, recs, note); err != nil {
			return runs.Credential{}, err
		}
	}
	if isAgain {
		return o.cred, o.adoptOptions(o.same)
	}

	cred, err := o.credential(ctx, recs, note)
	switch {
	case err != nil:
	case o.nodes > 1 && o.node >= 0:
		o.seat = ranks.Seat{Node: o.node, Nodes: o.nodes, First: o.node * o.n, Size: o.nodes * o.n}
	case len(o.join) > 0 && o.step == nil && (o.script != nil || len(o.there) > 0):
		tries := 1 // the workers report a run that has never answered
		if len(o.there) > 0 || o.ticket != nil || o.endpoint != "" {
			tries = 5
		}
		o.seat, err = ranks.AskSeat(ctx, runs.ClientOf(cred), o.join[0], o.n, tries)
	}
	return cred, err
}

// approachEndpoint prepares node 0 to listen at the endpoint, and lets any other node wait for that.
func (o *options) approachEndpoint(ctx context.Context, recs runs.Records, note func(string, ...any)) error {
	addrs, own, err := o.resolveEndpoint(ctx)
	if err != nil {
		return err
	}
	if o.node < 0 && own >= 0 && claimPort(recs, o.masterPort) {
		o.node = 0
	}

	if o.node != 0 {
		o.join = []string{net.JoinHostPort(addrs[0], strconv.Itoa(o.masterPort))}
		return o.awaitEndpoint(ctx, recs, note)
	}

	o.founderPort = o.masterPort
	o.bindEndpoint(addrs, own)
	return nil
}

// resolveEndpoint returns the addresses of the endpoint's host, and the index of one that this host has, or -1.
func (p *placement) resolveEndpoint(ctx context.Context) (addrs []string, own int, err error) {
	addrs, err = net.DefaultResolver.LookupHost(ctx, p.masterHost)
	if err != nil {
		return nil, -1, fmt.Errorf("resolve the host name of node 0: %w", err)
	}
	slices.SortStableFunc(addrs, func(a, b string) int { return strings.Count(a, ":") - strings.Count(b, ":") }) // IPv4 first
	return addrs, slices.IndexFunc(addrs, func(addr string) bool { return !hosts.IsForeign(addr) }), nil
}

// bindEndpoint makes this host listen where others expect the endpoint, given the results of resolveEndpoint.
func (p *placement) bindEndpoint(addrs []string, own int) {
	switch {
	case p.own.bind != "":
	case own < 0: // a router or a cloud forwards it
		p.own.bind, p.own.advertise = "0.0.0.0", addrs[0]
	case addrs[own] != p.masterHost && p.masterHost != "localhost" && net.ParseIP(addrs[own]).IsLoopback():
		p.own.bind = "0.0.0.0" // Debian gives a host's own name the address 127.0.1.1
	default:
		p.own.bind = addrs[own]
	}
}

// portClaims keeps the locks of claimPort from the garbage collector, which would end them.
var portClaims sync.Map

// claimPort reports whether this is the first launcher of this host to ask for a port. The claim ends with the process.
func claimPort(recs runs.Records, port int) bool {
	host, _ := os.Hostname()
	for _, dir := range recs.Dirs {
		_ = os.MkdirAll(dir, 0o700) // Open reports it
		name := filepath.Join(dir, fmt.Sprintf("endpoint-%s-%d.lock", proc.ShellSafe(host), port))
		unlock, err := filelock.Try(name)
		if errors.Is(err, filelock.ErrHeld) {
			return false
		}
		if err == nil {
			portClaims.Store(name, unlock)
			return true
		}
	}
	return true
}

const (
	endpointPause = 200 * time.Millisecond // between two looks for node 0
	recordTime    = 5 * time.Second        // until a shared home folder shows the record of its secret
)

// awaitEndpoint returns when node 0 listens, and its secret is known here.
func (o *options) awaitEndpoint(ctx context.Context, recs runs.Records, note func(string, ...any)) error {
	if o.cred.Secret != nil {
		return nil // the workers wait for it
	}
	note("waiting for node 0 at %s", o.endpoint)

	began := time.Now()
	for !accepts(ctx, o.join[0]) {
		if o.startWait > 0 && time.Since(began) > o.startWait {
			return fmt.Errorf("node 0 did not accept connections at %s within %v (-start-timeout): has it been started, and is that port open?", o.endpoint, o.startWait)
		}
		if err := proc.Sleep(ctx, endpointPause); err != nil {
			return err
		}
	}

	for began = time.Now(); time.Since(began) < recordTime; {
		if err := proc.Sleep(ctx, endpointPause); err != nil {
			return err
		}
		_, err := runs.FindCredential(ctx, o.secretFile, o.join, os.Getenv("RINGRUN_SECRET"), recs)
		if !errors.As(err, new(*runs.NoSecret)) {
			return err
		}
	}
	return o.unknownSecret()
}

func (o *options) unknownSecret() error {
	return fmt.Errorf("node 0 listens at %s, but its secret is not known here. Unlike torchrun, ringrun requires a shared secret: "+
		"give all nodes the same RINGRUN_SECRET (openssl rand -hex 32) or -secret-file, or start them from one host with -H", o.endpoint)
}

// accepts reports whether something listens at an address.
func accepts(ctx context.Context, addr string) bool {
	dialer := net.Dialer{Timeout: runs.AskTimeout}
	conn, err := dialer.DialContext(ctx, "tcp", addr)
	if err == nil {
		conn.Close()
	}
	return err == nil
}
