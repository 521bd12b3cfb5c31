package launcher

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/cmd/internal/cmdline"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/datafiles"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/jobs"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/ownfiles"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/remote"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"github.com/ringrun/ringrun/membership/settings"
	"github.com/urfave/cli/v3"
)

// ringrun attach finds a job, and runs the launcher's event loop for it. The agents' journals tell that loop all that
// the first launcher knew.

// An attachment is a launcher's way to a job that it has not started.
type attachment struct {
	found   jobs.Found
	guard   *proc.Guard
	logins  *remote.Logins
	out     *console.Printer
	signals <-chan syscall.Signal

	cache     string // replaces that of the job
	audit     string // replaces that of the job
	hostsFrom string // replaces that of the job
	trace     runs.TraceOptions
	wanted    datafiles.Patterns // of -result-files

	// leavesResults is set if the results do not go into the project.
	leavesResults bool

	// unreachable are the hosts to which the command has just failed to log in. search does not try them again.
	unreachable []string

	// inBackground is set for the launcher that -detach leaves behind. No signal to it stops the run.
	inBackground bool
}

// attachPause is for how long a launcher that attaches fills no vacant slot. The first one may be about to.
const attachPause = 2 * time.Second

// AttachCommand returns "ringrun attach".
func AttachCommand() *cli.Command {
	a := new(attachment)
	return &cli.Command{
		Name: "attach", Usage: "become the launcher of a run: print its output, fetch its results, and exit with its status", ArgsUsage: "[RUN]",
		Description: `RUN is the name of a run, or the address of one of its peers. The default is the only live run that this host knows, or
else its last one. On a host that has no part in the run, give the secret, and -H or an address. The run's hosts are
reached by ssh. The run may have ended already. Ctrl-C stops it, as with any launcher.`,
		Metadata: map[string]any{cmdline.Notes: ExitStatus},
		Flags: runs.AskFlags(append(hosts.Settings("look for the run on these `HOSTS`; one of its hosts is enough"), settings.Table{
			{At: &a.cache, Flag: "cache", Read: remote.ParseCache, Help: "copy ringrun into this `DIR` on other hosts (default: that of the run)"},
			{At: &a.audit, Flag: "audit", Path: true, Help: "complete the run's audit in this `FILE` (default: the run's own file, or on another host one of that name)"},
			{At: &a.hostsFrom, Flag: "hosts-from", Help: "get the current hosts from this shell `SCRIPT` (default: that of the run)"},
			{At: new(string), Flag: "results", Path: true, Help: "copy the files that workers have written on other hosts into this `DIR`, with a folder for each host (default: their places in the project)"},
			{At: &a.wanted, Flag: "result-files", Help: "also copy the listed files that match these `PATTERNS`, even from a site or if their writer is unknown"},
			{At: new(bool), Flag: "no-results", Help: "only list the files"},
		}...)),
		Action: a.command,
	}
}

// BackgroundCommand returns the hidden command that does the launcher's duties for a detached run.
func BackgroundCommand() *cli.Command {
	a := &attachment{inBackground: true}
	return &cli.Command{Name: "_attach", Hidden: true, Action: a.command}
}

func (a *attachment) command(ctx context.Context, c *cli.Command) (err error) {
	if c.NArg() > 1 {
		return console.Usagef("attach: expected at most one RUN, got %d", c.NArg())
	}
	a.out = console.NewPrinter(os.Stdout, os.Stderr)
	ctx, a.signals = proc.Signals(ctx)
	if a.guard, err = proc.StartGuard(); err != nil {
		return err
	}
	defer a.guard.Close()
	a.logins = remote.NewLogins(a.out, !a.inBackground)
	defer a.logins.Close()

	if err := a.locate(ctx, c); err != nil {
		return exitWith(a.out, err)
	}
	a.leavesResults = !a.inBackground && (c.Bool("no-results") || c.IsSet("results"))
	j, err := a.follow()
	if j == nil || j.detached || a.inBackground || c.Bool("no-results") || ctx.Err() != nil || !(a.leavesResults || j.hasSites()) {
		return exitWith(a.out, err)
	}

	fetchErr := a.fetchResults(ctx, j, cmp.Or(c.String("results"), "ringrun-"+a.found.Run))
	if fetchErr != nil && err != nil {
		a.out.Note("%v", fetchErr)
	}
	return exitWith(a.out, cmp.Or(err, fetchErr))
}

// mostRefreshed is about how many recent jobs locate asks other hosts. An older one must be named.
const mostRefreshed = 5

// locate sets a.found to the job that the command line names.
func (a *attachment) locate(ctx context.Context, c *cli.Command) error {
	query, named, err := a.parseQuery(ctx, c)
	if err != nil {
		return err
	}

	// A job's folder on this host has its key. Otherwise only the secret gives it.
	all := jobs.Find(ctx, query)
	if len(named) > 0 {
		all = slices.DeleteFunc(all, func(f jobs.Found) bool { return query.Key == nil && !hasOneOf(ctx, f.Charter, named) })
	}
	switch {
	case len(named) > 0 && query.Key != nil:
		answers, err := a.search(ctx, named, nil, query)
		if all = jobs.Merge(append(all, answers...)); len(all) == 0 {
			return cmp.Or(err, fmt.Errorf("no run with this secret is known on %s: is it the right secret?", console.Few(namesOf(named))))
		}
	case len(all) == 0 && query.Key != nil:
		return errors.New("this host knows no such run with this secret: name one of the run's hosts with -H")
	case len(all) == 0:
		return console.Usagef("this host knows no such run: give its secret with -secret-file or RINGRUN_SECRET, and one of its hosts with -H")
	}

	// Only a job's own hosts know whether it is live.
	for i := range min(len(all), mostRefreshed) {
		if (i == 0 || !all[i].Collected) && all[i].Private == nil {
			all[i] = a.refresh(ctx, all[i], nil)
		}
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	a.found, err = chooseJob(all)
	return err
}

// parseQuery returns which job the command line asks for, and the hosts that it names.
func (a *attachment) parseQuery(ctx context.Context, c *cli.Command) (query jobs.Query, named []hosts.Host, err error) {
	query.Name = c.Args().First()
	if a.inBackground {
		return query, nil, nil
	}
	if named, err = hosts.Named(c); err != nil {
		return query, nil, err
	}

	var addrs []string
	if strings.Contains(query.Name, ":") {
		if addrs, err = hosts.ParseAddrs(query.Name); err != nil {
			return query, nil, console.Usagef("%s: %w", query.Name, err)
		}
		query.Name = ""
	}
	for _, name := range hosts.Of(addrs) {
		named = append(named, hosts.Host{Name: name, Local: hosts.IsLocal(hosts.Host{Name: name})})
	}

	cred, err := runs.FindCredential(ctx, c.String("secret-file"), addrs, os.Getenv("RINGRUN_SECRET"), runs.OpenRecords())
	if errors.As(err, new(*runs.NoSecret)) {
		return query, named, nil // the run may have ended
	}
	if cred.Given || len(addrs) > 0 {
		query.Key = jobs.KeyOf(cred.Secret)
	}
	return query, named, err
}

// hasOneOf reports whether a job has one of these hosts.
func hasOneOf(ctx context.Context, c jobs.Charter, named []hosts.Host) bool {
	here := c.ThisMachine(ctx)
	return slices.ContainsFunc(c.Hosts, func(entry jobs.Host) bool {
		h := hostOf(entry, c, here)
		return slices.ContainsFunc(named, func(n hosts.Host) bool {
			return (n.Local && h.Local) || slices.Contains([]string{h.Address(), entry.Machine, entry.At.IP.String()}, n.Address())
		})
	})
}

func namesOf(all []hosts.Host) (names []string) {
	for _, h := range all {
		names = append(names, h.Name)
	}
	return names
}

// chooseJob returns a job of the only live run, or if there is none of the newest run. all has the newest job first.
func chooseJob(all []jobs.Found) (jobs.Found, error) {
	var live []string
	for _, f := range all {
		if f.Live && !slices.Contains(live, f.Run) {
			live = append(live, f.Run)
		}
	}
	if len(live) > 1 {
		return all[0], console.Usagef("%d runs have live workers: give one of the names %s", len(live), strings.Join(live, ", "))
	}

	// Each command that has added a host has a job of its own. The one that began the run has its project and its output.
	run := cmp.Or(append(live, all[0].Run)...)
	var chosen *jobs.Found
	for i, f := range all {
		if f.Run != run || (len(live) > 0 && !f.Live) {
			continue
		}
		o, _, err := optionsOf(f.Charter)
		isFirst := err == nil && len(o.join) == 0
		if chosen == nil || (isFirst && (f.Live || f.Finished || !chosen.Finished)) {
			chosen = &all[i]
		}
		if isFirst {
			break
		}
	}
	return *chosen, nil
}

// refresh adds what the hosts of a job know about it. For conns see search.
func (a attachment) refresh(ctx context.Context, f jobs.Found, conns []*agent.Conn) jobs.Found {
	o, _, err := optionsOf(f.Charter)
	if err != nil {
		return f // follow reports that
	}
	a.cache = cmp.Or(a.cache, o.cache)

	var others []hosts.Host
	here := f.ThisMachine(ctx)
	for _, entry := range f.Hosts {
		if h := hostOf(entry, f.Charter, here); entry.Machine != "" && !entry.Gone && !h.Local {
			others = append(others, h)
		}
	}
	answers, _ := a.search(ctx, others, conns, jobs.Query{Name: f.ID, Key: f.Key}) // the job reports hosts that it cannot reach
	return jobs.Merge(append([]jobs.Found{f}, answers...))[0]
}

// search asks hosts for their jobs. It returns the answers that it gets, and the error of the first host without one.
// conns are the connections that the launcher has already, none of which is open yet.
func (a *attachment) search(ctx context.Context, all []hosts.Host, conns []*agent.Conn, query jobs.Query) ([]jobs.Found, error) {
	installer := a.installer(remote.Program{})
	errs := make([]error, len(all))
	answers, _ := forAll(ctx, all, func(ctx context.Context, i int, h hosts.Host) (found []jobs.Found, _ error) {
		if slices.Contains(a.unreachable, h.Name) {
			return nil, nil
		}

		ask := func(c *agent.Conn) (err error) {
			found, err = c.Find(ctx, query)
			return err
		}
		if at := slices.IndexFunc(conns, func(c *agent.Conn) bool { return c.Host.Name == h.Name }); at >= 0 {
			errs[i] = ask(conns[at])
		} else {
			errs[i] = visit(ctx, installer, h, ask)
		}
		return found, nil
	})
	return slices.Concat(answers...), cmp.Or(errs...)
}

func (a *attachment) installer(prog remote.Program) *remote.Installer {
	return &remote.Installer{Prog: prog, Cache: a.cache, Guard: a.guard, Out: a.out, Logins: a.logins}
}

// follow runs the event loop for a.found. It returns no job if it could not begin.
func (a *attachment) follow() (*job, error) {
	charter := a.found.Charter
	o, cred, err := optionsOf(charter)
	if err != nil {
		return nil, err
	}
	if err := a.adapt(&o); err != nil {
		return nil, err
	}

	ownfiles.Guard(a.out.Note)
	j := a.newJob(o, cred, runs.OpenRecords())
	j.scheduler.startAgent = a.agentStarter(&o)
	j.collector = a.newCollector(&o)
	if j.audit, err = continueAudit(o.audit); err != nil {
		return nil, err
	}
	defer j.audit.file.Close() // harmless if there is none
	_ = charter.Save()         // so that the next attach here needs no arguments

	if cred.Secret == nil {
		a.out.Note("reading what the hosts have kept of run %s", charter.Run)
		return j, j.loop(a.signals)
	}

	a.out.Note("attached to run %s; Ctrl-C stops it", charter.Run)
	if o.hostsFrom != "" {
		a.out.Note("taking over -hosts-from %s", o.hostsFrom)
		finder := &hosts.Finder{Script: o.hostsFrom, Guard: a.guard, Note: a.out.Note}
		if a.hostsFrom == "" && runs.IsFolder(o.dir) {
			finder.Dir = o.dir
		}
		j.background.Go(func() { finder.Watch(j.ctx, nil, j.links.hostLists) })
	}
	return j, j.runWithTrace(a.signals)
}

// newCollector returns nil if the results do not go into the project. On another host than the first launcher's, that is the
// working directory.
func (a *attachment) newCollector(o *options) *collector {
	if a.leavesResults {
		return nil
	}

	c := newCollector(o, a.installer(remote.Program{}), a.found.Run)
	c.wanted = a.wanted
	if !a.isOnOrigin() || !runs.IsFolder(c.origin) {
		c.project, _ = os.Getwd() // without one, relative paths fail too
		c.places = nil
	}
	return c
}

// newJob returns a job that follows a.found.
func (a *attachment) newJob(o options, cred runs.Credential, recs runs.Records) *job {
	j := newJob(o, cred, recs, a.out)
	j.charter = a.found.Charter
	j.attached = true
	j.attachedAt = time.Now()
	j.inBackground = a.inBackground
	j.leavesAtHangUp = a.found.Detached && cred.Secret != nil
	j.term = max(j.term, a.found.Term+1)

	// Without a live agent there is no secret, and so nothing to start.
	if cred.Secret == nil {
		j.term = 0
		j.recs = runs.Records{}
		j.joined.client = nil
	}
	return j
}

// adapt changes the job's options for this host and this command line.
func (a *attachment) adapt(o *options) error {
	a.cache = cmp.Or(a.cache, o.cache)
	o.hostsFrom = cmp.Or(a.hostsFrom, o.hostsFrom)
	o.trace = a.trace
	a.out.Merger.Many = o.n > console.MostNamed
	if o.worker.LogFormat == "json" {
		a.out.UseJSON()
	}

	switch {
	case o.audit == "" && a.audit != "":
		return console.Usagef("-audit %s: run %s was started without -audit, so its hosts have no records", a.audit, a.found.Run)
	case o.audit == "", a.audit != "":
		o.audit = a.audit
	case !a.isOnOrigin():
		o.audit = filepath.Base(o.audit)
		a.out.Note("writing the audit to %s", o.audit)
	case !filepath.IsAbs(o.audit):
		o.audit = filepath.Join(o.dir, o.audit)
	}
	return nil
}

func (a *attachment) isOnOrigin() bool {
	return a.found.ThisMachine(context.Background()).IsOrigin(a.found.Charter) // its calls have their own timeouts
}
