package launcher

import (
	"fmt"
	"net"
	"net/url"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/elastic/event"
)

// A worker is a process that runs the program, as the launcher sees it. When it dies, a replacement may
// get its slot: a new worker, which joins the run.
type worker struct {
	id      string // of its peer
	addr    string // where it listens; "": it does not yet
	slot    *slot
	conn    *agent.Conn  // of its host
	process proc.Process // if it runs here
	began   time.Time

	called   bool    // its program has called elastic.Run
	joined   bool    // it was in a view
	newcomer bool    // it was started when others had begun
	batch    int     // newcomers that start together with it
	after    *worker // the worker that it replaces; nil: none
	replaced bool    // another worker has its slot

	state      state
	part       part
	exitReason exitReason
	why        string                 // its own report of a failure
	lastStderr atomic.Pointer[string] // its last line
	forget     func()                 // removes the record of its address; nil: there is none

	toldWaits  bool        // the user was told that it waits for room in the run
	toldAbsent bool        // the user was told that it has not called elastic.Run
	beingTold  atomic.Bool // a request of announceEnd is under way
}

// A state is what has become of a worker.
type state int

const (
	waiting  state = iota // for the founder
	due                   // a replacement that is to be started
	running               // as far as we know: the agent has been asked to
	finished              // with status 0
	failed                // with another status
	killed                // by a signal, or with its host; or it failed and is not needed
	dropped               // never started: the job ended before; or came when it was over
	missed                // it came when the run had ended, and knows that: status 0
	deserted              // with status 0, while the run went on
)

// A part is what a worker has last reported of its part in the run.
type part int

const (
	training part = iota
	complete      // it has all steps
	drained       // it has left between two steps, as it was asked to
	outlived      // it was left out, or late, and the run has ended without it
)

// An exitReason is why a worker that ends is not replaced.
type exitReason int

const (
	none    exitReason = iota
	final              // the next one would fail likewise
	late               // it was left out, and came back when the run was over
	asked              // it was asked to end
	removed            // likewise: its host or its slot is taken away
)

// silent reports whether a worker has yet to report where it listens.
func (w *worker) silent() bool { return w.state == waiting || w.state == running && w.addr == "" }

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
	return (w.state == failed || w.state == killed) && w.exitReason == none && (w.joined || w.newcomer) &&
		s != syscall.SIGTERM && s != syscall.SIGINT && s != syscall.SIGHUP
}

// fate is the state that counts for the worker's slot in the verdict. If a replacement came too late or
// never started, it is the state of the worker before it.
func (w *worker) fate() state {
	for w.after != nil && !w.joined && (w.state == dropped || w.state == missed) {
		w = w.after
	}
	return w.state
}

// lastError is the best guess at why a worker has ended, to append to a message.
func (w *worker) lastError() string {
	if w.why != "" {
		return ": " + w.why
	}
	if s := w.lastStderr.Load(); s != nil {
		return ": " + *s
	}
	return ": it said nothing on stderr; does it call elastic.Run?"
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
