package launcher

import (
	"slices"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/life"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/slurm"
)

// What a signal to the launcher means. Most are a request to stop the run. But if only this launcher's terminal or host is
// going away, it withdraws: it exits, and the agents or another launcher carry on.

// A withdrawal is why the launcher leaves a run that goes on.
type withdrawal int

const (
	stays withdrawal = iota
	terminalClosed
	hostShutsDown
)

// pairTime is how long after one signal of a shutdown the other is expected.
const pairTime = 300 * time.Millisecond

// signalled handles a signal. next carries those that follow it.
func (j *job) signalled(s syscall.Signal, next <-chan syscall.Signal) {
	// A detached run does not depend on a terminal, nor on the host of its launcher.
	if j.inBackground || (j.leavesAtHangUp && s == syscall.SIGHUP) {
		j.detach()
		return
	}
	if s == syscall.SIGINT || !j.mayWithdraw() {
		j.shutdown.interrupt(s)
		return
	}

	shutsDown, second := j.isShutdown(s, next)
	hasCompany := slices.ContainsFunc(j.hosts, func(h *hostSlots) bool { return h.conn != nil && h.hasCompany })
	isHangUp := s == syscall.SIGHUP && (second == 0 || second == syscall.SIGHUP)

	switch {
	case shutsDown && j.trainsElsewhere():
		j.out.Note("this host shuts down, and the run continues on the others: ringrun attach %s follows it again", j.charter.Run)
		j.withdraw(hostShutsDown, syscall.SIGTERM)
	case isHangUp && hasCompany:
		j.out.Note("SIGHUP: this launcher exits, and the run continues with another")
		j.withdraw(terminalClosed, s)
	default:
		if shutsDown {
			j.shutdown.failure = "its host shuts down"
		}
		j.shutdown.interrupt(s)
		if second != 0 {
			j.shutdown.interrupt(second)
		}
	}
}

// mayWithdraw reports whether the run can do without this launcher. Slurm ends a job with its script.
func (p *pool) mayWithdraw() bool { return p.run.Founded && !p.stopping() && !slurm.InJob() }

// trainsElsewhere reports whether the run can go on without this host.
func (p *pool) trainsElsewhere() bool {
	runsHere := func(w *worker) bool { return w.State == life.Running && w.slot.host.Local }
	if p.run.Fixed && slices.ContainsFunc(p.workers, runsHere) {
		return false
	}
	return slices.ContainsFunc(p.hosts, func(h *hostSlots) bool { return !h.Local && h.lasts && (h.catchingUp || p.mayTrainOn(h)) })
}

// isShutdown reports whether SIGTERM or SIGHUP has come because this host shuts down. If systemd cannot be asked, the sign
// is that both arrive together, which is how it ends a login. second is a signal that isShutdown has taken from next, or 0.
func (p *pool) isShutdown(first syscall.Signal, next <-chan syscall.Signal) (shutsDown bool, second syscall.Signal) {
	// Waiting delays every stop, so it is only done for a run that could go on.
	if shutsDown, isKnown := p.system.shutsDown(); isKnown || !p.trainsElsewhere() {
		return shutsDown, 0
	}

	select {
	case second = <-next:
		return second != first && second != syscall.SIGINT, second
	case <-time.After(pairTime):
		return false, 0
	}
}

// withdraw ends the event loop. The launcher's status is that of the signal, since it has not seen the run finish.
func (j *job) withdraw(why withdrawal, s syscall.Signal) {
	j.withdrawal = why
	j.shutdown.stopSignal = s
	j.shutdown.wasSignalled = true
}

// leaveAgent ends the connection to a host when the launcher exits.
func (j *job) leaveAgent(h *hostSlots) {
	switch {
	case j.withdrawal == hostShutsDown && h.Local:
		h.conn.ShutDown(j.timeToSave())
	case j.withdrawal != stays && h.lasts:
		h.conn.Send(agent.Request{Withdraw: true})
		h.conn.Leave()
	default:
		h.conn.Close()
	}
}
