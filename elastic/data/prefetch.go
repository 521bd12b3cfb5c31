package data

import (
	"context"
	"sync"
)

// A prefetcher reads samples on several goroutines before the loop needs them. A batchReader announces
// the upcoming samples with plan, and gets them with take. Buffers (rows) are reused.
type prefetcher struct {
	read func(sample int, x, y []float32) error
	x, y int // numbers in a sample

	mu      sync.Mutex
	rows    map[int]*row // by sample number: the planned samples, and others still being read
	queue   []*row       // not yet being read; the most urgent first
	free    []*row
	awaited *row // the loop waits for it
	closed  bool
	work    sync.Cond // signals that the queue has rows, or closed
	done    sync.Cond // signals that awaited is ready, or closed
	all     sync.WaitGroup
}

// A row is the buffer of one sample.
type row struct {
	sample int
	x, y   []float32
	err    error
	state  state
	uses   int // remaining occurrences in the plan; a small data set repeats soon
}

type state uint8

const (
	queued state = iota
	reading
	ready
)

// newPrefetcher starts readers goroutines, which run until close.
func newPrefetcher(read func(int, []float32, []float32) error, x, y, readers int) *prefetcher {
	a := &prefetcher{read: read, x: x, y: y, rows: make(map[int]*row)}
	a.work.L, a.done.L = &a.mu, &a.mu
	for range readers {
		a.all.Go(a.serve)
	}
	return a
}

func (a *prefetcher) close() {
	a.stop()
	a.all.Wait()
}

func (a *prefetcher) stop() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.closed = true
	a.work.Broadcast()
	a.done.Broadcast()
}

// serve is a reader goroutine: it reads queued rows until the prefetcher is closed.
func (a *prefetcher) serve() {
	a.mu.Lock()
	defer a.mu.Unlock()
	for {
		for len(a.queue) == 0 && !a.closed {
			a.work.Wait()
		}
		if a.closed {
			return
		}
		r := a.queue[0]
		a.queue, r.state = a.queue[1:], reading
		a.mu.Unlock()
		err := a.read(r.sample, r.x, r.y)
		a.mu.Lock()
		r.err, r.state = err, ready
		if r.uses == 0 {
			a.drop(r)
		}
		if r == a.awaited {
			a.done.Signal()
		}
	}
}

// plan sets the samples that take will be asked for, in order. Samples that were read for the
// previous plan are kept if they are in the new one.
func (a *prefetcher) plan(samples []int) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, r := range a.rows {
		r.uses = 0
	}
	a.queue = nil
	for _, s := range samples {
		r := a.rows[s]
		if r == nil {
			r = a.newRow(s)
		}
		if r.uses++; r.uses == 1 && r.state == queued {
			a.queue = append(a.queue, r)
		}
	}
	for _, r := range a.rows {
		if r.uses == 0 && r.state != reading {
			a.drop(r)
		}
	}
	a.work.Broadcast()
}

func (a *prefetcher) newRow(sample int) *row {
	var r *row
	if n := len(a.free); n > 0 {
		r, a.free = a.free[n-1], a.free[:n-1]
	} else {
		all := make([]float32, a.x+a.y)
		r = &row{x: all[:a.x:a.x], y: all[a.x:]}
	}
	r.sample, r.state, r.err = sample, queued, nil
	a.rows[sample] = r
	return r
}

func (a *prefetcher) drop(r *row) {
	delete(a.rows, r.sample)
	a.free = append(a.free, r)
}

// take copies planned samples to the rows of x and y. It calls waits before it blocks for one.
func (a *prefetcher) take(ctx context.Context, samples []int, x, y []float32, waits func()) error {
	for i, s := range samples {
		r, err := a.await(ctx, s, waits)
		if err == nil && r.err != nil { // retry once: the error may have been transient
			r.err = a.read(s, r.x, r.y)
			err = r.err
		}
		if err != nil {
			return err
		}
		copy(x[i*a.x:], r.x)
		copy(y[i*a.y:], r.y)
		a.release(r)
	}
	return nil
}

// await returns the row of a sample once it is read. The row stays valid until release.
func (a *prefetcher) await(ctx context.Context, sample int, waits func()) (*row, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	r := a.rows[sample]
	if r.state != ready {
		waits()
	}
	for a.awaited = r; r.state != ready && !a.closed; {
		a.done.Wait()
	}
	a.awaited = nil
	if r.state != ready {
		return nil, context.Cause(ctx)
	}
	return r, nil
}

func (a *prefetcher) release(r *row) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if r.uses--; r.uses == 0 {
		a.drop(r)
	}
}
