package control

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/membership"
	"github.com/ringrun/ringrun/membership/settings"
	"github.com/urfave/cli/v3"
	"go.uber.org/zap"
	"golang.org/x/sync/errgroup"
)

// The commands that change the membership of a run: stop ends all peers, drain removes some between two
// steps, and witness adds a member that votes but does not train.

// StopCommand returns "ringrun stop".
func StopCommand() *cli.Command {
	return &cli.Command{
		Name: "stop", Usage: "ask all peers of a run to exit, and kill any that do not", ArgsUsage: "[ADDR]",
		Flags: runs.AskFlags(settings.Table{{At: new(time.Duration), Flag: "grace", Default: defaultGrace.String(), Help: "kill peers that are still running after this `TIME`; the default begins after the last checkpoint"}}),
		Action: runs.Asking(func(ctx context.Context, c *cli.Command, a *runs.Client) error {
			if err := a.Credential.OwnerOnly("stop it"); err != nil {
				return fmt.Errorf("%w; a guest can remove its own workers with Ctrl-C or ringrun drain", err)
			}
			ctx, _ = proc.Signals(ctx)
			if err := stopRun(ctx, a, console.NewPrinter(os.Stdout, os.Stderr), c.Duration("grace"), !c.IsSet("grace")); err != nil {
				return err
			}
			a.ForgetRun() // with -detach no launcher is left to do that
			return nil
		}),
	}
}

const defaultGrace = 30 * time.Second

// stopRun ends all peers of the run, including those that are in no view or do not answer. It asks them
// to exit, and kills those that are left after the grace period. With isPatient, that begins after the last checkpoint.
func stopRun(ctx context.Context, a *runs.Client, out *console.Printer, grace time.Duration, isPatient bool) error {
	answers, err := a.All(ctx)
	if err != nil {
		return err
	}
	out.Note("asking %s to end", console.Count(len(answers), "peer"))
	if grace == defaultGrace {
		grace += proc.Crowding(len(answers))
	}
	left := unfinished{client: a, peers: runs.Living(answers)}
	left.relayed = slices.ContainsFunc(left.peers, func(p elastic.StatusPeer) bool { return membership.OnlyDialsOut(p.Addr) })
	silent := slices.ContainsFunc(answers, func(an runs.Answer) bool { return an.Err != nil })
	if missed := unreached(a, answers); len(missed) > 0 {
		out.Note("%s not reachable; to stop a peer that is still running, use ringrun stop on its host", console.Few(missed)+console.Either(len(missed), " is", " are"))
	}
	saving := newLastCheckpoint(answers)
	for _, round := range []struct {
		path     string
		worker   syscall.Signal
		launcher syscall.Signal // a launcher kills its workers on the second signal
	}{{"/end", syscall.SIGTERM, syscall.SIGTERM}, {"/end?kill=1", syscall.SIGKILL, syscall.SIGINT}} {
		left.unaware = postAll(ctx, a, left.peers, round.path)
		// Signal the launchers too: they can reach unresponsive workers, and would otherwise restart
		// them. Do it before the workers die, or a launcher would count that as a failure.
		if silent || len(left.unaware) > 0 {
			left.launchers = a.Launchers()
			for _, l := range left.launchers {
				l.Signal(round.launcher)
			}
		}
		for _, w := range a.Workers() {
			if round.worker == syscall.SIGKILL || !slices.ContainsFunc(left.peers, w.Is) || slices.ContainsFunc(left.unaware, w.Is) {
				w.End(round.worker)
			}
		}
		if round.worker == syscall.SIGTERM {
			grace = saving.await(ctx, a, grace, isPatient)
		}
		if n, err := left.await(ctx, grace); err != nil || n == 0 {
			return cmp.Or(err, saving.failure())
		}
		grace = proc.KillGrace + proc.Crowding(len(left.names()))
		if round.worker == syscall.SIGTERM {
			out.Note("killing %s", console.Count(len(left.names()), "peer"))
		}
	}
	return fmt.Errorf("%s cannot be killed, or cannot be reached: %s", console.Count(len(left.names()), "peer"), console.Few(left.names()))
}

// unreached returns the peers of the view that may live, but do not answer and have no launcher here.
func unreached(a *runs.Client, answers []runs.Answer) (ids []string) {
	view, workers := runs.NewestView(answers), a.Workers()
	for _, an := range answers {
		ours := slices.ContainsFunc(workers, func(w runs.Worker) bool { return w.Is(an.Peer) })
		if an.Err != nil && !errors.Is(an.Err, syscall.ECONNREFUSED) && !ours && slices.Contains(view, an.Peer) {
			ids = append(ids, an.Peer.ID)
		}
	}
	return ids
}

// postAll posts path to all peers, and returns those for which that fails. Peers behind NATs on other hosts
// come first, because the others relay for them, and those on this host last, because they may relay for all.
func postAll(ctx context.Context, a *runs.Client, peers []elastic.StatusPeer, path string) (unaware []elastic.StatusPeer) {
	workers := a.Workers()
	turn := func(p elastic.StatusPeer) int {
		switch here := slices.ContainsFunc(workers, func(w runs.Worker) bool { return w.Host == "" && w.Is(p) }); {
		case !membership.OnlyDialsOut(p.Addr):
			return 1
		case here:
			return 2
		}
		return 0
	}
	for next := range 3 {
		now := slices.DeleteFunc(slices.Clone(peers), func(p elastic.StatusPeer) bool { return turn(p) != next })
		unaware = append(unaware, filter(now, func(p elastic.StatusPeer) bool { return a.Post(ctx, p.Addr, path) != nil })...)
	}
	return unaware
}

// unfinished tracks what is still running of a run that is being stopped: peers that still listen, workers
// in the launcher's list, and launchers that were signaled.
type unfinished struct {
	client    *runs.Client
	peers     []elastic.StatusPeer
	unaware   []elastic.StatusPeer // the peers that postAll did not reach
	relayed   bool                 // the run has peers behind NATs, so any peer may be reached only through another
	workers   []runs.Worker
	launchers []proc.Process
}

func (u *unfinished) names() (names []string) {
	for _, w := range u.workers {
		names = append(names, w.ID)
	}
	return append(names, runs.IDs(u.peers)...)
}

// await waits until nothing is left or the grace period ends, and returns how many are left.
func (u *unfinished) await(ctx context.Context, grace time.Duration) (n int, err error) {
	return poll(ctx, grace, func() int {
		u.workers = u.client.Workers()
		u.peers = listening(ctx, u.client, slices.DeleteFunc(u.peers, func(p elastic.StatusPeer) bool {
			return slices.ContainsFunc(u.workers, func(w runs.Worker) bool { return w.Is(p) }) // alive, no need to ask
		}), u.unaware, u.relayed)
		if n := len(u.names()); n > 0 || !slices.ContainsFunc(u.launchers, proc.Process.Lives) {
			return n
		}
		return 1
	})
}

// filter calls keep for all peers concurrently, and returns those for which it is true.
func filter(peers []elastic.StatusPeer, keep func(elastic.StatusPeer) bool) []elastic.StatusPeer {
	kept := make([]elastic.StatusPeer, len(peers))
	var asking sync.WaitGroup
	for i, p := range peers {
		asking.Go(func() {
			if keep(p) {
				kept[i] = p
			}
		})
	}
	asking.Wait()
	return slices.DeleteFunc(kept, func(p elastic.StatusPeer) bool { return p.Addr == "" })
}

// listening returns the peers whose address does not refuse connections. All peers except those in
// unaware have agreed to leave. Such a peer also counts as gone when it is unreachable and behind
// a NAT, or relayed is set, because its relay may have exited first.
func listening(ctx context.Context, a *runs.Client, peers, unaware []elastic.StatusPeer, relayed bool) []elastic.StatusPeer {
	return filter(peers, func(p elastic.StatusPeer) bool {
		_, err := a.Status(ctx, p.Addr)
		lost := err != nil && !errors.Is(err, runs.ErrMute) && (relayed || membership.OnlyDialsOut(p.Addr)) && !slices.Contains(unaware, p)
		return !lost && !errors.Is(err, syscall.ECONNREFUSED)
	})
}

// poll calls left until it returns 0 or the grace period ends, and returns its last result.
func poll(ctx context.Context, grace time.Duration, left func() int) (n int, err error) {
	for over := time.Now().Add(grace); err == nil; err = proc.Sleep(ctx, runs.PollEvery) {
		if n = left(); n == 0 || time.Now().After(over) {
			break
		}
	}
	return n, err
}

// DrainCommand returns "ringrun drain".
func DrainCommand() *cli.Command {
	return &cli.Command{
		Name: "drain", Usage: "remove peers from a run between two steps, while the other peers continue", ArgsUsage: "PEER…",
		Description: `With -forget, all peers of the same guest are asked to leave, and any that remain after -grace are
disconnected. The guest's ticket is revoked; other guests who used that ticket keep their access only if they are
in the run now. To ban a guest that has already left, give the full ID of one of its peers.`,
		Flags: runs.AskFlags(settings.Table{
			{At: new(string), Flag: "at", Help: "the `ADDR` of any peer of the run (default: the only run on this host)"},
			{At: new(string), Flag: "all-on", Help: "drain all peers on this `HOST`"},
			{At: new(bool), Flag: "forget", Help: "permanently ban the guests that these peers belong to"},
			{At: new(time.Duration), Flag: "grace", Default: "30s", Help: "wait this `TIME` for the peers to leave"},
		}),
		Action: runDrain,
	}
}

func runDrain(ctx context.Context, c *cli.Command) error {
	if (c.NArg() == 0) == !c.IsSet("all-on") {
		return console.Usagef("drain: give either the PEER to drain, or -all-on HOST")
	}
	a, err := runs.NewClient(ctx, c, c.String("at"))
	if err != nil {
		return err
	}
	ctx, _ = proc.Signals(ctx)
	out := console.NewPrinter(os.Stdout, os.Stderr)
	if c.Bool("forget") {
		return forgetGuests(ctx, a, out, c.Args().Slice(), c.String("all-on"), c.Duration("grace"))
	}
	leavers, err := leaversOf(ctx, a, c.Args().Slice(), c.String("all-on"))
	if err != nil {
		return err
	}
	for _, p := range leavers {
		if err := a.Credential.OwnerOnly("drain " + p.ID); err != nil && membership.GuestOf(p.ID) != a.Credential.Guest() {
			return err
		}
	}
	return drainPeers(ctx, a, out, leavers, c.Duration("grace"))
}

// leaversOf returns the named peers, plus all peers on host if that is not empty.
func leaversOf(ctx context.Context, a *runs.Client, names []string, host string) ([]elastic.StatusPeer, error) {
	var found []elastic.StatusPeer
	for _, name := range names {
		p, err := a.Find(ctx, name)
		if err != nil {
			return nil, err
		}
		found = append(found, p)
	}
	if host == "" {
		return found, nil
	}
	answers, err := a.All(ctx)
	if err != nil {
		return nil, err
	}
	var hosts []string
	for _, an := range answers {
		short, _, _ := strings.Cut(an.Host, ".")
		if an.Err == nil && (strings.EqualFold(an.Host, host) || strings.EqualFold(short, host)) {
			found = append(found, an.Peer)
		}
		if an.Host != "" && !slices.Contains(hosts, an.Host) {
			hosts = append(hosts, an.Host)
		}
	}
	if len(found) == 0 {
		return nil, fmt.Errorf("no peer is on host %s; the peers are on %s", host, console.Few(hosts))
	}
	return found, nil
}

// drainPeers asks peers to leave, and waits until they have.
func drainPeers(ctx context.Context, a *runs.Client, out *console.Printer, peers []elastic.StatusPeer, grace time.Duration) error {
	before, _ := a.First(ctx) // after an error there are no peers, and nothing is said of those that stay
	asking, actx := errgroup.WithContext(ctx)
	for _, p := range peers {
		asking.Go(func() error { return a.Post(actx, p.Addr, "/drain") })
	}
	if err := asking.Wait(); err != nil {
		return err
	}
	left, err := awaitLeavers(ctx, a, peers, grace)
	if err != nil {
		return err
	}
	if len(left) > 0 {
		out.Note("%s %s not left within %v", console.Few(runs.IDs(left)), console.Either(len(left), "has", "have"), grace)
		return console.ExitStatus(1)
	}
	out.Note("%s left", console.Count(len(peers), "peer"))
	stay := slices.DeleteFunc(before.Peers, func(p elastic.StatusPeer) bool { return slices.Contains(runs.IDs(peers), p.ID) })
	if len(stay) > 0 && !slices.ContainsFunc(stay, dialable) {
		out.Note("%s", noneDialable)
	}
	return nil
}

// awaitLeavers waits until peers that were asked to leave have, and returns those that are left after the grace period.
func awaitLeavers(ctx context.Context, a *runs.Client, peers []elastic.StatusPeer, grace time.Duration) ([]elastic.StatusPeer, error) {
	_, err := poll(ctx, grace, func() int {
		peers = listening(ctx, a, peers, nil, false)
		return len(peers)
	})
	return peers, err
}

// WitnessCommand returns "ringrun witness".
func WitnessCommand() *cli.Command {
	return &cli.Command{
		Name: "witness", Usage: "join a run from a third host as a tie-breaking voter, so that either of two hosts can continue alone",
		ArgsUsage: "ADDR",
		Flags: runs.AskFlags(settings.Table{
			{At: new(int), Flag: "port", Help: "listen on this `PORT` (default: any)"},
			{At: new(string), Flag: "advertise", Help: "the `HOST` name or address at which peers reach this witness (default: the address that routes to ADDR)"},
		}),
		Action: runWitness,
	}
}

// runWitness joins a run as a witness, until all its peers have left or a signal arrives.
func runWitness(ctx context.Context, c *cli.Command) error {
	if c.NArg() == 0 {
		return console.Usagef("witness: no ADDR given: name the address of a peer of the run")
	}
	cred, addrs, err := runs.FindRun(ctx, c, c.Args().First(), membership.Ticket.Redeem)
	if err != nil {
		return err
	}
	ctx, _ = proc.Signals(ctx)
	out := console.NewPrinter(os.Stdout, os.Stderr)
	host, err := os.Hostname()
	if err != nil {
		host = "somewhere"
	}
	out.Note("witness of the run at %s: it votes on membership changes, and does not train", addrs[0])
	err = membership.Witness(ctx, membership.Config{
		ID: witnessID(host), Run: cred.Run(), Secret: cred.Secret, Join: addrs,
		Bind:      net.JoinHostPort(hosts.BindAddress(nil, hosts.Of(addrs)), strconv.Itoa(c.Int("port"))),
		Advertise: c.String("advertise"), Logger: zap.NewNop(),
	})
	if err == nil {
		out.Note("the run has ended, or this witness was asked to leave")
	}
	return err
}

// witnessID returns an ID that is never used again. A witness that restarts has forgotten its votes, so it
// must not come back under the same ID, as it would with a process ID in a container.
func witnessID(host string) string {
	return "witness-" + host + "-" + runs.RandomHex(4)
}
