package agent

import (
	"io"
	"os"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/jobs"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
)

// A System is an agent's way to its workers and to their peers. The launcher's simulation has one without processes.
type System interface {
	// Start starts a worker. follow passes its EvReport events and at last its EvExited to the agent.
	Start(s Start) (id proc.Process, follow func(to func(Event)), err error)
	// Signal sends s to the workers in only, or to all if that is nil. why is recorded for ringrun autopsy.
	Signal(s syscall.Signal, only []int, why string)
	// Grace returns how long the workers have to exit after SIGTERM.
	Grace() time.Duration
	// Peers returns a client for the peers' control ports.
	Peers(runs.Credential) *runs.Client
}

// Supervise is Run on another System, for an agent that has its post already. The launcher that has started it is at the
// other end of conn, and begins with Request.Open. terminate carries SIGTERM.
func Supervise(system System, post *jobs.Post, conn io.ReadWriteCloser, terminate <-chan os.Signal) error {
	a := &agent{system: system, first: conn}
	requests := readRequests(conn)
	o := a.awaitOpen(requests, terminate)
	if o == nil {
		conn.Close()
		for range requests { // so that their reader ends
		}
		return nil
	}
	return a.supervise(*o, post, Event{Kind: EvOpened, IsNew: true, Lasts: true}, requests, terminate)
}

// thisHost is the System of a real agent.
type thisHost struct{ agent *agent }

func (h thisHost) Start(s Start) (proc.Process, func(func(Event)), error) {
	w, err := startWorker(h.agent, s)
	if err != nil {
		return proc.Process{}, nil, err
	}
	return proc.Identify(w.pid), func(to func(Event)) { w.run(h.agent, to) }, nil
}

func (h thisHost) Signal(s syscall.Signal, only []int, why string) {
	h.agent.signalProcesses(s, only, why)
}

func (h thisHost) Grace() time.Duration { return h.agent.longestGrace() }

func (thisHost) Peers(cred runs.Credential) *runs.Client { return runs.ClientOf(cred) }
