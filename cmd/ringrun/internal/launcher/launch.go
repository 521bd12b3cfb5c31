// Package launcher runs one job from its start to the exit status: it places workers on hosts,
// starts, replaces and ends them, and tells what becomes of their group.
//
//	options.go, config.go   what the user wants
//	launch.go, reach.go     from there to an agent on each host
//	job.go                  the loop: every event of a run passes handle
//	pool.go, worker.go      the workers: who they are, and what has become of each
//	startup.go, join.go     the start, and a run that others have founded
//	report.go, views.go     what workers tell of their group
//	notices.go              what of it the user hears
//	hosts.go, restart.go    who runs where, and who takes the place of the dead
//	stop.go                 the end
package launcher

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/remote"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/timeline"
	"github.com/urfave/cli/v3"
)

// run is what the ringrun command does.
func run(ctx context.Context, c *cli.Command, o *options) error {
	if err := o.parse(c, os.Args[1:]); err != nil {
		return err
	}
	out := o.printer()
	if o.misplaced != "" {
		out.Note("one worker starts: %s stands behind %s and is for that program; options of ringrun stand before it", o.misplaced, o.prog)
	}
	err := runJob(ctx, *o, out)
	out.Merger.Flush()
	out.TellLost(true)
	var sig proc.Interrupted
	if errors.As(err, &sig) {
		return console.ExitStatus(128 + int(sig))
	}
	return out.Ends(err)
}

func runJob(ctx context.Context, o options, out *console.Printer) error {
	prog, err := remote.FindProgram(o.prog)
	if err != nil {
		return err
	}
	ctx, signals := proc.Signals(ctx)
	recs := runs.OpenRecords()
	cred, err := o.credential(ctx, recs, out.Note)
	if err != nil {
		return err
	}
	if o.step != nil && o.step.Rank == 0 {
		withdraw, err := o.step.Tell("", cred.Secret)
		if err != nil {
			return fmt.Errorf("the other tasks of the Slurm step: %w", err)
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
		if err := o.settle(ctx, script); err != nil {
			return err
		}
	}
	run := cred.Run()
	if why := runs.NoBoxes(run); why != "" {
		out.Note("there will be nothing for ringrun autopsy: %s; after a sudo ringrun that folder may belong to root: chown it", why)
	}
	out.Merger.Many = o.n > console.MostNamed
	audit, err := openAudit(o.audit)
	if err != nil {
		return err
	}
	defer audit.close()
	o.worker.Audit, o.worker.Trace = audit.name, o.trace.File != ""
	x := &dialer{opts: &o, out: out, installer: &remote.Installer{Prog: prog, Cache: o.cache, Guard: g, Out: out}}
	if err := x.connect(ctx); err != nil {
		return pointToDoctor(err, o.hosts)
	}
	j := newJob(o, cred, recs, out)
	j.audit, j.conns, j.reach = audit, x.conns, x.lateHost
	if script != nil {
		j.dialers.Go(func() { script.Watch(j.life, o.found, j.lists) })
	}
	if o.trace.File != "" && (o.step == nil || o.step.Rank == 0) {
		if j.trace, err = startTrace(cred, o.trace); err != nil {
			return fmt.Errorf("-trace: %w", err)
		}
		defer endTrace(j.trace, out)
	}
	err = j.run(signals)
	dir, nowhere := runs.BoxFolder(run)
	if err != nil && nowhere == nil && !errors.As(err, new(proc.Interrupted)) && runs.IsFolder(dir) {
		out.Note("ringrun autopsy %s tells what happened", run)
	}
	return err
}

func startTrace(cred runs.Credential, o timeline.TraceOptions) (*timeline.Recorder, error) {
	a, err := runs.ClientOf(cred)
	if err != nil {
		return nil, err
	}
	return timeline.NewRecorder(context.Background(), a, o.File, o.Limits)
}

func endTrace(r *timeline.Recorder, out *console.Printer) {
	ctx, cancel := context.WithTimeout(context.Background(), timeline.RecordFarewell)
	defer cancel()
	r.Wait(ctx)
	if err := r.Close(out); err != nil {
		out.Note("-trace: %v", err)
	}
}

// pointToDoctor adds to an error of a start on other hosts which command tells more.
func pointToDoctor(err error, all []hosts.Host) error {
	var sig proc.Interrupted
	if how := hosts.DoctorCall(all); how != "" && !errors.As(err, &sig) {
		return fmt.Errorf("%w (%s tells more)", err, how)
	}
	return err
}
