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

// Do lets a fault begin. With Await it makes the cluster a chaos.Stage, on which a chaos.Player plays
// faults: signals to workers, newcomers, and cuts between the workers' networks.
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
	return nil, fmt.Errorf("%s is not for workers", f.Kind)
}

// Await waits for a step, or for the end of all workers.
func (cl *cluster) Await(ctx context.Context, step uint64) error {
	err := cl.await(ctx, func() bool { return cl.audit.Steps() >= step || cl.over() })
	cl.mu.Lock()
	defer cl.mu.Unlock()
	if err == nil && cl.audit.Steps() < step {
		return errProgramEnded
	}
	return err
}

// present returns the peers of the view that were not struck, and how many workers
// run.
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

var errGone = errors.New("it has ended already")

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

// maxApart is for how many workers there are networks.
const maxApart = 200

// Networks are the network namespaces of package lab, one for each worker, which can be cut off from each
// other or lie behind NATs.
type networks struct {
	world *lab.Net
	site  *lab.Site  // of all; nil: each has its own
	gates []lab.Gate // of the workers in turn, if each has its own site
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

// siteOf returns where the host of a worker is to be.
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
		return "", fmt.Errorf("%q: the first worker founds the run, and must be public", text)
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

// spare returns the workers of a view to which faults may happen: not the last one that others can dial,
// without which those behind NATs could not find each other.
func (s *scenario) spare(view []int) []int {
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

// needNetworks gives the workers networks of their own if an option or a cut needs that, or tells why they
// cannot have any. For a user who is not root it runs this program again in a user namespace, and exits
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
		what = "cut (-without cut leaves that out)"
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

// freeze stops a worker for n = 1, and undoes that for n = -1. It runs while no fault stops it.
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
		return nil, fmt.Errorf("no more than %d workers can have networks of their own", maxApart)
	}
	h, err := n.siteOf(worker).Host()
	if err == nil {
		n.hosts[worker] = h
	}
	return h, err
}

// cut lets nothing pass between two sides until heal is called: what one sends to the other
// is dropped silently, as behind a cut cable.
func (n *networks) cut(left, right []int) (heal func(), err error) {
	if n == nil {
		return nil, errors.New("the workers have no networks of their own")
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
