// Package sim is a virtual clock and a network of flows, on which the benchmarks simulate clusters that this machine
// is not. A simulation runs on one goroutine at a time, and the same seed gives the same result.
//
// The source files are:
//
//	clock.go       events, and processes that wait for them
//	cluster.go     peers, sites and failures, as flags and files describe them
//	net.go         flows, which share the links fairly
//	collective.go  all-reduces as flows, and their overlap with the backward pass
package sim

import (
	"container/heap"
	"context"
	"iter"
	"time"
)

// A Clock runs events in the order of their times, and those of one time in the order of their creation.
type Clock struct {
	now    time.Duration
	events events
	made   uint64

	current *process
	stops   []func()
}

type event struct {
	at     time.Duration
	number uint64
	do     func()
}

type events []event

func (e events) Len() int      { return len(e) }
func (e events) Swap(i, j int) { e[i], e[j] = e[j], e[i] }
func (e *events) Push(x any)   { *e = append(*e, x.(event)) }

func (e events) Less(i, j int) bool {
	return e[i].at < e[j].at || e[i].at == e[j].at && e[i].number < e[j].number
}

func (e *events) Pop() any {
	last := (*e)[len(*e)-1]
	*e = (*e)[:len(*e)-1]
	return last
}

// Now returns the time since the start.
func (c *Clock) Now() time.Duration { return c.now }

// After makes an event of do.
func (c *Clock) After(d time.Duration, do func()) {
	c.made++
	heap.Push(&c.events, event{c.now + max(d, 0), c.made, do})
}

// Next runs the next event, and reports whether there was one by the given time.
func (c *Clock) Next(until time.Duration) bool {
	if len(c.events) == 0 || c.events[0].at > until {
		return false
	}
	e := heap.Pop(&c.events).(event)
	c.now = e.at
	e.do()
	return true
}

// Forever is longer than any simulation. Sums of a few such times do not overflow.
const Forever = time.Duration(1 << 60)

// Run runs the events up to the given time, and then ends the processes that still wait.
func (c *Clock) Run(ctx context.Context, until time.Duration) error {
	for ctx.Err() == nil && c.Next(until) {
	}
	for _, stop := range c.stops {
		stop()
	}
	return context.Cause(ctx)
}

// A process is a coroutine: sequential code that waits for events.
type process struct {
	yield  func(struct{}) bool
	resume func() (struct{}, bool)
}

// ended is the panic that unwinds a process when Run ends.
type ended struct{}

// Go starts f as a process, in which Wait and Sleep may be called.
func (c *Clock) Go(f func()) {
	p := new(process)
	resume, stop := iter.Pull(func(yield func(struct{}) bool) {
		defer func() {
			if r := recover(); r != nil && r != (ended{}) {
				panic(r)
			}
		}()
		p.yield = yield
		f()
	})
	p.resume, c.stops = resume, append(c.stops, stop)
	c.wake(p)
}

func (c *Clock) wake(p *process) {
	c.After(0, func() {
		c.current = p
		p.resume()
	})
}

// Wait calls start, and suspends the calling process until done is called, which must happen at most once.
func (c *Clock) Wait(start func(done func())) {
	p := c.current
	start(func() { c.wake(p) })
	if !p.yield(struct{}{}) {
		panic(ended{})
	}
}

// Sleep suspends the calling process.
func (c *Clock) Sleep(d time.Duration) { c.Wait(func(done func()) { c.After(d, done) }) }

// All calls start, which calls part for each thing that it begins. It calls done when all those have ended.
func All(done func(), start func(part func() (ended func()))) {
	left := 1
	end := func() {
		if left--; left == 0 {
			done()
		}
	}
	start(func() func() { left++; return end })
	end()
}

// Seconds converts a number of seconds, up to Forever.
func Seconds(s float64) time.Duration { return time.Duration(min(s*1e9+0.5, float64(Forever))) }
