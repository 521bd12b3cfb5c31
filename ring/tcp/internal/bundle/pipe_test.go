package bundle

import (
	"context"
	"io"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/ringrun/ringrun/ring"
)

// A line is one direction of a pipe. It carries bytes at a rate, and frames become readable when all of them has arrived.
type line struct {
	rate   func() float64 // bytes per second, when a frame is sent
	window int            // the backlog at which the sender waits

	frames []timedFrame // not yet polled
	// drained is when the last byte arrives, and busy is the total time that all bytes take.
	drained time.Time
	busy    time.Duration
	ended   bool // the sender has closed
}

type timedFrame struct {
	frame
	began, arrives time.Time
}

func (l *line) backlog(now time.Time) (bytes int) {
	for _, f := range l.frames {
		if f.arrives.After(now) {
			share := min(1, float64(f.arrives.Sub(now))/float64(f.arrives.Sub(f.began)))
			bytes += int(share * float64(len(f.body)))
		}
	}
	return bytes
}

// A pipe is a connection in memory, for virtual time.
type pipe struct {
	mu      sync.Mutex
	changed chan struct{} // closed and replaced after each change
}

func (p *pipe) signal() {
	close(p.changed)
	p.changed = make(chan struct{})
}

// wait releases the lock until something changes, or until a time.
func (p *pipe) wait(until time.Time) {
	changed := p.changed
	p.mu.Unlock()
	defer p.mu.Lock()

	timer := time.NewTimer(time.Until(until))
	defer timer.Stop()
	select {
	case <-changed:
	case <-timer.C:
	}
}

// An end is one end of a pipe, and a Conn.
type end struct {
	*pipe
	out, in *line
	begun   frame
	unread  []byte
	woken   bool
	closed  bool
}

func newPipe(rate func() float64) (dialer, acceptor *end) {
	p := &pipe{changed: make(chan struct{})}
	there, back := &line{rate: rate, window: 1 << 20}, &line{rate: rate, window: 1 << 20}
	return &end{pipe: p, out: there, in: back}, &end{pipe: p, out: back, in: there}
}

func (e *end) Begin(h ring.Header, body []byte) { e.begun = frame{h, body} }

func (e *end) Push(wait bool) (bool, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	l := e.out
	for !e.closed && l.backlog(time.Now()) > l.window {
		if !wait {
			return false, nil
		}
		e.wait(time.Now().Add(time.Millisecond))
	}
	if e.closed {
		return false, net.ErrClosed
	}

	began := time.Now()
	if l.drained.After(began) {
		began = l.drained
	}
	takes := time.Duration(float64(ring.HeaderBytes+len(e.begun.body)) / l.rate() * 1e9)
	l.drained = began.Add(takes)
	l.busy += takes
	l.frames = append(l.frames, timedFrame{frame{e.begun.header, append([]byte(nil), e.begun.body...)}, began, l.drained})
	e.signal()
	return true, nil
}

func (e *end) Send(h ring.Header, body []byte) error {
	e.Begin(h, body)
	_, err := e.Push(true)
	return err
}

func (e *end) Poll() (ring.Header, bool, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.unread, e.woken = nil, false
	switch l := e.in; {
	case e.closed:
		return ring.Header{}, false, net.ErrClosed
	case len(l.frames) == 0 && l.ended:
		return ring.Header{}, false, io.ErrUnexpectedEOF
	case len(l.frames) == 0 || l.frames[0].arrives.After(time.Now()):
		return ring.Header{}, false, nil
	default:
		f := l.frames[0]
		l.frames = l.frames[1:]
		e.unread, e.woken = f.body, true
		return f.header, true, nil
	}
}

func (e *end) Next() (ring.Header, error) {
	for {
		if h, ok, err := e.Poll(); ok || err != nil {
			return h, err
		}
		e.Await()
	}
}

func (e *end) TryRead(p []byte) (int, error) {
	if len(e.unread) == 0 {
		return 0, io.EOF
	}
	n := copy(p, e.unread)
	e.unread = e.unread[n:]
	return n, nil
}

func (e *end) Read(p []byte) (int, error) { return e.TryRead(p) }

func (e *end) Await() error {
	e.mu.Lock()
	defer e.mu.Unlock()
	for l := e.in; !e.closed && !e.woken; {
		switch {
		case len(l.frames) == 0 && l.ended:
			return nil
		case len(l.frames) == 0:
			e.wait(time.Now().Add(time.Hour))
		case l.frames[0].arrives.After(time.Now()):
			e.wait(l.frames[0].arrives)
		default:
			return nil
		}
	}
	return nil
}

func (e *end) Wake() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.woken = true
	e.signal()
}

func (e *end) Backlog() (int, time.Duration) {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.out.backlog(time.Now()), e.out.busy - max(0, time.Until(e.out.drained))
}

func (e *end) Gauge() ring.Gauge { return ring.Gauge{} }

func (e *end) Close() error {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.closed, e.out.ended = true, true
	e.signal()
	return nil
}

// A network has the pipes of one link.
type network struct {
	// rate returns the speed of the connection of a number. The first has the number 0.
	rate func(number int) float64
	// refuses reports whether the connection of a number fails to open. It may be nil.
	refuses func(number int) bool

	mu    sync.Mutex
	pipes map[int][2]*end
}

func (n *network) pipe(number int) [2]*end {
	n.mu.Lock()
	defer n.mu.Unlock()
	if _, ok := n.pipes[number]; !ok {
		dialer, acceptor := newPipe(func() float64 { return n.rate(number) })
		n.pipes[number] = [2]*end{dialer, acceptor}
	}
	return n.pipes[number]
}

// link returns both ends of a link, which are closed with the test.
func (n *network) link(t *testing.T, cfg Config) (dialer, acceptor *Link) {
	n.pipes = map[int][2]*end{}
	var ends [2]*Link
	for side := range ends {
		cfg.Dialer = side == 0
		cfg.Connect = func(_ context.Context, number int) (Conn, error) {
			if n.refuses != nil && n.refuses(number) {
				return nil, net.ErrClosed
			}
			return n.pipe(number)[side], nil
		}
		ends[side] = New(n.pipe(0)[side], cfg)
		t.Cleanup(func() { ends[side].Close() })
	}
	return ends[0], ends[1]
}
