package launcher

import (
	"context"
	"fmt"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ringrun/ringrun/cmd/internal/cmdline"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/remote"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/membership/input"
	"github.com/ringrun/ringrun/membership/settings"
	"github.com/urfave/cli/v3"
)

// The command line of "ringrun PROG". settings lists the flags, each bound to a field of options (options.go) or of the
// workers' elastic.Config; parse then adds the file of -config, finds the hosts, and validates the whole.

// Command returns the root command, without subcommands. Its action starts a run.
func Command() *cli.Command { return command(new(options), run) }

func command(o *options, action func(context.Context, *cli.Command, *options) error) *cli.Command {
	progIsFirst := 1
	return &cli.Command{
		Name:                      "ringrun",
		Usage:                     "start peers that train together, on this host or on others",
		ArgsUsage:                 "PROG [arguments of PROG]",
		Flags:                     cmdline.Flags(o.settings()),
		StopOnNthArg:              &progIsFirst,
		DisableSliceFlagSeparator: true, // a value of -env may have commas
		HideHelpCommand:           true, // its alias h would become a subcommand as well
		EnableShellCompletion:     true,
		OnUsageError: func(_ context.Context, c *cli.Command, err error, _ bool) error {
			return console.Usagef("%w", cmdline.Mistake(c, err, remedies, "-%s %s: %s"))
		},
		ExitErrHandler: func(context.Context, *cli.Command, error) {}, // console.ExitCode does that
		Action:         func(ctx context.Context, c *cli.Command) error { return action(ctx, c, o) },
	}
}

// Settings returns all options of the root command.
func Settings() settings.Table { return new(options).settings() }

// settings binds the options to o. Those without an environment variable are not passed to workers.
func (o *options) settings() settings.Table {
	w := &o.worker
	all := slices.Concat(settings.About("Workers and hosts", slices.Concat(settings.Table{
		{At: &o.n, Flag: "n np num-proc", Help: "start `N` workers (default: one, or one per slot of -H)"},
		{At: &o.perNode, Flag: "nproc-per-node ppn npernode", Help: "start `N` workers on each host, regardless of its slots; cpu means the number of CPUs of this host"},
	}, hosts.Settings("start workers on these `HOSTS` over ssh: name:slots,… or [IPv6]:slots (default: the nodes of the Slurm job, else this host)"), settings.Table{
		{At: &o.hostsFrom, Flag: "hosts-from host-discovery-script", Help: "run this shell `SCRIPT` every two seconds to get the current hosts, " +
			"which it prints in the format of -hostfile"},
		{At: &o.cache, Flag: "cache", Read: remote.ParseCache, Help: "copy ringrun and PROG into this `DIR` on other hosts (default: ~/.cache/ringrun there)"},
		{At: new([]string), Flag: "env x", Help: "pass an environment variable to workers on other hosts: `NAME` or NAME=VALUE; may be repeated"},
		{At: &o.results, Flag: "result-files", Help: "files that match these `PATTERNS`, such as 'out,*.h5', are results whichever process writes them: " +
			"they get backups, and are fetched at the end"},
		{At: &o.ownData, Flag: "own-files", Help: "files that match these `PATTERNS`, such as 'shards,*.tmp', may differ between hosts: " +
			"they are neither compared nor sent"},
		{At: &o.network, Flag: "network", Help: "use only these `NETWORKS`: subnets such as 10.1.0.0/16, or interface names (default: " +
			"the fastest network that connects all hosts)"},
		{At: &o.startWait, Flag: "start-timeout", Default: defaultStartWait, Help: "a worker must join the run within this `TIME`, which includes loading its data; 0: no limit"},
		{At: (*restarts)(&o.restart), Flag: "restart", Default: "3", Help: "replace a worker that dies, unless its slot has recently lost more than " +
			"`N` workers; -restart never turns replacement off"},
		{At: &o.lease, Flag: "lease", Min: "2s", Help: "stop the workers of a host that has had no contact with " +
			"the launcher for this `TIME`; does not apply with -detach (default: they continue)"},
		{At: &o.giveUp, Flag: "give-up", Default: defaultGiveUp, Help: "workers that are cut off from the launcher and from most peers stop after this `TIME` (with -detach only if it is given), " +
			"and a launcher that reaches no worker exits; 0: no limit"},
		{At: &o.pauseLimit, Flag: "pause-timeout", Min: "0", Help: "stop workers that have lacked a majority for this `TIME`, also under a launcher (default: no limit)"},
		{At: &o.detach, Flag: "detach", Help: "exit once the workers have formed a group, and leave them running in the background"},
		{At: new(string), Flag: "config", Path: true, Help: "read options and the program from this YAML `FILE`"},
	})), settings.About("Finding the other peers", settings.Table{
		{At: new(string), Flag: "join", Help: "join an existing run, given the `ADDR` (host:port) of one of its peers or a ticket; " +
			"- reads the ticket from standard input"},
		{At: &o.port, Flag: "port", Min: "0", Max: "65535", Help: "the workers of each host listen on this `PORT` and the following ones, with TCP and UDP (default: any)"},
		{At: &o.secretFile, Flag: "secret-file", Path: true, Help: "read the run's shared secret from this `FILE` (default: RINGRUN_SECRET, else a new random secret)"},
	}), w.Settings().With(
		settings.Setting{Flag: "min-n min-np min-num-proc"},
		settings.Setting{Flag: "max-n max-np max-num-proc"},
		settings.Setting{Flag: "elastic-timeout", Default: "1m"},
		settings.Setting{Flag: "grace", Default: "5s", Min: "100ms"},
		settings.Setting{Flag: "log-format", Help: "the format of the run's output: `WORDS`"},
		settings.Setting{Flag: "ui", Read: hosts.ParseListen, Help: "serve the web page of ringrun ui from a worker at this `ADDR`: host:port, " +
			"or a port on that worker's localhost"},
		settings.Setting{Flag: "metrics", Read: hosts.ParseListen, Help: "serve /metrics for Prometheus at this `ADDR`, a port or host:port; " +
			"further workers of a host use the following ports"},
	), settings.About("Watching a run", slices.Concat(settings.Table{
		{At: &o.output, Flag: "output", Help: "save each worker's output in this `DIR` on its host"},
		{At: &o.audit, Flag: "audit", Path: true, Help: "record the samples of each step in this `FILE`, for ringrun audit"},
		{At: &o.replay, Flag: "replay", Path: true, Help: "split each batch among the peers as recorded in this -audit `FILE`, to reproduce that run bit for bit"},
	}, o.trace.Settings())), o.frameworkOptions.settings(), o.torchrunOptions.settings())
	return all.ByTopic()
}

// parse reads the file of -config and the arguments, and checks the options against each other.
func (o *options) parse(c *cli.Command, raw []string) error {
	file, err := readConfig(c)
	if err != nil {
		return err
	}
	if err := o.parseTicket(c); err != nil { // first: the rest of a ticket that was split by spaces looks like a program
		return err
	}
	for _, s := range elastic.Alike(&o.worker) {
		if c.IsSet("join") && c.IsSet(s.Flag) {
			o.typed = append(o.typed, s.Flag)
		}
	}
	args := ProgramArgs(c.Args().Slice(), raw)
	if len(args) == 0 && file.Program != "" {
		args, o.inFile = append([]string{file.Program}, file.Args...), true
	}
	if c.IsSet("n") && o.n < 1 {
		return console.Usagef("-n %d: at least 1 worker is needed", o.n)
	}
	if err := o.parseHosts(c); err != nil {
		return err
	}
	if err := o.parseTorchrun(c); err != nil {
		return err
	}
	if o.env, err = readEnv(c.StringSlice("env"), os.LookupEnv); err != nil {
		return err
	}
	if err := o.readAddress(os.Getenv); err != nil {
		return err
	}
	if !c.IsSet("turn") { // the variable keeps the password out of the list of processes
		if _, err := o.worker.Settings().Only("turn").TakeEnv(); err != nil {
			return console.Usagef("%w", err)
		}
	}
	o.hasMinSize = c.IsSet("min-n")
	o.worker.SetWait = max(o.worker.MinWait, time.Millisecond)
	if !c.IsSet("elastic-timeout") {
		o.worker.SetWait = elastic.DefaultSetWait
	}
	o.hasGiveUp = c.IsSet("give-up")
	if !c.IsSet("grace") {
		o.worker.Patient = true
		o.worker.Grace += proc.Crowding(o.n) // workers that share processors take longer to exit
	}
	if err := o.parseFrameworks(c); err != nil {
		return err
	}
	if o.replay != "" {
		if err := o.readReplay(); err != nil {
			return err
		}
	}
	if err := o.validate(c); err != nil {
		return err
	}
	if o.worker.Checkpoint.Dir == "" {
		o.worker.Checkpoint = elastic.Checkpoint{}
	}
	if o.detach && o.output == "" {
		o.output = runs.DefaultOutput
	}
	if len(args) == 0 || args[0] == "" {
		return console.Usagef("no PROG given: name the program that the workers should run")
	}
	if o.module {
		args = append([]string{"python3", "-m"}, args...)
	}
	o.prog, o.args = args[0], args[1:]
	if o.n == 1 && o.step == nil {
		o.misplaced = misplaced(c, o.args)
	}
	return checkMistyped(c, o.prog)
}

// parseTicket reads the ticket of -join, if that has one and not an address.
func (o *options) parseTicket(c *cli.Command) (err error) {
	if o.ticket, err = runs.ReadTicket(c.String("join")); err != nil {
		return fmt.Errorf("-join: %w", err)
	}
	if o.ticket != nil {
		o.join = o.ticket.Addrs // until it is redeemed
	}
	return nil
}

// parseHosts finds the hosts and the number of workers on each.
func (o *options) parseHosts(c *cli.Command) error {
	var err error
	if o.hosts, err = hosts.Find(c, os.Getenv); err != nil {
		return err
	}
	if o.isOneNode(c) {
		o.hosts = nil
	}
	if len(o.hosts) == 0 && !c.IsSet("join") && !o.standalone {
		if o.step, err = runs.FindStep(os.Getenv); err != nil {
			return err
		}
	}
	if o.step != nil && c.IsSet("n") {
		return console.Usagef("-n %d: srun has started %d tasks already, with one worker each: leave -n out", o.n, o.step.Size)
	}
	if o.ticket == nil && c.IsSet("join") {
		if o.join, err = hosts.ParseAddrs(c.String("join")); err != nil {
			return console.Usagef("-join %s: %w", c.String("join"), err)
		}
	}
	if o.hostsFrom != "" {
		return nil // the script is asked later
	}
	if each := int(o.perNode); each > 0 {
		for i := range o.hosts {
			o.hosts[i].Slots = each
		}
		if len(o.hosts) == 0 && o.n == 0 {
			o.n = each
		}
	}
	if len(o.hosts) == 0 {
		if o.n = max(o.n, 1); o.n > hosts.MaxWorkers {
			return console.Usagef("-n %d: a run has at most %d workers", o.n, hosts.MaxWorkers)
		}
		o.hosts = []hosts.Host{{Name: "localhost", Slots: o.n, Local: true}}
	}
	if err := o.assign(o.hosts, o.n); err != nil {
		if c.IsSet("n") {
			err = fmt.Errorf("-n %d: %w", o.n, err)
		}
		return console.Usagef("%w", err)
	}
	return nil
}

// assign puts n workers on hosts, 0 for one in each slot, and keeps the hosts that get any.
func (p *placement) assign(all []hosts.Host, n int) (err error) {
	if p.place, err = hosts.Place(all, n); err == nil {
		p.n = len(p.place)
		p.hosts = all[:p.place[p.n-1]+1]
	}
	return err
}

// validate rejects combinations of options that conflict.
func (o *options) validate(c *cli.Command) error {
	total := o.n
	if o.step != nil {
		total = o.step.Size
	}
	if o.hostsFrom != "" && total == 0 { // not known yet
		total = o.worker.MinSize
	}
	if err := o.worker.CheckSecure(); err != nil {
		return console.Usagef("%w", err)
	}
	dealt := sharers(o.worker.Shares)
	switch {
	case o.step != nil && o.detach:
		return console.Usagef("-detach cannot be used under srun, because Slurm kills the processes that a task leaves behind; " +
			"use sbatch to run the job in the background")
	case o.worker.MinSize > hosts.MaxWorkers:
		return console.Usagef("-min-n %d: a run has at most %d workers", o.worker.MinSize, hosts.MaxWorkers)
	case o.worker.Membership.Limit > 0 && o.worker.Membership.Limit < o.worker.MinSize:
		return console.Usagef("-min-n %d: must be at most %d, the value of -max-n", o.worker.MinSize, o.worker.Membership.Limit)
	case o.worker.Membership.Limit > 0 && o.worker.Membership.Limit < total:
		return console.Usagef("-max-n %d: must be at least %d, the number of workers", o.worker.Membership.Limit, total)
	case o.worker.Membership.Limit > 0 && len(o.join) > 0:
		return console.Usagef("-max-n %d cannot be used with -join: the launcher that started the run sets the maximum number of peers", o.worker.Membership.Limit)
	case len(o.join) == 0 && o.hostsFrom == "" && total > 0 && dealt > 0 && dealt != max(total, o.worker.MinSize):
		how := "-shares " + o.worker.Shares
		if o.replay != "" {
			how = "-replay " + o.replay
		}
		return console.Usagef("%s: the shares are for %s, but the run will have %s", how, console.Count(dealt, "peer"), console.Count(total, "worker"))
	case o.startWait != 0 && o.startWait < time.Second:
		return console.Usagef("-start-timeout %v: must be at least 1s, or 0 for no timeout", o.startWait)
	case o.worker.Metrics != "" && !o.metricsFit():
		return console.Usagef("-metrics %s: %d workers need consecutive ports, which would exceed 65535: choose a lower port", o.worker.Metrics, o.n)
	case c.IsSet("checkpoint") && o.worker.Checkpoint.Dir == "":
		return console.Usagef("-checkpoint: the directory name is empty")
	case o.worker.Checkpoint.Dir == "" && (c.IsSet("checkpoint-every") || c.IsSet("checkpoint-keep") || o.worker.Checkpoint.Anew):
		return console.Usagef("-checkpoint-every, -checkpoint-keep and -checkpoint-anew need -checkpoint, which is not given")
	case o.worker.Checkpoint.Dir == "" && o.worker.Checkpoint.Anyway:
		return console.Usagef("-checkpoint-anyway needs -checkpoint, which is not given")
	case o.trace.File == "" && (c.IsSet("trace-steps") || c.IsSet("trace-mb")):
		return console.Usagef("-trace-steps and -trace-mb need -trace FILE")
	case o.trace.File != "" && o.detach:
		return console.Usagef("-trace %s cannot be used with -detach, because the launcher must stay to write the file; use ringrun trace to record a detached run", o.trace.File)
	}
	return nil
}

// sharers returns the number of peers that a value of -shares lists; 0 if it does not list single peers.
func sharers(shares string) int {
	first, _, _ := strings.Cut(shares, " ")
	if _, list, scheduled := strings.Cut(first, ":"); scheduled {
		first = list
	}
	if all := input.List(first); len(all) > 0 && strings.Trim(all[0], "0123456789") == "" {
		return len(all)
	}
	return 0
}

// printer returns a printer for the -log-format.
func (o *options) printer() *console.Printer {
	p := console.NewPrinter(os.Stdout, os.Stderr)
	if o.worker.LogFormat == "json" {
		p.UseJSON()
	}
	return p
}

// firstHosts asks the script of -hosts-from for the hosts to begin with.
func (o *options) firstHosts(ctx context.Context, f *hosts.Finder) error {
	need := max(o.n, o.worker.MinSize)
	all, err := f.First(ctx, need, max(o.worker.MinWait, hosts.FindWait))
	if err != nil {
		return err
	}
	n := o.n
	if n == 0 {
		if n = hosts.Slots(all); o.worker.Membership.Limit > 0 {
			n = min(n, o.worker.Membership.Limit)
		}
	}
	o.found = all
	return o.assign(all, n)
}

// metricsFit reports whether there are ports enough for all workers.
func (o *options) metricsFit() bool {
	_, port, err := net.SplitHostPort(o.worker.Metrics)
	n, _ := strconv.Atoi(port)
	return err == nil && n+o.n-1 <= 1<<16-1
}

// ProgramArgs returns the arguments from PROG on. It restores a "--" after PROG, which the flag parser drops.
func ProgramArgs(parsed, raw []string) []string {
	if tail := len(raw) - len(parsed) - 1; len(parsed) > 0 && tail >= 0 &&
		raw[tail] == parsed[0] && raw[tail+1] == "--" && slices.Equal(raw[tail+2:], parsed[1:]) {
		return raw[tail:]
	}
	return parsed
}
