package agent

import (
	"syscall"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/elastic/event"
)

// This file is the agent's part of elastic.DeferSignals. A process that has called it gets substitutes for SIGINT and
// SIGTERM. The worker's other processes, such as a wrapper script, get the usual signals.

// followDeferral records from a worker's report whether one of its processes defers signals.
func (w *worker) followDeferral(report event.Event) {
	switch {
	case report.Kind == event.Defers:
		w.deferring.Store(int64(report.PID))
	case report.Kind.Ends():
		w.deferring.Store(0)
	}
}

// sendSubstitute sends s to the process that defers signals, and returns its ID, or 0 if there is none. An ID outside
// the worker's process group does not count: the process may have ended, or be in another PID namespace.
func (w *worker) sendSubstitute(s syscall.Signal) (pid int) {
	pid = int(w.deferring.Load())
	if pid <= 0 || !proc.IsInGroup(pid, w.pid) {
		return 0
	}

	_ = syscall.Kill(pid, s) // an error means that the process has ended
	return pid
}

// terminate sends SIGTERM, or its substitute, to each process of the worker.
func (w *worker) terminate() {
	if pid := w.sendSubstitute(event.DeferredTerminate); pid != 0 {
		proc.TerminateOthers(w.pid, pid)
		return
	}
	_ = syscall.Kill(-w.pid, syscall.SIGTERM) // an error means that the worker has ended
}
