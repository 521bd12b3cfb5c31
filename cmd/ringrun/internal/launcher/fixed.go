package launcher

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/life"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/ranks"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
)

// A script for torch.distributed or Horovod has fixed ranks, which its peers report. No worker of such a job is replaced
// alone. As under torchrun, the loss of one ends all, and -max-restarts starts all again. The launcher does not notice the
// deaths that -recover mends; see package ranks.

// An attempt is what a job takes over from the one before it. The zero value is that of the first job.
type attempt struct {
	restarts int
	firstRun string   // the name of the first job's run
	pastJobs []string // the IDs of the jobs that this launcher has seen end
	code     *runCode

	// If the run has several launchers, they meet again in the same way.
	cred        runs.Credential
	joinedAt    []string
	founderPort int
	seat        ranks.Seat
	same        []string // the options that all peers share
}

// isRestart reports whether this launcher has run the workers before.
func (a attempt) isRestart() bool { return a.firstRun != "" }

// A restart is the result of a job whose workers are all to start again.
type restart struct{ next attempt }

func (restart) Error() string { return "the workers start again" }

// runAttempts runs jobs until one needs no restart.
func runAttempts(ctx context.Context, o options, out *console.Printer) error {
	switch {
	case o.hostRange != nil && o.endpoint != "":
		return runAmongNodes(ctx, o, out)
	case o.hostRange != nil:
		return runOnList(ctx, o, out)
	}

	for {
		err := runJob(ctx, o, out)
		again, ok := errors.AsType[restart](err)
		if !ok {
			return err
		}
		o.attempt = again.next
	}
}

// grace returns how long the workers have to exit after a signal.
func (p *pool) grace() time.Duration {
	if p.run.Fixed || p.run.Resizes {
		return p.opts.rankGrace
	}
	return p.opts.worker.Grace
}

// timeToSave is grace for workers that may have to end a long step and write the last checkpoint.
func (p *pool) timeToSave() time.Duration {
	if c := &p.opts.worker; c.Patient && c.Checkpoint.Dir != "" && !p.run.Fixed {
		return agent.LongestPatience
	}
	return p.grace()
}

// checkRanks ends a job that has lost a fixed rank.
func (sd *shutdown) checkRanks() {
	lost := slices.IndexFunc(sd.workers, sd.isLostRank)
	isFixed := sd.run.Fixed || (sd.opts.hostRange != nil && !sd.untrained)
	if !isFixed || sd.stopping() || lost < 0 {
		return
	}

	// A rank that fails may take longer to exit than the ranks that notice its failure.
	w := sd.workers[lost]
	rank, _, _ := sd.place(w)
	if culprit, ok := ranks.LostRank(w.Why); ok && w.Reason < life.Asked {
		rank = culprit
	}

	sd.out.Merger.Flush()
	switch o := &sd.opts; {
	case o.hostRange != nil && w.Reason != life.Asked:
		sd.fail("rank %d has ended, so all ranks end", rank)
	case w.Reason >= life.Asked:
		sd.fail("rank %d was asked to end, so the run stops unfinished", rank)
	case o.recover:
		sd.fail("rank %d has ended, and -recover has no spare copy of its process to take over, so all ranks end", rank)
	case o.mostRestarts > 0:
		sd.fail("rank %d has ended, so all ranks end; with -recover, a killed rank is replaced without restarting the other ranks", rank)
	default:
		sd.fail("rank %d has ended, so all ranks end, as under torchrun. "+
			"Use -recover to replace a killed rank while the other ranks keep their state, or -max-restarts N to restart all ranks", rank)
	}
}

// isLostRank reports whether a worker has ended before the run, or without seeing the ranks of other launchers end.
func (sd *shutdown) isLostRank(w *worker) bool {
	if w.State == life.Finished {
		return !w.Joined || w.Reason >= life.Asked || (w.Why != "" && sd.opts.hasOtherLaunchers())
	}
	return w.State > life.Finished && !w.isUnknown
}

// restartAfter returns a restart if a job that has ended with err is to have one, and otherwise err.
func (j *job) restartAfter(err error) error {
	o := &j.opts
	if o.hostRange != nil {
		return j.endRound(err)
	}

	wasAsked := slices.ContainsFunc(j.workers, func(w *worker) bool { return w.Reason >= life.Asked })
	hasBegun := slices.ContainsFunc(j.workers, func(w *worker) bool { return w.Called })
	if err == nil || j.shutdown.stopSignal != 0 || wasAsked || (hasBegun && !j.run.Fixed) || o.restarts >= o.mostRestarts {
		return err
	}

	next := j.nextAttempt()
	next.restarts++
	if o.hasOtherLaunchers() {
		next.cred, next.joinedAt, next.seat = j.cred, o.join, o.seat
		next.founderPort, next.same = j.workers[0].slot.port, o.worker.Environ()
	}
	j.out.Note("restart %d of %d: all ranks start again, and keep only what the script itself has saved", next.restarts, o.mostRestarts)
	return restart{next}
}

// nextAttempt returns what any job that follows this one takes over.
func (j *job) nextAttempt() attempt {
	o := &j.opts
	return attempt{restarts: o.restarts, firstRun: cmp.Or(o.firstRun, j.cred.Run()), code: o.code, pastJobs: append(o.pastJobs, j.charter.ID)}
}

// recoverEnv returns the variable that makes Python keep a spare; see sitecustomize.py.
func (o *options) recoverEnv() []string {
	if !o.recover {
		return nil
	}
	return []string{"RINGRUN_RECOVER=1"}
}

// tellRanks says how the ranks of other launchers come, in place of how to add a peer.
func (n *notices) tellRanks(addr string) {
	o := &n.opts
	missing := o.seat.Size - o.n
	if missing <= 0 || o.step != nil || o.hostRange != nil {
		return
	}

	how := fmt.Sprintf("ringrun ticket %s prints a ticket, and ringrun -n %d -join TICKET … starts them on another host", addr, o.n)
	if o.endpoint != "" {
		how = "their launchers need this run's secret, from a shared home directory, RINGRUN_SECRET or -secret-file"
	}
	n.out.Note("listening at %s for %s: %s", addr, console.Count(missing, "more rank"), how)
}
