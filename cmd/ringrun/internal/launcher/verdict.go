package launcher

import (
	"errors"
	"fmt"
	"slices"
	"syscall"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/jobs"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/life"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/slurm"
)

// A judge derives the exit status from the final states of the workers.
type judge struct {
	*pool
	notices  *notices
	shutdown *shutdown

	// isOutcomeKnown is set at the end, unless hosts that cannot be reached may still be training.
	isOutcomeKnown bool
	// hasOtherCode is set if two workers have loaded different versions of a file.
	hasOtherCode bool
}

// ExitStatus tells users what verdict decides. The help, the manual page and docs/run/stopping.md all take it from here.
const ExitStatus = "The exit status is 0 if at least -min-n peers have finished and no worker has failed, " +
	"or if all workers have left in time after SIGTERM. A worker that exits with an error counts as failed, " +
	"unless -restart allows a replacement and the error came before the end of the last step. " +
	"A worker that is killed or drained does not count as failed. The status is 2 for a mistake on the command line, " +
	"128 plus the number of a signal that ended ringrun (130 for Ctrl-C), and 1 in all other cases. " +
	"An unfinished run has status 0 only if it was asked to stop, and never in a Slurm job. " +
	"The status is also 1 if no host can write the last checkpoint, or if a result cannot be fetched."

// outcome returns the job's result, taking into account what other launchers have seen and which hosts are missing.
func (ju *judge) outcome() error {
	if ju.detached {
		return nil
	}
	if ju.withdrawal != stays {
		return proc.Interrupted(ju.shutdown.stopSignal)
	}
	hasHeardAll := ju.leaveHosts()
	ju.isOutcomeKnown = hasHeardAll || ju.hasFinished() || ju.recorded != nil

	// A stop that has reached only a minority did not end the run.
	wasCutShort := func(w *worker) bool { return w.Part == life.Complete && w.slot.host.toldStop }
	if ju.shutdown.isStopInherited && ju.shutdown.stopSignal != 0 && ju.hasFinished() && !slices.ContainsFunc(ju.workers, wasCutShort) {
		ju.shutdown.stopSignal = 0
		ju.shutdown.wasStopped = false
	}

	switch {
	case !ju.isOutcomeKnown && ju.shutdown.stopSignal != 0:
		return proc.Interrupted(ju.shutdown.stopSignal)
	case !ju.isOutcomeKnown:
		ju.out.Note("the outcome of the run is unknown")
		return console.ExitStatus(1)
	}

	err := ju.verdict()
	if accident := ju.accident(); err == nil && accident != "" {
		ju.out.Note("the job failed: %s", accident)
		err = console.ExitStatus(1)
	}
	if ju.hasOtherCode && err == nil {
		ju.out.Note("the job failed: its workers have run different code")
		err = console.ExitStatus(1)
	}
	if lost := ju.lostSteps(); lost != "" {
		ju.out.Note("the job failed: %s", lost)
		err = console.ExitStatus(1)
	}
	if ju.recorded != nil && *ju.recorded != statusOf(err) {
		ju.out.Note("the launcher that saw the end of the run has exited with status %d, and so does this one", *ju.recorded)
		err = nil
		if *ju.recorded != 0 {
			err = console.ExitStatus(*ju.recorded)
		}
	}

	// A signal that has stopped no worker says nothing about the run.
	hasStopped := slices.ContainsFunc(ju.hosts, func(h *hostSlots) bool { return h.toldStop })
	if hasHeardAll && (hasStopped || !ju.shutdown.wasSignalled) {
		ju.sendAll(agent.Request{Verdict: new(statusOf(err))})
		ju.charter.Mark(jobs.Collected)
	}
	return err
}

// leaveHosts gives up the hosts that are still away at the end. It returns false if one of them may be training.
func (ju *judge) leaveHosts() (hasHeardAll bool) {
	unreached := ju.unreached()
	for _, w := range ju.workers {
		if w.State == life.Running || w.State == life.Waiting {
			w.State = life.Killed
		}
	}
	if len(unreached) == 0 {
		return true
	}

	which := console.Either(len(unreached), "host ", "hosts ") + console.Few(unreached)
	ju.out.Note("%s cannot be reached, and workers there may still be running: ringrun attach %s connects to them again", which, ju.charter.Run)
	return false
}

// verdict returns the result of the job, from which its exit status follows.
func (ju *judge) verdict() error {
	ju.excuseSkips()
	n, slots, allDrained := map[life.State]int{}, 0, true
	for _, w := range ju.workers {
		if !w.replaced {
			n[ju.fate(w.counted())]++
			slots++
			allDrained = allDrained && w.Part == life.Drained && w.State == life.Finished
		}
	}
	isUnfinished := ju.isUnfinished()
	if isUnfinished {
		ju.out.Note("the run has stopped unfinished")
		if ju.run.Skipped {
			ju.notices.end.peers = 0 // the last line must not report the earlier training as the result
		}
	}

	// Slurm takes status 0 for a completed job, and starts the jobs that depend on it.
	switch {
	case ju.shutdown.stopSignal == syscall.SIGTERM && allDrained && ju.shutdown.failure == "" && !slurm.InJob():
		return nil
	case ju.shutdown.stopSignal != 0:
		return proc.Interrupted(ju.shutdown.stopSignal)
	case ju.shutdown.broken, isUnfinished && slurm.InJob():
		return console.ExitStatus(1)
	case (ju.untrained || ju.joinedRunDone) && n[life.Failed] == 0:
		return nil
	case n[life.Failed] > 0:
		ju.out.Note("the job failed: %d of %s failed", n[life.Failed], console.Count(slots, "worker"))
		return console.ExitStatus(1)
	case ju.lostTraining():
		ju.out.Note("the job failed: no worker has finished the last training")
		return console.ExitStatus(1)
	case n[life.Finished]+n[life.Missed] < ju.leastFinished():
		ju.out.Note("the job failed: %s finished, -min-n is %d", console.Count(n[life.Finished], "worker"), ju.opts.worker.MinSize)
		return console.ExitStatus(1)
	case n[life.Killed]+n[life.Dropped]+n[life.Missed]+n[life.Deserted] > 0:
		ju.notices.end.some = fmt.Sprintf("%d of %s finished", n[life.Finished], console.Count(slots, "worker"))
	}
	return nil
}

// leastFinished returns how many of this launcher's workers must finish. If -min-n counts sets, or the peers of other
// launchers too, the peers have enforced it.
func (ju *judge) leastFinished() int {
	if ju.opts.worker.MinSize > ju.opts.n || ju.notices.end.sets != "" {
		return 1
	}
	return ju.opts.worker.MinSize
}

// isUnfinished reports whether the run was stopped before its end, by ringrun stop or by draining its last peers.
func (ju *judge) isUnfinished() bool {
	wasDrained := slices.ContainsFunc(ju.workers, func(w *worker) bool { return w.Part == life.Drained })
	hasStopped := ju.wasEnded() || (wasDrained && !ju.views.others())
	return hasStopped && !ju.run.IsComplete()
}

// fate returns the state of a worker for the verdict.
func (ju *judge) fate(w *worker) life.State {
	// A launcher whose workers have all ended hears of no further steps, only of the end of the run.
	outlived := ju.views.trained > w.LastView || ju.joinedRunDone && w.Part == life.Trains
	if w.WasCutOff && w.Part == life.Trains && w.Training.Number < ju.run.Training {
		outlived = true // the news of its exit has come after that of the next training
	}

	return w.Fate(outlived)
}

// excuseSkips corrects the final states of the workers that Run has refused. Their programs usually exit with that
// error, but the workers have only left the run or missed it.
func (ju *judge) excuseSkips() {
	for _, w := range ju.workers {
		switch {
		case !w.Training.Skips || w.State == life.Running:
		case w.Part == life.Drained:
			w.State = life.Finished
		default:
			w.State = life.Missed
		}
	}
}

// lostTraining reports whether the workers that were to continue have all died, in a later training or before it.
// Workers that have left earlier must not make the job look finished.
func (ju *judge) lostTraining() bool {
	hasSeveral := ju.run.Training > 0 || slices.ContainsFunc(ju.workers, func(w *worker) bool { return w.Training.Skips })
	endedWell := func(w *worker) bool {
		leftEarly := w.Part == life.Drained && ju.run.IsComplete()
		return w.Training.Number == ju.run.Training && w.State == life.Finished && !leftEarly
	}
	return hasSeveral && !slices.ContainsFunc(ju.workers, endedWell)
}

// accident describes how the run has ended if it is unfinished, and nobody has stopped it. Otherwise it returns "". Only
// the last peers count: a worker that was drained long before must not make the end look like an orderly stop.
func (ju *judge) accident() string {
	// Not every program waits for the others after its last step.
	hasCompleted := func(w *worker) bool { return w.State == life.Finished && w.Part == life.Complete }
	if slices.ContainsFunc(ju.workers, hasCompleted) || ju.joinedRunDone || ju.shutdown.stopSignal != 0 {
		return ""
	}

	for _, id := range ju.views.newest() {
		switch w := ju.workerOfPeer(id); {
		case w == nil && ju.lacksJournal():
			return "no host knows how its last peers have ended"
		case w == nil, w.State == life.Missed, ju.run.IsComplete() && ju.views.others():
		case w.Reason == life.Evicted:
			return "its last peers had to leave, although nobody had stopped the run"
		case (w.Reason == life.Removed || w.slot.host.gone) && !ju.views.others():
			return "the hosts of its last peers are no longer listed"
		case w.State == life.Killed && w.slot.host.lostWorkers:
			return "its last peers were lost with their agents"
		case w.State != life.Finished:
			return "its last peers were lost"
		}
	}
	return ""
}

// lacksJournal reports whether a host may have lost its disk before this launcher attached. Its workers then look like
// the peers of another launcher.
func (ju *judge) lacksJournal() bool {
	isBlank := func(h *hostSlots) bool {
		return h.entry.Machine != "" && !slices.ContainsFunc(ju.workers, func(w *worker) bool { return w.slot.host == h })
	}
	hasGap := slices.ContainsFunc(ju.workers, func(w *worker) bool { return w.isUnknown })
	return ju.attached && !ju.run.IsComplete() && (hasGap || slices.ContainsFunc(ju.hosts, isBlank))
}

// statusOf returns the exit status for a result of verdict.
func statusOf(err error) int {
	if signal, ok := errors.AsType[proc.Interrupted](err); ok {
		return 128 + int(signal)
	}
	status, _ := errors.AsType[console.ExitStatus](err)
	return int(status)
}
