package chaos

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/launcher"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/elastic/chaos"
	"github.com/ringrun/ringrun/elastic/event"
)

// A cluster is the set of workers under test in ringrun chaos. It implements launcher.Driver: the launcher
// starts the workers as in any run, and calls back when one starts, reports or exits. The cluster records
// these events for the faults (faults.go) to wait on, and for the final checks (verdict.go).
type cluster struct {
	scenario *scenario
	out      *console.Printer
	networks *networks       // nil: all share the network of this host
	shm      map[string]bool // the files in /dev/shm before the run
	sizes    chan int        // sends the launcher the new number of slots
	done     chan struct{}   // closed when the launcher has returned

	mu      sync.Mutex // guards all below, and the fields of its workers
	workers []*worker
	slots   int
	coming  chaos.Fault // the Join or Misfit fault that adds the next workers
	ended   bool        // the launcher has returned
	err     error       // of the launcher
	audit   chaos.Audit
	epoch   uint64 // the number of the newest view
	view    []int  // the workers in that view
	cuts    int    // network cuts now in effect
	faults  map[chaos.Kind]int
	stall   stall
	changed chan struct{} // closed and replaced at each change
}

func newCluster(s *scenario, out *console.Printer) *cluster {
	cl := &cluster{
		scenario: s, out: out, shm: segments(), sizes: make(chan int), slots: s.n,
		faults: map[chaos.Kind]int{}, changed: make(chan struct{}), done: make(chan struct{}),
	}
	if s.apart {
		cl.networks = newNetworks(s.gates, s.line)
	}
	return cl
}

// begin starts the launcher and waits until the initial workers run. It fails if none could be started.
func (cl *cluster) begin(ctx context.Context) error {
	w := cl.scenario.worker
	w.ReportSteps = true
	command := append([]string{cl.scenario.prog}, cl.scenario.args...)
	go func() {
		defer close(cl.done)
		err := launcher.Drive(ctx, cl.out, launcher.Driven{Driver: cl, Command: command, Worker: w, Workers: cl.scenario.n, Sizes: cl.sizes})
		cl.mu.Lock()
		defer cl.mu.Unlock()
		cl.ended, cl.err = true, err
		cl.broadcast()
	}()
	go cl.watch(ctx)
	if err := cl.await(ctx, func() bool { return cl.started(cl.scenario.n) }); err != nil {
		return err
	}
	cl.mu.Lock()
	defer cl.mu.Unlock()
	if len(cl.workers) == 0 {
		return cl.err
	}
	return nil
}

// started reports whether the first n workers have started, or the launcher has returned; mu is held.
func (cl *cluster) started(n int) bool {
	return cl.ended || len(cl.workers) >= n && !slices.ContainsFunc(cl.workers[:n], func(a *worker) bool { return a.process.PID == 0 })
}

// join adds slots for more workers, and waits until those run.
func (cl *cluster) join(f chaos.Fault) error {
	cl.mu.Lock()
	cl.slots, cl.coming = cl.slots+f.Count, f
	want := cl.slots
	cl.mu.Unlock()
	select {
	case cl.sizes <- want:
		return cl.await(context.Background(), func() bool { return cl.started(want) })
	case <-cl.done:
		return errProgramEnded
	}
}

// Starts adjusts a worker before it is started: its delay, its options and its network namespace.
func (cl *cluster) Starts(s *agent.Start) error {
	cl.mu.Lock()
	defer cl.mu.Unlock()
	for len(cl.workers) <= s.Worker {
		cl.workers = append(cl.workers, &worker{number: len(cl.workers), misfit: cl.coming.Kind == chaos.Misfit})
	}
	cl.delayAndMisfit(s)
	if cl.networks == nil {
		return nil
	}
	h, err := cl.networks.host(s.Worker)
	if err != nil {
		return err
	}
	command := h.Command(append([]string{s.Path}, s.Args...)...)
	s.Bind, s.Path, s.Args = h.Addr.String(), command[0], command[1:]
	s.Follows = false // the agent is outside the namespace, and would think that the host has lost this address
	return nil
}

// delayAndMisfit delays a worker's start to simulate loading, and gives a misfit a codec other than the run's.
func (cl *cluster) delayAndMisfit(s *agent.Start) {
	loads := cl.coming.Loads
	if s.Worker < cl.scenario.n && cl.scenario.loading > 0 {
		loads = time.Duration(rand.New(rand.NewPCG(cl.scenario.seed, uint64(s.Worker))).Int64N(int64(cl.scenario.loading)))
	}
	if loads > 0 {
		s.Path, s.Args = "/bin/sh", append([]string{"-c", `sleep "$0" && exec "$@"`, fmt.Sprint(loads.Seconds()), s.Path}, s.Args...)
	}
	if cl.workers[s.Worker].misfit {
		other := "half"
		if cl.scenario.worker.Codec == other {
			other = "raw"
		}
		s.Env = append(s.Env, "RINGRUN_CODEC="+other)
	}
}

// Started records that a worker runs.
func (cl *cluster) Started(worker int, p proc.Process) {
	cl.mu.Lock()
	defer cl.mu.Unlock()
	cl.workers[worker].process = p
	cl.broadcast()
}

// Ended records how a worker has ended.
func (cl *cluster) Ended(worker int, e agent.Event) {
	cl.mu.Lock()
	defer cl.mu.Unlock()
	a := cl.workers[worker]
	a.ended, a.status = true, "exit status "+strconv.Itoa(e.Status)
	if e.Signal != 0 {
		a.status = "signal: " + e.Signal.String()
	}
	cl.broadcast()
}

// Heard records what a worker reports.
func (cl *cluster) Heard(worker int, r event.Event) {
	cl.mu.Lock()
	defer cl.mu.Unlock()
	a := cl.workers[worker]
	switch r.Kind {
	case event.View:
		if r.Epoch > cl.epoch {
			cl.epoch, cl.view = r.Epoch, numbers(r.Peers)
			for _, i := range cl.view {
				if i < len(cl.workers) {
					cl.workers[i].seen = true
				}
			}
		}
	case event.Step:
		if r.Steps > cl.audit.Steps() {
			cl.stall.step()
		}
		cl.audit.Add(chaos.Step{ID: r.ID, View: r.Epoch, Steps: r.Steps, Was: r.Was, Sum: r.Sum, Walk: r.Walk, Count: r.Count, Taken: r.Taken})
		a.steps, a.sum = r.Steps, r.Sum
	case event.Changed:
		cl.audit.Change(r.Steps, r.Was, r.Sum)
	case event.Done:
		a.done, a.steps, a.sum = true, r.Steps, r.Sum
		cl.stall.end()
	case event.Lingers:
		cl.stall.end()
	case event.Over:
		a.late, a.why = true, r.Error
	case event.Failed:
		a.why = r.Error
	}
	cl.broadcast()
}

// broadcast wakes all calls of await; mu is held.
func (cl *cluster) broadcast() {
	close(cl.changed)
	cl.changed = make(chan struct{})
}

// numbers returns the numbers of the workers that have these peer IDs.
func numbers(ids []string) []int {
	var out []int
	for _, id := range ids {
		n, _, _ := strings.Cut(strings.TrimPrefix(id, "p"), "-")
		if i, err := strconv.Atoi(n); err == nil {
			out = append(out, i)
		}
	}
	return out
}

// await waits until the condition, which is called with mu held, returns true.
func (cl *cluster) await(ctx context.Context, so func() bool) error {
	for {
		cl.mu.Lock()
		is, changed := so(), cl.changed
		cl.mu.Unlock()
		if is {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// over reports whether the run has ended; mu is held.
func (cl *cluster) over() bool { return cl.ended }

// watch samples the workers' memory, and the time without a step, until ctx ends.
func (cl *cluster) watch(ctx context.Context) {
	for now := range proc.Ticks(ctx, sampleInterval) {
		cl.mu.Lock()
		living, frozen := 0, 0
		for _, a := range cl.workers {
			if a.ended {
				continue
			}
			living++
			if a.frozen > 0 {
				frozen++
			}
			a.sampleMemory()
		}
		cl.stall.sample(now, cl.cuts > 0 || 2*frozen >= living)
		cl.mu.Unlock()
	}
}

// close kills the remaining workers and removes their networks.
func (cl *cluster) close() {
	cl.end()
	if cl.networks != nil {
		cl.networks.world.Close()
	}
}

// end kills all workers, and waits until the launcher has seen that.
func (cl *cluster) end() {
	_ = cl.await(context.Background(), func() bool {
		for _, a := range cl.workers {
			_ = a.signal(syscall.SIGKILL) // gone: nothing to do
		}
		return cl.ended
	})
}

// A worker is one process of a cluster. Its fields and methods need the cluster's mu.
type worker struct {
	number  int
	process proc.Process // leads its own process group; zero: not started yet
	steps   uint64
	sum     string
	done    bool
	late    bool       // it rejoined after the run had ended, and reported that
	seen    bool       // it was in a view
	misfit  bool       // it has incompatible options, and the run must refuse it
	why     string     // the error that it reported
	struck  chaos.Kind // Kill or Drain, if such a fault hit it
	ended   bool
	status  string // how it exited
	rss     []int  // resident memory in KiB, one value per sampleInterval
	frozen  int    // the number of faults that now hold it stopped
}

// leftProcesses reports whether a process of the worker's group outlives it. It waits a moment for processes
// that were killed together with the worker.
func (w *worker) leftProcesses() bool {
	for late := time.Now().Add(proc.KillWait); w.process.PID > 0 && syscall.Kill(-w.process.PID, 0) == nil; time.Sleep(sampleInterval / 10) {
		if time.Now().After(late) {
			return true
		}
	}
	return false
}

// signal sends s to the worker's process group, unless the worker has exited.
func (w *worker) signal(s syscall.Signal) error {
	if w.ended || w.process.PID == 0 {
		return errGone
	}
	return syscall.Kill(-w.process.PID, s)
}

// sampleMemory appends the worker's resident memory to rss.
func (w *worker) sampleMemory() {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", w.process.PID))
	if err != nil {
		return // gone, or not Linux
	}
	_, rest, _ := strings.Cut(string(text), "VmRSS:")
	var kib int
	if _, err := fmt.Sscan(rest, &kib); err == nil {
		w.rss = append(w.rss, kib)
	}
}
