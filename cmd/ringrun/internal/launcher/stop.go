package launcher

import (
	"fmt"
	"slices"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/slurm"
	"golang.org/x/sys/unix"
)

// How a job ends. On a signal or a failure the launcher passes the signal on or sends SIGTERM, sends SIGKILL after
// the grace period, and at last kills their agents.
// verdict derives the exit status from the workers' final states.

// A stage is the progress of the shutdown. Each stage between the first and the last has a deadline.
type stage int

const (
	going       stage = iota // normal operation
	gathering                // with -detach: all workers listen, but are not yet in one view
	terminating              // the workers were asked to end
	killing                  // the workers were sent SIGKILL
	givenUp                  // their agents were killed; the job waits no longer
)

// fail ends the job as a whole.
func (j *job) fail(format string, args ...any) {
	if !j.broken {
		j.broken = true
		j.failure = fmt.Sprintf(format, args...)
		j.out.Note("%s", j.failure)
	}
	j.stop(syscall.SIGTERM)
}

// echoTime is for how long another SIGTERM or SIGHUP counts as the same signal: a shutdown sends several.
const echoTime = 3 * time.Second

// interrupt handles a signal. The first, of any kind, drains the workers between two steps; a second kills them.
func (j *job) interrupt(s syscall.Signal) {
	// A detached run does not depend on a terminal, nor on the host of its launcher.
	if j.inBackground || (j.leavesAtHangUp && s == syscall.SIGHUP) {
		j.detach()
		return
	}

	isFirst := !j.wasSignalled
	j.wasSignalled = true
	switch {
	case j.stopSignal == 0:
	case isFirst && j.isStopInherited:
		return
	case s != syscall.SIGINT && j.stopSignal != syscall.SIGINT && time.Since(j.stopSignalAt) < echoTime:
		if s == syscall.SIGTERM { // of two signals that are pending together, SIGHUP arrives first
			j.stopSignal = s
		}
		return
	default:
		j.isHurried = true
		j.kill()
		return
	}
	j.stopSignal, j.stopSignalAt = s, time.Now()
	j.out.Note("%s: %s; a second signal kills this launcher's workers at once", signalName(s), j.notices.whatIsKept())
	j.stop(s)
}

func signalName(s syscall.Signal) string {
	if s == syscall.SIGINT {
		return "Ctrl-C"
	}
	return unix.SignalName(s)
}

// stop sends all workers a signal and starts the grace period.
func (j *job) stop(s syscall.Signal) {
	if j.opts.isMeasured() {
		s = syscall.SIGKILL // see measured.go
	}
	j.dropUnstarted()

	// A host that is catching up may turn out to have finished long ago; see spreadStop.
	for _, h := range j.hosts {
		if h.conn != nil && !h.catchingUp {
			h.conn.Send(agent.Request{Signal: s, Stop: &agent.Stop{Signal: j.stopSignal, Failure: j.failure}})
		}
	}
	for _, w := range j.workers {
		if w.conn != nil && !w.slot.host.catchingUp {
			w.stoppedVia = w.conn
		}
	}

	if !j.stopping() {
		j.stage = terminating
		j.stoppedAt = time.Now()
		j.waited = 0
		j.deadline.Reset(j.grace())
	}
}

// deadlinePassed advances to the next stage.
func (j *job) deadlinePassed() {
	switch {
	case j.stopping() && j.awaitsContact():
		j.deadline.Reset(linkTick)
	case j.stopping():
		j.kill()
	case j.stage == gathering:
		j.fail("the workers have not formed a group within %v", console.Round(detachWait+j.maxStartupDelay()))
	}
}

// awaitsContact reports whether the shutdown waits only for hosts that have not got its signal, and may yet.
func (j *job) awaitsContact() bool {
	isLate := func(w *worker) bool { return w.state == running && w.slot.host.toldStop && !w.slot.host.isCutOff() }
	isCatchingUp := slices.ContainsFunc(j.hosts, func(h *hostSlots) bool { return h.catchingUp })
	unreached := j.unreached()
	if (len(unreached) == 0 && !isCatchingUp) || j.isHurried || time.Since(j.stoppedAt) > farewellTime || slices.ContainsFunc(j.workers, isLate) {
		return false
	}

	if len(unreached) > 0 {
		j.tellWaits(unreached)
	}
	return true
}

// kill kills the workers. Called again, it kills their agents and gives the workers up.
func (j *job) kill() {
	if j.stage < killing {
		j.stage = killing
		j.out.Note("killing %s%s", console.Count(j.remaining(), "worker"), j.notices.whatIsLost())
		j.sendAll(agent.Request{Signal: syscall.SIGKILL})
		j.deadline.Reset(proc.KillGrace + j.maxStartupDelay())
		return
	}
	j.stage = givenUp
	for _, c := range j.conns {
		c.Kill()
	}
}

// ExitStatus tells users what verdict decides. The help, the manual page and docs/running.md all take it from here.
const ExitStatus = "The exit status is 0 if at least -min-n peers have finished and no worker has failed, " +
	"or if all workers have left in time after SIGTERM. A worker that exits with an error counts as failed, " +
	"unless -restart allows a replacement and the error came before the end of the last step. " +
	"A worker that is killed or drained does not count as failed. The status is 2 for a mistake on the command line, " +
	"128 plus the number of a signal that ended ringrun (130 for Ctrl-C), and 1 in all other cases. In a Slurm job, " +
	"a run that was stopped before its end never has status 0."

// verdict returns the result of the job, from which its exit status follows.
func (j *job) verdict() error {
	j.excuseSkips()
	n, slots, allDrained := map[state]int{}, 0, true
	for _, w := range j.workers {
		if !w.replaced {
			n[j.fate(w.counted())]++
			slots++
			allDrained = allDrained && w.part == drained && w.state == finished
		}
	}
	isUnfinished := j.isUnfinished()
	if isUnfinished {
		j.out.Note("the run has stopped unfinished")
		if j.trainings.skipped {
			j.notices.end.peers = 0 // the last line must not report the earlier training as the result
		}
	}

	// Slurm takes status 0 for a completed job, and starts the jobs that depend on it.
	switch {
	case j.stopSignal == syscall.SIGTERM && allDrained && !slurm.InJob():
		return nil
	case j.stopSignal != 0:
		return proc.Interrupted(j.stopSignal)
	case j.broken, isUnfinished && slurm.InJob():
		return console.ExitStatus(1)
	case (j.untrained || j.joinedRunDone) && n[failed] == 0:
		return nil
	case n[failed] > 0:
		j.out.Note("the job failed: %d of %s failed", n[failed], console.Count(slots, "worker"))
		return console.ExitStatus(1)
	case j.lostTraining():
		j.out.Note("the job failed: no worker has finished the last training")
		return console.ExitStatus(1)
	case n[finished]+n[missed] < j.leastFinished():
		j.out.Note("the job failed: %s finished, -min-n is %d", console.Count(n[finished], "worker"), j.opts.worker.MinSize)
		return console.ExitStatus(1)
	case n[killed]+n[dropped]+n[missed]+n[deserted] > 0:
		j.notices.end.some = fmt.Sprintf("%d of %s finished", n[finished], console.Count(slots, "worker"))
	}
	return nil
}

// leastFinished returns how many of this launcher's workers must finish. If -min-n counts sets, or the peers of other
// launchers too, the peers have enforced it.
func (j *job) leastFinished() int {
	if j.opts.worker.MinSize > j.opts.n || j.notices.end.sets != "" {
		return 1
	}
	return j.opts.worker.MinSize
}

// isUnfinished reports whether the run was stopped before its end, by ringrun stop or by draining its last peers.
func (j *job) isUnfinished() bool {
	wasDrained := slices.ContainsFunc(j.workers, func(w *worker) bool { return w.part == drained })
	hasStopped := j.comeback.ended || (wasDrained && !j.views.others())
	return hasStopped && !j.isComplete()
}

// fate returns the state of a worker for the verdict. A worker that failed in a step which the others then finished
// counts as killed, whether or not the run lasted long enough for its replacement to join. An error after the last
// step stays a failure: the worker may have been saving the result.
func (j *job) fate(w *worker) state {
	// A launcher whose workers have all ended hears of no further steps, only of the end of the run.
	outlived := j.views.trained > w.lastView || j.joinedRunDone && w.part == training
	if w.wasCutOff && w.part == training && w.training.number < j.trainings.number {
		outlived = true // the news of its exit has come after that of the next training
	}

	if w.state == failed && outlived && (w.mayBeReplaced || w.wasInMinority()) {
		return killed
	}
	return w.state
}

// hostLeaves handles an agent that has received SIGTERM and is draining its workers. Under Slurm that ends
// the whole job.
func (j *job) hostLeaves(h *hostSlots) {
	c := h.conn
	c.Leaving = true
	switch {
	case j.stopping():
	case c.Host.Via == hosts.ViaSlurm && !h.catchingUp:
		j.interrupt(syscall.SIGTERM)
	default:
		j.out.Note("host %s: its agent has received SIGTERM, so its workers leave the run", c.Host.Name)
	}
	for _, w := range j.workers {
		if w.conn == c && !w.exited {
			w.ask(asked)
		}
	}
}
