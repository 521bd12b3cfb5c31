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

// A cluster is the workers to which the faults happen. It is the launcher.Driver of their job: the
// launcher starts them as in any run, and calls the cluster to tell what becomes of them.
type cluster struct {
	want     *scenario
	out      *console.Printer
	networks *networks // nil: all share the network of this host
	shm      map[string]bool
	sizes    chan int      // tells the launcher for how many workers there are slots
	done     chan struct{} // closed when the launcher has returned

	mu      sync.Mutex // guards all below, and the fields of its workers
	workers []*worker
	slots   int
	coming  chaos.Fault // the fault that brings the next workers
	ended   bool        // the launcher has returned
	err     error       // of the launcher
	audit   chaos.Audit
	epoch   uint64
	view    []int
	cuts    int
	faults  map[chaos.Kind]int
	stall   stall
	changed chan struct{} // closed and replaced at each change
}

func newCluster(s *scenario, out *console.Printer) *cluster {
	cl := &cluster{
		want: s, out: out, shm: segments(), sizes: make(chan int), slots: s.n,
		faults: map[chaos.Kind]int{}, changed: make(chan struct{}), done: make(chan struct{}),
	}
	if s.apart {
		cl.networks = newNetworks(s.gates, s.line)
	}
	return cl
}

// begin starts the launcher, and waits until all first workers run. Its error is why none does.
func (cl *cluster) begin(ctx context.Context) error {
	w := cl.want.worker
	w.ReportSteps = true
	go func() {
		defer close(cl.done)
		err := launcher.Drive(ctx, cl.out, w, cl.want.n, append([]string{cl.want.prog}, cl.want.args...), cl, cl.sizes)
		cl.mu.Lock()
		defer cl.mu.Unlock()
		cl.ended, cl.err = true, err
		cl.broadcast()
	}()
	go cl.watch(ctx)
	if err := cl.await(ctx, func() bool { return cl.started(cl.want.n) }); err != nil {
		return err
	}
	cl.mu.Lock()
	defer cl.mu.Unlock()
	if len(cl.workers) == 0 {
		return cl.err
	}
	return nil
}

// started reports whether so many workers have been started, or no more will be; mu is held.
func (cl *cluster) started(n int) bool {
	return cl.ended || len(cl.workers) >= n && !slices.ContainsFunc(cl.workers[:n], func(a *worker) bool { return a.process.PID == 0 })
}

// join makes slots for more workers, and waits until those run.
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

// Starts prepares a worker: its delay, its options, and a network of its own if there are any.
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
	return nil
}

// delayAndMisfit lets a worker load for a while, and gives a misfit another codec than the run.
func (cl *cluster) delayAndMisfit(s *agent.Start) {
	loads := cl.coming.Loads
	if s.Worker < cl.want.n && cl.want.loading > 0 {
		loads = time.Duration(rand.New(rand.NewPCG(cl.want.seed, uint64(s.Worker))).Int64N(int64(cl.want.loading)))
	}
	if loads > 0 {
		s.Path, s.Args = "/bin/sh", append([]string{"-c", `sleep "$0" && exec "$@"`, fmt.Sprint(loads.Seconds()), s.Path}, s.Args...)
	}
	if cl.workers[s.Worker].misfit {
		other := "half"
		if cl.want.worker.Codec == other {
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

// await waits until so, which is called with mu held, returns true.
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
	for now := range proc.Ticks(ctx, lookTime) {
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
			a.weigh()
		}
		cl.stall.look(now, cl.cuts > 0 || 2*frozen >= living)
		cl.mu.Unlock()
	}
}

// close ends what still runs.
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
	process proc.Process // and its group; zero: it does not run yet
	steps   uint64
	sum     string
	done    bool
	late    bool // it came back when the run had ended, and knows that
	seen    bool // it was in a view
	misfit  bool // its options are not those of the run
	why     string
	struck  chaos.Kind // killed or drained by us
	ended   bool
	status  string // how
	rss     []int  // KiB, at each look
	frozen  int    // how many faults stop it
}

// leaves reports whether a process of the worker's group outlives it. Those that were killed with it may
// take a moment to be gone.
func (w *worker) leaves() bool {
	for late := time.Now().Add(proc.KillWait); w.process.PID > 0 && syscall.Kill(-w.process.PID, 0) == nil; time.Sleep(lookTime / 10) {
		if time.Now().After(late) {
			return true
		}
	}
	return false
}

// signal reaches the worker and what it has started, unless it has ended.
func (w *worker) signal(s syscall.Signal) error {
	if w.ended || w.process.PID == 0 {
		return errGone
	}
	return syscall.Kill(-w.process.PID, s)
}

// weigh notes the memory that the worker has.
func (w *worker) weigh() {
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
