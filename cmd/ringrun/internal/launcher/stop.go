package launcher

import (
	"cmp"
	"fmt"
	"slices"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/life"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"golang.org/x/sys/unix"
)

// A shutdown ends a job early. On a signal or a failure it passes the signal on or sends SIGTERM, sends SIGKILL after the
// grace period, and at last kills the agents.
type shutdown struct {
	*pool
	notices *notices

	stage     stage
	deadline  *time.Timer // fires when the stage has taken too long
	stoppedAt time.Time   // when the shutdown began

	stopSignal   syscall.Signal // that began it, or 0
	stopSignalAt time.Time
	wasSignalled bool // this launcher itself has received a signal
	isHurried    bool // and a second one

	broken  bool   // the job as a whole has failed
	failure string // the reason for that, or why stopSignal was no request

	wasRecalled bool // that reason came from options.recalls

	isStopInherited bool // another launcher has begun the shutdown
	wasStopped      bool // it did so before this launcher came
}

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
func (sd *shutdown) fail(format string, args ...any) {
	if !sd.broken {
		sd.broken = true
		sd.failure = fmt.Sprintf(format, args...)
		sd.out.Note("%s", sd.failure)
	}
	sd.stop(syscall.SIGTERM)
}

// echoTime is for how long another SIGTERM or SIGHUP counts as the same signal: a shutdown sends several.
const echoTime = 3 * time.Second

// interrupt handles a signal. The first, of any kind, drains the workers between two steps; a second kills them.
func (sd *shutdown) interrupt(s syscall.Signal) {
	isFirst := !sd.wasSignalled
	sd.wasSignalled = true
	switch {
	case sd.stopSignal == 0:
	case isFirst && sd.isStopInherited:
		return
	case s != syscall.SIGINT && sd.stopSignal != syscall.SIGINT && time.Since(sd.stopSignalAt) < echoTime:
		if s == syscall.SIGTERM { // of two signals that are pending together, SIGHUP arrives first
			sd.stopSignal = s
		}
		return
	default:
		sd.isHurried = true
		sd.kill()
		return
	}
	sd.stopSignal, sd.stopSignalAt = s, time.Now()
	sd.out.Note("%s: %s; a second signal kills this launcher's workers at once", signalName(s), sd.notices.whatIsKept())
	sd.stop(s)
}

func signalName(s syscall.Signal) string {
	if s == syscall.SIGINT {
		return "Ctrl-C"
	}
	return unix.SignalName(s)
}

// stop sends all workers a signal and starts the grace period.
func (sd *shutdown) stop(s syscall.Signal) {
	if sd.opts.isMeasured() {
		s = syscall.SIGKILL // see measured.go
	}
	sd.dropUnstarted()

	// A host that is catching up may turn out to have finished long ago; see spreadStop.
	for _, h := range sd.hosts {
		if h.conn != nil && !h.catchingUp {
			h.conn.Send(agent.Request{Signal: s, Stop: &agent.Stop{Signal: sd.stopSignal, Failure: sd.failure}})
		}
	}
	for _, w := range sd.workers {
		if w.conn != nil && !w.slot.host.catchingUp {
			w.stoppedVia = w.conn
		}
	}

	if !sd.stopping() {
		sd.stage = terminating
		sd.run.Stopping = true
		sd.stoppedAt = time.Now()
		sd.waited = 0
		sd.deadline.Reset(sd.grace())
	}
}

// deadlinePassed advances to the next stage.
func (sd *shutdown) deadlinePassed() {
	switch {
	case sd.stopping() && (sd.awaitsContact() || sd.awaitsCheckpoint()):
		sd.deadline.Reset(linkTick)
	case sd.stopping():
		sd.kill()
	case sd.stage == gathering && (len(sd.unreached()) > 0 || !sd.isSettled()): // the group may have formed unseen
		sd.deadline.Reset(detachWait)
	case sd.stage == gathering:
		sd.fail("the workers have not formed a group within %v", console.Round(detachWait+sd.maxStartupDelay()))
	}
}

// awaitsContact reports whether the shutdown waits only for hosts that have not got its signal, and may yet.
func (sd *shutdown) awaitsContact() bool {
	isLate := func(w *worker) bool {
		return w.State == life.Running && w.slot.host.toldStop && !w.slot.host.isCutOff()
	}
	isCatchingUp := slices.ContainsFunc(sd.hosts, func(h *hostSlots) bool { return h.catchingUp })
	unreached := sd.unreached()
	if (len(unreached) == 0 && !isCatchingUp) || sd.isHurried || time.Since(sd.stoppedAt) > farewellTime || slices.ContainsFunc(sd.workers, isLate) {
		return false
	}

	if len(unreached) > 0 {
		sd.notices.tellWaits(unreached)
	}
	return true
}

// kill kills the workers. Called again, it kills their agents and gives the workers up.
func (sd *shutdown) kill() {
	if sd.stage < killing {
		sd.stage = killing
		sd.out.Note("killing %s%s", console.Count(sd.remaining(), "worker"), sd.notices.whatIsLost())
		sd.sendAll(agent.Request{Signal: syscall.SIGKILL})
		sd.deadline.Reset(proc.KillGrace + sd.maxStartupDelay())
		return
	}
	sd.stage = givenUp
	for _, c := range sd.conns {
		c.Kill()
	}
}

// hostLeaves handles EvLeaving. Under Slurm, SIGTERM to an agent ends the whole job.
func (sd *shutdown) hostLeaves(h *hostSlots, e agent.Event) {
	c := h.conn
	c.Leaving = true
	switch {
	case sd.stopping():
	case c.Host.Via == hosts.ViaSlurm && !h.catchingUp && e.Text == "":
		sd.interrupt(syscall.SIGTERM)
	default:
		sd.out.Note("host %s: %s, so its workers leave the run", c.Host.Name, cmp.Or(e.Text, "its agent has received SIGTERM"))
	}

	// A worker gets its own SIGTERM from the system, and may have been quicker than its agent.
	for _, w := range sd.workers {
		wasQuicker := w.death == "" && time.UnixMilli(e.Time).Sub(w.exitedAt) < time.Second
		if w.conn == c && (!w.exited || wasQuicker) {
			w.Ask(life.Evicted)
		}
	}
}

// stopped handles EvStopped, which is news only if another launcher has stopped the job.
func (sd *shutdown) stopped(h *hostSlots, e agent.Event) {
	h.toldStop = true
	if sd.stopping() {
		return
	}

	sd.isStopInherited = true
	sd.wasStopped = h.catchingUp
	sd.failure = e.Text
	sd.stage = terminating
	sd.run.Stopping = true
	sd.stoppedAt = time.Now()
	sd.dropUnstarted()
	if e.Signal != 0 {
		sd.stopSignal, sd.stopSignalAt = e.Signal, time.Now()
		sd.out.Note("another launcher has stopped the run after %s", signalName(e.Signal))
	} else {
		sd.broken = true
		sd.out.Note("another launcher has ended the run: %s", e.Text)
	}
}

// spreadStop stops the workers of which this launcher has learnt only after the shutdown began.
func (sd *shutdown) spreadStop() {
	if !sd.stopping() {
		return
	}

	for _, w := range sd.workers {
		if w.State != life.Running || w.isAway() || w.stoppedVia == w.conn {
			continue
		}
		w.stoppedVia = w.conn
		why := agent.Stop{Signal: sd.stopSignal, Failure: sd.failure, IsRepeated: true}
		w.conn.Send(agent.Request{Signal: cmp.Or(sd.stopSignal, syscall.SIGTERM), Stop: &why})
		sd.stage = terminating
		sd.deadline.Reset(sd.grace())
	}
}
