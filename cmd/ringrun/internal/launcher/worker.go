package launcher

import (
	"fmt"
	"net"
	"net/url"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/backoff"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/elastic/event"
)

// A worker is the launcher's record of one process of the user's program. job.exited derives its final state
// from the exit status, from what it last reported (part), and from whether it was expected to exit
// (exitReason). A replacement for a dead worker is a new worker in the same slot.
type worker struct {
	id      string // of its peer
	addr    string // where it listens; "": it does not yet
	slot    *slot
	conn    *agent.Conn  // of its host
	process proc.Process // if it runs here
	began   time.Time

	number  int  // by which its agent knows it; nearly always its index among the workers
	started bool // the agent has reported that
	exited  bool // the agent has reported that, or has died
	paused  bool // it lacks a majority

	// isUnknown marks a placeholder, for a number that may be in use on a host that this launcher has not heard.
	isUnknown bool
	// wasCutOff is set if it has lost its launcher since its last view, or has exited while the launcher missed a host.
	wasCutOff bool
	// death describes its exit if it is to be replaced, and is otherwise empty.
	death string
	// stoppedVia is the connection on which it was sent the signal that ends the job.
	stoppedVia *agent.Conn

	ahead    bool    // it was started before the founder listened, and waits for its address
	called   bool    // its program has called elastic.Run
	masks    bool    // it has reported that it follows -secure
	joined   bool    // it was in a view
	newcomer bool    // it was not among the initial workers
	batch    int     // newcomers that start together with it
	after    *worker // the worker that it replaces; nil: none
	replaced bool    // another worker has its slot

	// sendsTotals is set if it reports its counters in a measured run. Older builds do not.
	sendsTotals bool

	// mayBeReplaced is set if it has died, and -restart allows a replacement. The run may end before one joins.
	mayBeReplaced bool
	lastView      uint64 // the number of the last view that had it

	state      state
	part       part
	exitReason exitReason
	why        string       // its own report of a failure
	stderr     stderrReason // explains an exit without such a report
	forget     func()       // removes the record of its address; nil: there is none

	training workerTraining

	toldWaits  bool        // the user was told that it waits for room in the run
	noHook     string      // see agent.Torch
	toldAbsent bool        // the user was told that it has not called elastic.Run
	beingTold  atomic.Bool // a request of announceEnd is under way
}

// A state is a worker's place in its life cycle; all from finished on are final.
type state int

const (
	waiting  state = iota // not started: it waits for worker 0 to create the run
	due                   // not started: a scheduled replacement
	running               // the agent was asked to start it, and has reported no exit
	finished              // exited with status 0
	failed                // exited with another status
	killed                // by a signal, or with its host; or it failed and is not needed
	dropped               // never started, or failed to join a run that had ended
	missed                // exited with status 0 after it found that the run had ended
	deserted              // exited with status 0 in the middle of the run
)

// A part is the progress in the run that a worker last reported.
type part int

const (
	training part = iota
	complete      // it has completed all steps
	drained       // it has left between two steps, on request
	outlived      // the run has ended without it
)

// An exitReason is why a worker that exits is not replaced.
type exitReason int

const (
	none    exitReason = iota
	final              // a replacement would fail in the same way
	late               // it was excluded from the group, and returned after the run had ended
	asked              // it was asked to exit
	removed            // it was asked to exit because its host or slot was removed
)

// silent reports whether a worker has yet to report where it listens.
func (w *worker) silent() bool { return w.state == waiting || w.state == running && w.addr == "" }

// isAway reports whether the launcher has no connection to the worker's agent.
func (w *worker) isAway() bool { return w.slot != nil && w.slot.host != nil && w.slot.host.away }

// withdraw takes back a worker that was never started, and leaves its slot as it was before.
func (w *worker) withdraw() {
	w.state = dropped
	w.replaced = true // so that it does not count
	if s := w.slot; s.worker == w {
		s.worker = w.after
		s.taken = w.after != nil
		if w.after != nil {
			w.after.replaced = false
		}
	}
}

// ask records that the worker was asked to end.
func (w *worker) ask(why exitReason) { w.exitReason = max(w.exitReason, why) }

// fails records the worker's own report of a failure.
func (w *worker) fails(r event.Event) {
	w.why = r.Error
	switch {
	case w.exitReason >= asked:
	case r.Late:
		w.exitReason = late
	case r.Final:
		w.exitReason = final
	default:
		w.exitReason = none
	}
}

// replaceable reports whether a worker that has ended may be replaced. One that ended well or on request
// is not, nor one that never joined the group: its replacement would fail too.
func (w *worker) replaceable(s syscall.Signal) bool {
	hasNoReason := w.exitReason == none || (w.exitReason < asked && w.wasInMinority())
	return (w.state == failed || w.state == killed) && hasNoReason && (w.joined || w.newcomer) && !backoff.IsRequest(s)
}

// wasInMinority reports whether a worker has ended on the losing side of a partition. It then counts as lost with its host.
func (w *worker) wasInMinority() bool { return w.paused && w.wasCutOff }

// counted returns the worker that counts for this one's slot in the verdict. If a replacement came too late or
// never started, that is the worker before it.
func (w *worker) counted() *worker {
	for w.after != nil && !w.joined && (w.state == dropped || w.state == missed) {
		w = w.after
	}
	return w
}

// lastError is the best guess at why a worker has ended, to append to a message.
func (w *worker) lastError() string {
	if w.why != "" {
		return ": " + w.why
	}
	if s := w.stderr.String(); s != "" {
		return ": " + s
	}
	return ": it wrote nothing to stderr; does it call elastic.Run?"
}

// tunnelHint says how to reach a URL that a worker on another host serves on loopback; "" for other URLs.
func (w *worker) tunnelHint(at string) string {
	u, err := url.Parse(at)
	if err != nil || w.conn.Host.Local {
		return ""
	}
	if ip := net.ParseIP(u.Hostname()); ip == nil || !ip.IsLoopback() {
		return ""
	}
	return fmt.Sprintf(" on host %s; from here: ssh -L %[2]s:localhost:%[2]s %[1]s", w.conn.Host.Name, u.Port())
}
