// Package launcher implements "ringrun PROG", the counterpart of torchrun: it places workers on hosts, has an
// agent on each host start them, replaces those that die, prints how the group changes, and returns the exit
// status. It takes no part in the training or in the peers' agreement on views.
//
//	options.go              what the user has asked for, and what has been found out since
//	parse.go, config.go     the command line, and the file of -config
//	launch.go               from the options to a job that runs
//	dial.go, network.go     an agent on each host, and the address at which others reach the host
//	job.go, timers.go       the event loop: every event of a run passes job.handle
//	report.go, trainings.go the events that workers report; package life says what they mean for a worker
//	pool.go, worker.go      the workers: their IDs and environment
//	fixed.go, range.go      starting all ranks of a script for torchrun again, on the same hosts or on others
//	comeback.go             finding the run again that has gone on without this host
//	attach.go, again.go     ringrun attach, and a command that finds the run that it has started before
//	charter.go, program.go, fetch.go   the options and the files that such a launcher gets from the hosts
//	results.go, written.go  the results that lie on other hosts
//	visit.go                asking a host for files, without a second ssh session
//	unsaved.go              the last checkpoint
//	code.go                 the run's code, for agents that start later
//	deaths.go               proofs of death, for peers that are paused
//	data.go                 the files that a Go program reads on other hosts
//	stderr.go               the line of a worker's output that explains its exit
//	survey.go               what ringbench needs to know of a run before it starts
//	signals.go, detach.go   leaving a run that goes on
//
// Each duty of the event loop has a type of its own:
//
//	notices    notices.go, views.go, repeats.go   messages for the user
//	announcer  announce.go                        news for workers that have no peer to learn it from
//	joinedRun  join.go                            the run of another launcher
//	shutdown   stop.go                            ending the workers
//	measurer   measured.go                        the runs of ringbench report
//	starter    startup.go                         starting a worker, and a new run
//	scheduler  restart.go, hosts.go, adopt.go     keeping the slots filled
//	links      links.go, reading.go               connections to agents, and hosts that are away
//	watchdog   watchdog.go                        workers that hang, and long pauses
//	judge      verdict.go                         the exit status
package launcher

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"syscall"

	"github.com/urfave/cli/v3"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/jobs"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/ownfiles"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/python"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/remote"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/membership/input"
)

// run is the action of ringrun without a sub-command: it parses the options and runs one job.
func run(ctx context.Context, c *cli.Command, o *options) error {
	if err := o.parse(c, os.Args[1:]); err != nil {
		return err
	}
	if err := o.openTotals(); err != nil {
		return err
	}
	defer o.totals.Close() // harmless if there is none
	if o.isMeasured() {
		scratch := o.divertCheckpoints()
		defer os.RemoveAll(scratch)
		if err := o.confine(scratch); err != nil {
			return err
		}
	}

	out := o.printer()
	ownfiles.Guard(out.Note)
	if o.misplaced != "" {
		out.Note("starting only one worker: %s comes after %s, so it is passed to that program; put ringrun's options before the program", o.misplaced, o.prog)
	}
	if names := torchrunVariables(os.Environ()); len(names) > 0 {
		out.Note("ignoring %s: torchrun reads its options from such variables, but ringrun needs them on the command line", console.Few(names))
	}
	for _, note := range o.ignoredVariables(os.Getenv) {
		out.Note("%s", note)
	}
	if o.recorded.torn != "" {
		out.Note("-replay: %s; later steps may not match the recorded run bit for bit", o.recorded.torn)
	}

	o.logins = remote.NewLogins(out, true)
	defer o.logins.Close()
	return exitWith(out, runAttempts(ctx, *o, out))
}

// exitWith prints what has been held back, and returns a launcher's result as that of its command.
func exitWith(out *console.Printer, err error) error {
	out.Merger.Flush()
	out.ReportLost(true)
	if sig, ok := errors.AsType[proc.Interrupted](err); ok {
		return console.ExitStatus(128 + int(sig))
	}
	return out.Ends(err)
}

// runJob finds the run's secret and hosts, starts an agent on each, and runs the job to its end.
func runJob(ctx context.Context, o options, out *console.Printer) error {
	prog, err := remote.FindProgram(o.prog, o.args)
	if err != nil {
		return err
	}
	o.code = cmp.Or(o.code, newRunCode())
	o.script = prog.Script
	if o.script != nil {
		o.script.Omit = o.ownFiles()
		o.script.Ringrun = python.Build()
	}
	prog.Data = o.dataOf(prog)
	ctx, signals := proc.Signals(ctx)
	recs := runs.OpenRecords()
	back := newComeback(&o, recs)
	cred, noCred := o.meetNodes(ctx, recs, out.Note)
	if noCred != nil && !back.recorded() { // with a record, a ticket that has expired does no harm
		return noCred
	}
	if o.step != nil && o.step.Rank == 0 {
		withdraw, err := o.step.Tell("", cred.Secret)
		if err != nil {
			return fmt.Errorf("write the file through which the other tasks of the Slurm step find the run: %w", err)
		}
		defer withdraw()
	}
	g, err := proc.StartGuard()
	if err != nil {
		return err
	}
	defer g.Close()
	var script *hosts.Finder
	if o.hostsFrom != "" {
		script = &hosts.Finder{Script: o.hostsFrom, Guard: g, Note: out.Note}
		if err := o.firstHosts(ctx, script); err != nil {
			return err
		}
	}
	audit, err := openAudit(o.audit)
	if err != nil {
		return err
	}
	defer audit.file.Close() // harmless if there is none
	// The workers' records also show whether a replay has the same samples.
	if o.audit != "" || o.recorded.samples != nil {
		o.worker.Audit = runs.RandomHex(4)
	}
	o.worker.Trace = o.trace.File != ""
	x := newDialer(&o, &remote.Installer{Prog: prog, Cache: o.cache, Guard: g, Out: out, Logins: o.logins})
	if o.roster != nil {
		if err := o.roster.choose(ctx, x); err != nil {
			return err
		}
	}
	out.Merger.Many = o.n > console.MostNamed
	earlier := &attachment{guard: g, logins: o.logins, out: out, signals: signals, cache: o.cache, audit: o.audit, hostsFrom: o.hostsFrom, trace: o.trace}
	hasEarlier, err := x.connect(ctx, earlier)
	if err != nil {
		return o.connectFailed(ctx, err, out)
	}
	if hasEarlier {
		return earlier.followEarlier(&o)
	}
	found, err := back.find(ctx, &o, &cred, x.conns, out)
	if err == nil && !found {
		err = noCred
	}
	if err != nil {
		x.close()
		return err
	}
	run := cred.Run()
	if why := runs.NoBoxes(run); why != "" {
		out.Note("no black boxes will be recorded for ringrun autopsy: %s; if ringrun was once run with sudo, that directory may belong to root: chown it", why)
	}
	j := newJob(o, cred, recs, out)
	j.audit, j.conns, j.comeback = audit, x.conns, back
	j.charter = o.newCharter(cred)
	if j.charter.ID != "" { // other jobs belong to a command that only measures, or to one task of srun
		j.collector = newCollector(&o, earlier.installer(remote.Program{}), run)
	}
	j.scheduler.startAgent = func(ctx context.Context, h hosts.Host, _ jobs.Host) (*agent.Conn, error) { return x.lateHost(ctx, h) }
	if script != nil {
		j.background.Go(func() { script.Watch(j.ctx, o.found, j.links.hostLists) })
	}
	if o.roster != nil {
		j.opts.recalls = o.roster.watch(j, x)
	}
	err = j.runWithTrace(signals)
	dir, noHome := runs.BoxFolder(run)
	if err != nil && noHome == nil && !j.shutdown.wasRecalled && !errors.As(err, new(proc.Interrupted)) && ownfiles.Get(func() bool { return runs.IsFolder(dir) }) {
		out.Note("ringrun autopsy %s shows what happened", run)
	}
	return j.restartAfter(err)
}

// ownFiles returns the absolute paths of what belongs to the run on this host, and not to the program.
func (o *options) ownFiles() (all []string) {
	for _, name := range []string{o.worker.Checkpoint.Dir, o.output, o.audit, o.trace.File, o.secretFile} {
		name, _ = input.Path(name) // without a home folder nothing is in it
		if path, err := filepath.Abs(name); name != "" && err == nil {
			all = append(all, path)
		}
	}
	return all
}

// runWithTrace is loop, and records the timeline of -trace meanwhile.
func (j *job) runWithTrace(signals <-chan syscall.Signal) (err error) {
	if o := &j.opts; o.trace.File != "" && (o.step == nil || o.step.Rank == 0) {
		j.trace, err = runs.NewRecorder(context.Background(), runs.ClientOf(j.cred), o.trace.File, o.trace.TraceLimits)
		if err != nil {
			return fmt.Errorf("-trace: %w", err)
		}
		defer endTrace(j.trace, j.out)
	}
	return j.loop(signals)
}

func endTrace(r *runs.Recorder, out *console.Printer) {
	ctx, cancel := context.WithTimeout(context.Background(), runs.RecordFarewell)
	defer cancel()
	r.Wait(ctx)
	if err := r.Close(out); err != nil {
		out.Note("-trace: %v", err)
	}
}

// pointToDoctor appends the ringrun doctor command line to an error from starting on other hosts.
func pointToDoctor(err error, all []hosts.Host) error {
	if how := hosts.DoctorCall(all); how != "" && !errors.As(err, new(proc.Interrupted)) {
		return fmt.Errorf("%w (%s gives details)", err, how)
	}
	return err
}

// A Driver lets another command, such as ringrun chaos, observe a job on this host. The job calls its methods
// synchronously from the event loop.
type Driver interface {
	Starts(s *agent.Start) error // may change how a worker starts
	Started(worker int, p proc.Process)
	Heard(worker int, e event.Event)
	Ended(worker int, e agent.Event)
}

// A Driven is a job on this host that has a Driver.
type Driven struct {
	Driver  Driver
	Command []string
	Worker  elastic.Config
	// Workers and Restarts are the values of -n and -restart.
	Workers, Restarts int
	// Accumulate is the value of -accumulate, or 0 without -elastic.
	Accumulate int
	// Sizes may send new numbers of slots. Workers start in the added ones.
	Sizes <-chan int
}

// Drive runs a job, and returns when its last worker has exited.
func Drive(ctx context.Context, out *console.Printer, d Driven) error {
	n := d.Workers
	o := options{
		request:   request{prog: d.Command[0], args: d.Command[1:], driver: d.Driver, sizes: d.Sizes},
		placement: placement{worker: d.Worker, n: n, hosts: []hosts.Host{{Name: "localhost", Slots: n, Local: true}}, place: make([]int, n)},
	}
	o.settings().Defaults()
	o.restart = d.Restarts
	o.rankGrace = o.worker.Grace
	if d.Accumulate > 0 {
		o.env = append(o.env, elasticEnv+strconv.Itoa(d.Accumulate))
	}
	return runJob(ctx, o, out)
}

// noHooks is the Driver of a job that has none.
type noHooks struct{}

func (noHooks) Starts(*agent.Start) error { return nil }

func (noHooks) Started(int, proc.Process) {}
func (noHooks) Heard(int, event.Event)    {}
func (noHooks) Ended(int, agent.Event)    {}
