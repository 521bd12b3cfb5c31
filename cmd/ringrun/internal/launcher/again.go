package launcher

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/jobs"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/slurm"
)

// A command that is started again, as by systemd after a reboot, must not begin a second run beside its first. So a
// command with -checkpoint asks its hosts for a job with that folder, and attaches to it if there is one.

// identity returns jobs.Charter.Checkpoint and Command. They are empty if the command does not look for an earlier job:
// Slurm ends the workers with their job, and launchers that join a run share its folder.
func (o *options) identity() (checkpoint, command string) {
	checkpoint = o.worker.Checkpoint.Dir
	if checkpoint == "" || o.driver != nil || len(o.join) > 0 || o.nodes > 1 || o.hostRange != nil || slurm.InJob() {
		return "", ""
	}

	if !filepath.IsAbs(checkpoint) && !strings.HasPrefix(checkpoint, "~") {
		checkpoint = filepath.Join(o.workingDir(), checkpoint)
	}
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %q %q %q", os.Args[1:], o.prog, o.args, o.env))
	return filepath.Clean(checkpoint), hex.EncodeToString(sum[:])
}

// findEarlier sets a.found to the earlier job that this command must follow, and reports whether there is one.
// conns are the connections to the command's hosts, or nil if not all could be reached.
func (a *attachment) findEarlier(ctx context.Context, o *options, conns []*agent.Conn) (bool, error) {
	checkpoint, command := o.identity()
	if checkpoint == "" || ctx.Err() != nil {
		return false, nil
	}
	all, err := a.askForEarlier(ctx, o, conns, jobs.Query{Checkpoint: checkpoint})

	// Runs on different data may share the folder. The workers' lock keeps out a second run on the same data.
	isOfOtherCommand := func(f jobs.Found) bool { return f.Live && f.Command != command }
	if i := slices.IndexFunc(all, isOfOtherCommand); i >= 0 {
		a.out.Note("run %s, which another command has started, is still using -checkpoint %s: "+
			"follow it with ringrun attach %[1]s, where Ctrl-C stops it", all[i].Run, o.worker.Checkpoint.Dir)
	}
	all = slices.DeleteFunc(all, isOfOtherCommand)
	if err != nil || len(all) == 0 {
		return false, err
	}

	// The job may live on hosts that this command does not begin with.
	if newest := all[0]; !newest.Live && !newest.Collected && newest.Command == command && o.hostsFrom != "" {
		all[0] = a.refresh(ctx, newest, conns)
	}
	a.found = all[max(slices.IndexFunc(all, func(f jobs.Found) bool { return f.Live }), 0)]

	switch f := a.found; {
	case f.Live:
		return true, nil
	case f.Collected, f.Command != command, f.Format != jobs.Format, o.detach:
		return false, nil
	}

	// A run that has ended unfinished resumes from its checkpoint. Only its last records for the audit are still needed.
	return a.found.Finished || (o.audit != "" && conns != nil), nil
}

// askForEarlier returns the matching jobs of the command's hosts, the newest first.
func (a *attachment) askForEarlier(ctx context.Context, o *options, conns []*agent.Conn, query jobs.Query) ([]jobs.Found, error) {
	answers, err := forAll(ctx, conns, func(ctx context.Context, _ int, c *agent.Conn) ([]jobs.Found, error) {
		return c.Find(ctx, query)
	})
	all := slices.Concat(answers...)
	if conns == nil {
		all, _ = a.search(ctx, o.hosts, nil, query) // the caller has an error for the hosts that do not answer
	}
	if o.hostsFrom != "" {
		all = append(all, jobs.Find(ctx, query)...)
	}
	return slices.DeleteFunc(jobs.Merge(all), func(f jobs.Found) bool { return slices.Contains(o.pastJobs, f.ID) }), err
}

// followEarlier follows that job to its end. If it had ended unfinished or been stopped before, a new job follows.
func (a *attachment) followEarlier(o *options) error {
	f := a.found
	switch {
	case o.detach:
		a.out.Note("this command has started run %s before, and it is still running; ringrun attach %[1]s follows it", f.Run)
		return nil
	case f.Live:
		a.out.Note("this command has started run %s before, and it is still running: following that run instead of starting another", f.Run)
	default:
		a.out.Note("this command has started run %s before, which has ended without a launcher", f.Run)
	}

	j, err := a.follow()
	if j == nil || !j.judge.isOutcomeKnown || j.shutdown.wasSignalled {
		return err
	}
	if j.shutdown.wasStopped || (!f.Live && !j.run.IsComplete()) {
		a.out.Note("run %s is over, and a new run begins", f.Run)
		next := o.attempt
		next.pastJobs = append(next.pastJobs, f.ID)
		return restart{next}
	}
	return err
}
