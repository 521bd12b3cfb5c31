// Package agent is ringrun on each host of a run: it starts the workers there and reports what they do.
// The launcher's end of the connection, Conn, is here as well, with the messages between the two.
package agent

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/doctor"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"github.com/ringrun/ringrun/cmd/ringrun/paths"
	"golang.org/x/sys/unix"
)

// An agent runs the workers of one host for a launcher, which may be on another. It is the hidden command
// _agent; Dial starts it.
type agent struct {
	guard *proc.Guard
	run   string        // name of the run, from the first Start
	dir   string        // where workers start, once known
	grace time.Duration // for workers to end
	left  bool          // leave has given them that time

	outMu sync.Mutex
	out   *json.Encoder

	workers sync.WaitGroup
	doctor  doctor.Servant
	paths   paths.Servant

	heartbeat heartbeat
	detached  bool // the end of stdin no longer ends the agent

	liveMu sync.Mutex
	live   map[int]*worker // by process id

	ooms     oomWatcher
	joinFile joinFile
}

// Run serves the launcher on stdin and stdout until stdin ends. It must run in the main goroutine, see
// init in package main.
func Run() error {
	// These signals are caught, not ignored, because workers would inherit that. The launcher decides
	// what a Ctrl-C means, and its death shows at stdin. Slurm may announce the end of a job by SIGUSR1
	// or another signal of the user's choice.
	unheard := make(chan os.Signal, 1)
	signal.Notify(unheard, syscall.SIGINT, syscall.SIGHUP, syscall.SIGPIPE, syscall.SIGUSR1, syscall.SIGUSR2)
	terminate := make(chan os.Signal, 1)
	signal.Notify(terminate, syscall.SIGTERM)

	g, err := proc.StartGuard()
	if err != nil {
		return err
	}
	defer g.Close()
	a := &agent{guard: g, out: json.NewEncoder(os.Stdout), live: map[int]*worker{}}
	a.doctor.Bind = hosts.BindAddress
	defer a.paths.Close()
	defer a.joinFile.remove()
	defer a.end(terminate)
	a.send(Event{Kind: evReady, SSH: os.Getenv("SSH_CONNECTION"), Env: variables(), Capacity: doctor.Measure()})
	requests, broken := readRequests(heartbeatReader{os.Stdin, a.heartbeat.heard}, a.alive())
	beat := time.NewTicker(time.Hour)
	defer beat.Stop()
	var idle <-chan struct{} // of a detached agent
	for {
		select {
		case <-idle:
			return nil
		case <-beat.C:
			if lease := a.heartbeat.lease; lease > 0 && a.heartbeat.beat() >= lease {
				return fmt.Errorf("no word from the launcher for %v: its workers end here", lease)
			}
		case r, ok := <-requests:
			if !ok {
				if !a.detached {
					return <-broken
				}
				requests, idle = nil, a.idle()
				beat.Stop()
				continue
			}
			if r.Lease > 0 && a.heartbeat.lease != r.Lease {
				a.heartbeat.lease = r.Lease
				beat.Reset(beatOf(r.Lease))
			}
			a.serve(r)
		case <-terminate:
			a.leave(requests)
			return nil
		}
	}
}

// variables returns the names of the environment variables.
func variables() (names []string) {
	for _, v := range os.Environ() {
		name, _, _ := strings.Cut(v, "=")
		names = append(names, name)
	}
	return names
}

// alive returns a function that answers a heartbeat of the launcher. It never blocks, so requests are
// still read and served when the launcher does not read our events.
func (a *agent) alive() func() {
	asked := make(chan struct{}, 1)
	go func() { // until the process ends
		for range asked {
			a.send(Event{Kind: evAlive})
		}
	}()
	return func() {
		select {
		case asked <- struct{}{}:
		default: // an answer is on its way
		}
	}
}

// readRequests sends the requests that it reads, and in the end the error, if any. It calls alive for each
// renewal of the lease, and passes on only the first of them.
func readRequests(r io.Reader, alive func()) (<-chan Request, <-chan error) {
	requests, broken := make(chan Request), make(chan error, 1)
	go func() {
		defer close(requests)
		var lease time.Duration
		for d := json.NewDecoder(r); ; {
			var q Request
			if err := d.Decode(&q); err != nil {
				if err == io.EOF {
					err = nil
				}
				broken <- err
				return
			}
			if q.Lease > 0 {
				alive()
			}
			if q.Lease == 0 || q.Lease != lease {
				requests <- q
			}
			lease = max(lease, q.Lease)
		}
	}()
	return requests, broken
}

// idle is closed when no worker is left.
func (a *agent) idle() <-chan struct{} {
	gone := make(chan struct{})
	go func() {
		a.workers.Wait()
		close(gone)
	}()
	return gone
}

func (a *agent) serve(r Request) {
	if r.Detach {
		a.detach()
	}
	if r.Signal != 0 {
		a.signal(r.Signal, r.Only, "by ringrun")
	}
	if r.Doctor != nil {
		a.workers.Go(func() { // it may hang on a disk, and the agent must still be able to end
			reply := a.doctor.Serve(context.Background(), *r.Doctor)
			a.send(Event{Kind: evDoctor, Doctor: &reply})
		})
	}
	if r.Paths != nil && r.Paths.Close {
		a.paths.Close()
	} else if r.Paths != nil {
		reply := a.paths.Serve(context.Background(), *r.Paths) // which has deadlines
		a.send(Event{Kind: evPaths, Paths: &reply})
	}
	if r.JoinAddrs != nil {
		a.joinFile.write(a.run, r.JoinAddrs)
	}
	if r.Start == nil {
		return
	}
	a.grace, a.run = r.Start.Grace, r.Start.Run
	w, err := startWorker(a, *r.Start)
	if err != nil {
		a.send(Event{Kind: EvRefused, Worker: r.Start.Worker, Text: err.Error()})
		return
	}
	a.send(Event{Kind: EvStarted, Worker: w.index, Process: proc.Identify(w.pid)})
	a.workers.Go(func() { w.run(a) })
}

// send writes an event to the launcher. Errors are ignored: if the launcher is gone, stdin ends.
func (a *agent) send(e Event) {
	a.outMu.Lock()
	defer a.outMu.Unlock()
	if a.out == nil {
		return
	}
	_ = a.out.Encode(e)
}

// signal sends s to the process groups of all workers, or only of some. why is for the autopsy.
func (a *agent) signal(s syscall.Signal, only []int, why string) {
	a.liveMu.Lock()
	defer a.liveMu.Unlock()
	for pid, w := range a.live {
		if only == nil || slices.Contains(only, w.index) {
			w.asked = unix.SignalName(s) + " " + why
			_ = syscall.Kill(-pid, s) // gone already: nothing to do
		}
	}
}

// asked says how and why a worker was asked to end, "" if it was not.
func (a *agent) asked(w *worker) string {
	a.liveMu.Lock()
	defer a.liveMu.Unlock()
	return w.asked
}

func (a *agent) add(w *worker) {
	a.liveMu.Lock()
	defer a.liveMu.Unlock()
	a.live[w.pid] = w
}

// remove is called before the worker is reaped, where the system allows: its process ID may be reused
// afterwards.
func (a *agent) remove(w *worker) {
	a.liveMu.Lock()
	delete(a.live, w.pid)
	a.liveMu.Unlock()
	a.guard.Release(w.pid)
}

// end leaves no worker behind. When a host shuts down, the connection to the launcher may end a moment
// before the agent gets SIGTERM: then the workers still get their full grace.
func (a *agent) end(terminate <-chan os.Signal) {
	gone := a.idle()
	for _, s := range []syscall.Signal{syscall.SIGTERM, syscall.SIGKILL} {
		a.signal(s, nil, "because its launcher was gone")
		a.liveMu.Lock()
		many := proc.Crowding(len(a.live))
		a.liveMu.Unlock()
		select {
		case <-gone:
			return
		case <-terminate:
			if !a.left {
				a.leave(nil)
			}
		case <-time.After(proc.OrphanGrace + many):
		}
	}
}

// startIn returns where workers start: in the launcher's folder if this host has it, else at home.
func (a *agent) startIn(dir string) string {
	if a.dir != "" {
		return a.dir
	}
	a.dir = dir
	st, err := os.Stat(dir)
	may := unix.Access(dir, unix.X_OK) == nil
	if err == nil && st.IsDir() && may {
		return a.dir
	}
	host, _ := os.Hostname()
	why := fmt.Sprintf("%s has no folder %s", host, dir)
	if !errors.Is(err, fs.ErrNotExist) && !may {
		why = fmt.Sprintf("the user of host %s may not enter %s", host, dir)
	}
	if a.dir, err = os.UserHomeDir(); err != nil {
		a.dir = "/"
	}
	a.send(Event{Kind: EvNote, Text: fmt.Sprintf("%s: workers start in %s there", why, a.dir)})
	return a.dir
}

// outputDir returns the folder of -output on this host.
func (a *agent) outputDir(s Start) string {
	if s.Output == runs.DefaultOutput || filepath.IsAbs(s.Output) {
		return s.Output
	}
	return filepath.Join(a.startIn(s.Dir), s.Output)
}

// When a host shuts down or Slurm ends a job, SIGTERM goes to all processes (systemd, which
// also sends SIGHUP) or to some (Slurm: the script and the agents, not the workers). Each
// passes it on, so that the workers leave between two steps and write the last checkpoint,
// and lives until they have:
//
//	launcher    asks all agents to pass it on; after -grace it kills
//	agent       passes it on and tells the launcher; after -grace it kills
//	ssh, guard  ignore it
//	worker      takes what comes within echoTime for one notice (elastic.FromEnv)

// leave drains the workers because the agent has got SIGTERM. It returns when they have left or the grace
// is over, whether or not the launcher is still there.
func (a *agent) leave(requests <-chan Request) {
	a.left = true
	a.send(Event{Kind: EvLeaving})
	a.signal(syscall.SIGTERM, nil, "because its host or its job was to end")
	gone, late := a.idle(), time.After(a.grace)
	for {
		select {
		case <-gone:
			return
		case <-late:
			return
		case r, ok := <-requests:
			switch {
			case !ok:
				requests = nil
			case r.Start != nil:
				a.send(Event{Kind: EvRefused, Worker: r.Start.Worker, Text: "its agent has got SIGTERM"})
			case r.Signal != 0:
				a.signal(r.Signal, r.Only, "by ringrun")
			}
		}
	}
}

// detach makes the agent independent of the launcher and of the terminal.
func (a *agent) detach() {
	a.outMu.Lock()
	a.out = nil
	a.outMu.Unlock()
	if null, err := os.OpenFile(os.DevNull, os.O_RDWR, 0); err == nil {
		for fd := range 3 { // ssh ends only when its pipes are closed
			_ = unix.Dup2(int(null.Fd()), fd)
		}
		null.Close()
	}
	a.detached = true
}
