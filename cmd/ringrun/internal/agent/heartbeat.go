package agent

import (
	"fmt"
	"io"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
)

// Heartbeats between the launcher and the agents on other hosts. They let each side notice that the other
// is gone although the connection was not closed, as after a power loss or a network cut. The lease is the
// longest silence that either side tolerates; a beat is the interval between two heartbeats.
//
//	          launcher                         agent
//	every beat: lease ────────────────────────▶
//	            ◀───────────────────────── alive
//	silent for a third of the lease: warns
//	silent for the lease: drops the host,    silent for the lease: stops its
//	and counts its workers as lost           workers, and exits
//
// Both sides count beats, not wall time, so a process that was suspended or starved of CPU does not blame
// the other for the silence.
const (
	DefaultLease = 15 * time.Second
	longestBeat  = time.Second
	leaseBeats   = 8 // the minimum number of beats in a lease
)

func beatOf(lease time.Duration) time.Duration { return min(longestBeat, lease/leaseBeats) }

// A heartbeat counts the beats since data last arrived. Any goroutine may call heard.
type heartbeat struct {
	lease  time.Duration
	fresh  atomic.Bool
	silent int // beats
}

func (p *heartbeat) heard() { p.fresh.Store(true) }

// beat is called once per beat, and returns how long the other side has been silent.
func (p *heartbeat) beat() time.Duration {
	p.silent++
	if p.fresh.Swap(false) {
		p.silent = 0
	}
	return time.Duration(p.silent) * beatOf(p.lease)
}

// A heartbeatReader calls heard whenever it has read something.
type heartbeatReader struct {
	io.Reader
	heard func()
}

func (h heartbeatReader) Read(p []byte) (int, error) {
	n, err := h.Reader.Read(p)
	if n > 0 {
		h.heard()
	}
	return n, err
}

// Beat renews the lease of an agent on another host until Read has ended, and kills the connection when
// the agent is silent for too long. Silence does not count while Read is blocked because the launcher's
// own output is not read.
func (c *Conn) Beat(lease time.Duration, note func(string, ...any)) {
	c.heartbeat.lease = lease
	tick := time.NewTicker(beatOf(lease))
	defer tick.Stop()
	told := false
	for {
		c.Send(Request{Lease: lease})
		select {
		case <-tick.C:
		case <-c.readDone:
			return
		}
		if !c.reading.Load() {
			c.heartbeat.heard()
		}
		switch silence := c.heartbeat.beat(); {
		case silence == 0 && told:
			told = false
			note("host %s answers again", c.Host.Name)
		case silence >= lease:
			c.stderrMu.Lock()
			c.stderr = fmt.Sprintf("no answer for %v: it is cut off from the network, or has lost power (-lease)", lease)
			c.stderrMu.Unlock()
			c.Kill()
			return
		case silence >= lease/3 && !told:
			told = true
			note("host %s has not answered for %v: it is unreachable or overloaded; its workers count as lost after %v", c.Host.Name, console.Round(silence), lease)
		}
	}
}

// outlastLease adds ssh options that make its keep-alive timeout longer than the lease, so that the lease
// expires first. They also keep ssh from becoming a ControlMaster, which would linger and ignore SIGTERM.
func outlastLease(args []string, lease time.Duration) []string {
	at := slices.Index(args, "-T")
	if at < 0 {
		return args
	}
	return slices.Insert(args, at+1, "-o", fmt.Sprintf("ServerAliveInterval=%d", int(lease.Seconds())/3+2), "-o", "ControlMaster=no")
}

// A sendQueue writes lines to an agent in order, in the background, so that the sender never waits.
// An agent reads nothing while it starts a worker, which may block until the launcher reads the agent's
// events; a blocking send could therefore deadlock.
type sendQueue struct {
	to io.WriteCloser

	mu   sync.Mutex
	last chan struct{} // closed when the last queued function has run; nil before the first
}

// put queues a line, and keeps the slice. It is dropped after close, or if the agent is gone.
func (q *sendQueue) put(line []byte) { q.do(func() { _, _ = q.to.Write(line) }) }

// close queues the closing of the agent's stdin.
func (q *sendQueue) close() (done <-chan struct{}) { return q.do(func() { q.to.Close() }) }

// do calls f after the functions of all earlier calls.
func (q *sendQueue) do(f func()) <-chan struct{} {
	q.mu.Lock()
	defer q.mu.Unlock()
	before, done := q.last, make(chan struct{})
	q.last = done
	go func() {
		defer close(done)
		if before != nil {
			<-before
		}
		f()
	}()
	return done
}
