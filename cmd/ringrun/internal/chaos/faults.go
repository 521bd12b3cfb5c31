package chaos

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/bench/lab"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/elastic/chaos"
	"github.com/ringrun/ringrun/membership/input"
	"github.com/ringrun/ringrun/ring/slow"
)

// Fault injection for ringrun chaos. Do and Await implement chaos.Stage, which a chaos.Player drives.
// Kills, drains and pauses are signals; cuts and NATs use the network namespaces of package lab.

// Do injects a fault. For a fault that lasts, it returns the function that ends it.
func (cl *cluster) Do(f chaos.Fault) (undo func() error, err error) {
	cl.mu.Lock()
	cl.faults[f.Kind]++
	workers := cl.workers
	cl.mu.Unlock()
	switch f.Kind {
	case chaos.Join, chaos.Misfit:
		return nil, cl.join(f)
	case chaos.Cut:
		return cl.cut(f)
	}
	if f.Peer >= len(workers) {
		return nil, fmt.Errorf("p%d has not been started", f.Peer)
	}
	a := workers[f.Peer]
	switch f.Kind {
	case chaos.Kill:
		return nil, cl.strike(a, f.Kind, syscall.SIGKILL)
	case chaos.Drain:
		return nil, cl.strike(a, f.Kind, syscall.SIGTERM)
	case chaos.Stop:
		return func() error { return cl.freeze(a, -1) }, cl.freeze(a, 1)
	case chaos.Slow:
		return cl.slow(a, f.Delay), nil
	}
	return nil, fmt.Errorf("the fault %s cannot be applied to workers", f.Kind)
}

// Await waits until the given step is committed. It fails if the run ends first.
func (cl *cluster) Await(ctx context.Context, step uint64) error {
	err := cl.await(ctx, func() bool { return cl.audit.Steps() >= step || cl.over() })
	cl.mu.Lock()
	defer cl.mu.Unlock()
	if err == nil && cl.audit.Steps() < step {
		return errProgramEnded
	}
	return err
}

// present returns the view's workers that were not killed or drained, and the number of running workers.
func (cl *cluster) present() (view []int, living int) {
	cl.mu.Lock()
	defer cl.mu.Unlock()
	for _, i := range cl.view {
		if i < len(cl.workers) && !cl.workers[i].ended && cl.workers[i].struck == "" {
			view = append(view, i)
		}
	}
	for _, a := range cl.workers {
		if !a.ended {
			living++
		}
	}
	return view, living
}

var errGone = errors.New("the worker has already exited")

// strike kills or drains a worker.
func (cl *cluster) strike(w *worker, k chaos.Kind, s syscall.Signal) error {
	cl.mu.Lock()
	defer cl.mu.Unlock()
	w.struck = k
	return w.signal(s)
}

func (cl *cluster) cut(f chaos.Fault) (undo func() error, err error) {
	heal, err := cl.networks.cut(f.Sides[0], f.Sides[1])
	if err != nil {
		return nil, err
	}
	cl.mu.Lock()
	defer cl.mu.Unlock()
	cl.cuts++
	return func() error {
		cl.mu.Lock()
		cl.cuts--
		cl.mu.Unlock()
		heal()
		return nil
	}, nil
}

// maxApart is the most workers that can have their own network namespaces.
const maxApart = 200

// Networks are the network namespaces of package lab, one for each worker, which can be cut off from each
// other or lie behind NATs.
type networks struct {
	world *lab.Net
	site  *lab.Site  // shared by all workers; nil: each has its own
	gates []lab.Gate // assigned round-robin, if each worker has its own site
	line  slow.Line

	mu    sync.Mutex
	hosts map[int]*lab.Host
}

func newNetworks(gates []lab.Gate, line slow.Line) *networks {
	n := &networks{world: lab.New(), gates: gates, line: line, hosts: map[int]*lab.Host{}}
	if gates == nil && line == (slow.Line{}) {
		n.site = n.world.Internet.Site(lab.Gate{Translates: true}, line)
	}
	return n
}

// siteOf returns the site (a LAN behind a gateway) for a worker's host.
func (n *networks) siteOf(worker int) *lab.Site {
	switch {
	case n.site != nil:
		return n.site
	case n.gates == nil:
		return n.world.Internet.Site(lab.Gate{}, n.line)
	}
	return n.world.Internet.Site(n.gates[worker%len(n.gates)], n.line)
}

func (s *scenario) readGates(text string) (string, error) {
	s.gates = nil
	for _, name := range input.List(text) {
		g, err := lab.GateNamed(name)
		if err != nil {
			return "", err
		}
		s.gates = append(s.gates, g)
	}
	if len(s.gates) > 0 && s.gates[0].Filters {
		return "", fmt.Errorf("%q: the first worker starts the run, so it must be public, not behind a NAT", text)
	}
	return text, nil
}

func (s *scenario) readLine(text string) (string, error) {
	if text == "" {
		return "", nil
	}
	line, err := slow.Parse(text)
	s.line = line
	return text, err
}

// targets returns the workers of a view that a fault may hit. It excludes the last one that others can dial,
// without which the workers behind NATs could not find each other.
func (s *scenario) targets(view []int) []int {
	if s.gates == nil {
		return view
	}
	open := func(worker int) bool { return !s.gates[worker%len(s.gates)].Filters }
	last := slices.IndexFunc(view, open)
	if last < 0 || slices.ContainsFunc(view[last+1:], open) {
		return view
	}
	return slices.Delete(slices.Clone(view), last, last+1)
}

// needNetworks turns on network namespaces if an option or a cut needs them, and fails if the system does
// not allow them. For a user who is not root it runs this program again in a user namespace, and exits
// with its status.
func (s *scenario) needNetworks(cuts bool) error {
	what := ""
	switch {
	case s.gates != nil:
		what = "-behind"
	case s.line != slow.Line{}:
		what = "-link"
	case s.apart:
		what = "-apart"
	case cuts && s.faults == nil:
		what = "cut (-without cut disables this fault)"
	case cuts:
		what = "cut"
	default:
		return nil
	}
	s.apart = true
	if status, ran := lab.Enter(); ran {
		os.Exit(status)
	}
	if err := lab.Possible(); err != nil {
		return fmt.Errorf("%s: %w", what, err)
	}
	return nil
}

// freeze adds n, 1 or -1, to the worker's count of pauses. The worker is stopped while the count is positive.
func (cl *cluster) freeze(w *worker, n int) error {
	cl.mu.Lock()
	defer cl.mu.Unlock()
	if w.frozen += n; w.frozen > 0 {
		return w.signal(syscall.SIGSTOP)
	}
	return w.signal(syscall.SIGCONT)
}

// slow stops a worker for d, then lets it run for d, and so on, until undo.
func (cl *cluster) slow(w *worker, d time.Duration) (undo func() error) {
	ctx, cancel := context.WithCancel(context.Background())
	var slowing sync.WaitGroup
	slowing.Go(func() {
		for ctx.Err() == nil {
			for _, n := range []int{1, -1} {
				_ = cl.freeze(w, n) // gone: nothing to do
				_ = proc.Sleep(ctx, d)
			}
		}
	})
	return func() error {
		cancel()
		slowing.Wait()
		return nil
	}
}

// host returns the network namespace of a worker, which need not have been started yet.
func (n *networks) host(worker int) (*lab.Host, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if h := n.hosts[worker]; h != nil {
		return h, nil
	}
	if worker >= maxApart {
		return nil, fmt.Errorf("at most %d workers can have their own network namespaces", maxApart)
	}
	h, err := n.siteOf(worker).Host()
	if err == nil {
		n.hosts[worker] = h
	}
	return h, err
}

// cut silently drops all packets between two sets of workers until heal is called.
func (n *networks) cut(left, right []int) (heal func(), err error) {
	if n == nil {
		return nil, errors.New("the workers do not have their own network namespaces")
	}
	var sides [2][]*lab.Host
	for i, side := range [][]int{left, right} {
		for _, worker := range side {
			h, err := n.host(worker)
			if err != nil {
				return nil, err
			}
			sides[i] = append(sides[i], h)
		}
	}
	return lab.Cut(sides[0], sides[1]), nil
}
