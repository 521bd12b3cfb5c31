// Package agent implements the process that runs on each host of a run, starts the workers there, and
// forwards their output and exits to the launcher (the ringrun process that the user started). It also has
// the launcher's end of the connection, Conn, and the JSON messages between the two.
package agent

import (
	"cmp"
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
	"github.com/ringrun/ringrun/elastic/event"
	"golang.org/x/sys/unix"
)

// An agent is the state of the hidden command "ringrun _agent", which Dial starts. Run is its event loop.
type agent struct {
	guard *proc.Guard
	run   string // name of the run, from the first Start
	dir   string // where workers start, once known
	left  bool   // leave has already waited for the grace period

	outMu sync.Mutex
	out   *json.Encoder

	workers sync.WaitGroup
	doctor  doctor.Servant
	paths   paths.Servant

	batch     *batchJob
	heartbeat heartbeat
	detached  bool // the end of stdin no longer ends the agent

	liveMu sync.Mutex
	live   map[int]*worker // by process id

	script   *hostScript // nil until a script has started
	results  results
	ooms     oomWatcher
	joinFile joinFile
	pending  map[int]string // by worker; see startAhead
}

// Run serves the launcher's requests from stdin, and writes events to stdout, until stdin ends, the lease
// expires or SIGTERM arrives. It must run in the main goroutine; see init in package main.
func Run() error {
	// These signals are caught and dropped; if they were ignored, workers would inherit that. The launcher
	// handles Ctrl-C, and its death closes stdin. Slurm may announce the end of a job by SIGUSR1 or another
	// signal of the user's choice.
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
	stopWatching := a.watchBatchJob()
	defer stopWatching()
	defer a.paths.Close()
	defer a.joinFile.remove()
	defer a.removePending()
	defer a.leaveScript()
	defer a.end(terminate)
	a.send(Event{Kind: evReady, SSH: os.Getenv("SSH_CONNECTION"), Env: variables(), Capacity: doctor.Measure()})
	requests, broken := readRequests(heartbeatReader{os.Stdin, a.heartbeat.heard}, a.alive())
	beat := time.NewTicker(time.Hour)
	defer beat.Stop()
	var idle <-chan struct{} // once detached: closed when the last worker has exited
	for {
		select {
		case <-idle:
			return nil
		case <-beat.C:
			if lease := a.heartbeat.lease; lease > 0 && a.heartbeat.beat() >= lease && !a.batch.checkFirstNode() {
				return fmt.Errorf("no message from the launcher for %v: stopping its workers on this host", lease)
			}
		case r, ok := <-requests:
			if !ok && a.heartbeat.lease > 0 && a.batch.hasLostFirstNode() {
				requests = nil
				continue
			}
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
		default: // an answer is already pending
		}
	}
}

// readRequests decodes r into a channel of requests; the second channel gets the final error, nil at EOF.
// It calls alive for each heartbeat (a request with a Lease), but forwards only those that change the lease.
func readRequests(r io.Reader, alive func()) (<-chan Request, <-chan error) {
	// Requests wait here while the agent unpacks a large project, so that the heartbeats behind them are answered.
	requests := make(chan Request, 2*hosts.MaxWorkers)
	broken := make(chan error, 1)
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

// idle returns a channel that is closed when no worker is left.
func (a *agent) idle() <-chan struct{} {
	gone := make(chan struct{})
	go func() {
		a.workers.Wait()
		close(gone)
	}()
	return gone
}

// serve handles one request of the launcher.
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
		reply := a.paths.Serve(context.Background(), *r.Paths) // Serve sets its own deadlines
		a.send(Event{Kind: evPaths, Paths: &reply})
	}
	if r.JoinAddrs != nil {
		a.joinFile.write(a.run, r.JoinAddrs)
	}
	if r.Direct != nil {
		if err := a.direct(*r.Direct); err != nil {
			a.send(Event{Kind: EvRefused, Worker: r.Direct.Worker, Text: err.Error()})
		}
	}
	if r.Start == nil {
		return
	}
	a.run = r.Start.Run
	a.batch.starts(*r.Start)
	w, err := startWorker(a, *r.Start)
	if err != nil {
		a.send(Event{Kind: EvRefused, Worker: r.Start.Worker, Text: err.Error()})
		return
	}
	a.send(Event{Kind: EvStarted, Worker: w.index, Process: proc.Identify(w.pid)})
	a.workers.Go(func() { w.run(a) })
}

// send passes an event on to the launcher.
func (a *agent) send(e Event) {
	if a.batch != nil {
		a.batch.send(e)
	} else {
		a.write(e)
	}
}

// note sends a message for the user.
func (a *agent) note(format string, args ...any) {
	a.send(Event{Kind: EvNote, Text: fmt.Sprintf(format, args...)})
}

// write writes an event to stdout. Errors are ignored: if the launcher is gone, stdin ends.
func (a *agent) write(e Event) {
	a.outMu.Lock()
	defer a.outMu.Unlock()
	if a.out == nil {
		return
	}
	_ = a.out.Encode(e)
}

// signal sends s to the process groups of the workers in only, or of all if it is nil. why is recorded
// for ringrun autopsy. SIGINT stands for Ctrl-C; see proc.Interrupt. SIGHUP is followed by SIGTERM, since workers
// without a handler ignore it.
func (a *agent) signal(s syscall.Signal, only []int, why string) {
	a.liveMu.Lock()
	defer a.liveMu.Unlock()

	interrupted := map[int]syscall.Signal{}
	var spared []int
	for pid, w := range a.live {
		if only != nil && !slices.Contains(only, w.index) {
			continue
		}
		w.asked = unix.SignalName(s) + " " + why

		// An error of Kill means that the worker has ended.
		switch {
		case s == syscall.SIGINT && w.isScript:
			interrupted[pid] = syscall.SIGTERM // SIGINT would raise KeyboardInterrupt within a step
		case s == syscall.SIGINT:
			interrupted[pid] = syscall.SIGINT
			spared = append(spared, w.sendSubstitute(event.DeferredInterrupt))
		case s == syscall.SIGHUP:
			_ = syscall.Kill(-pid, syscall.SIGHUP)
			w.terminate()
		case s == syscall.SIGTERM:
			w.terminate()
		default:
			_ = syscall.Kill(-pid, s)
		}
	}
	if len(interrupted) > 0 {
		proc.Interrupt(interrupted, spared...)
	}
}

// asked returns the last signal that the agent sent to a worker, with the reason; "" if it sent none.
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

// remove forgets a worker. Where the system allows, it is called before the worker is reaped, after which
// its process ID may be reused.
func (a *agent) remove(w *worker) {
	a.liveMu.Lock()
	delete(a.live, w.pid)
	a.liveMu.Unlock()
	a.guard.Release(w.pid)
}

// end stops the remaining workers: SIGTERM, then SIGKILL. When a host shuts down, the connection to the
// launcher may close just before the agent gets SIGTERM; the workers then still get their full grace period.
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

// startIn returns the working directory of workers: dir if it is usable on this host, else the home directory.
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
	why := fmt.Sprintf("%s has no directory %s", host, dir)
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
// also sends SIGHUP) or to some (Slurm: the script and the agents, not the workers). Each process
// forwards it, so that the workers leave between two steps and write the last checkpoint,
// and stays alive until they have:
//
//	launcher    asks all agents to forward it; after -grace it kills the workers
//	agent       forwards it and notifies the launcher; after -grace it kills the workers
//	ssh, guard  ignore it
//	worker      counts all signals within echoTime as one (elastic.FromEnv)

// leave drains the workers after the agent has received SIGTERM. It returns when they have exited or the
// grace period has passed, whether or not the launcher is still connected.
func (a *agent) leave(requests <-chan Request) {
	a.left = true
	a.send(Event{Kind: EvLeaving})
	a.signal(syscall.SIGTERM, nil, "because its host or its job was to end")
	gone, late := a.idle(), time.After(a.grace())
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
				a.send(Event{Kind: EvRefused, Worker: r.Start.Worker, Text: "the host's agent has received SIGTERM and is shutting down"})
			case r.Signal != 0:
				a.signal(r.Signal, r.Only, "by ringrun")
			}
		}
	}
}

// grace returns how long the workers have to exit after SIGTERM. One that has just exited needs time to report that.
func (a *agent) grace() (longest time.Duration) {
	a.liveMu.Lock()
	defer a.liveMu.Unlock()

	for _, w := range a.live {
		longest = max(longest, w.gracePeriod())
	}
	return cmp.Or(longest, proc.KillGrace)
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
