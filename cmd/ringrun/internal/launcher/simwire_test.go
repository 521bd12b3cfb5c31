package launcher

import (
	"bytes"
	"net"
	"sync"
	"time"
)

// A wire stands for an ssh connection. While it is stalled it keeps what is written, as TCP does, and then delivers it.
type wire struct {
	launcher *simLauncher
	host     *simHost
	agent    *simAgent // nil until one has taken it

	near, far *wireEnd // at the launcher, and at the agent

	mu        sync.Mutex
	changed   *sync.Cond
	isStalled bool
	isDead    bool // one end has lost its power, so nothing arrives any more
}

type wireEnd struct {
	net.Conn // for the methods that nobody calls
	wire     *wire
	other    *wireEnd
	inbox    bytes.Buffer
	hasEnded bool // nothing follows the inbox
	isClosed bool
}

func newWire(l *simLauncher, h *simHost) *wire {
	w := &wire{launcher: l, host: h}
	w.changed = sync.NewCond(&w.mu)
	w.near = &wireEnd{wire: w}
	w.far = &wireEnd{wire: w, other: w.near}
	w.near.other = w.far
	return w
}

func (w *wire) update(change func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	change()
	w.changed.Broadcast()
}

// reset closes both ends, and loses what was on its way.
func (w *wire) reset() {
	w.update(func() { w.near.isClosed, w.far.isClosed = true, true })
}

// Read waits for data even if b is empty.
func (e *wireEnd) Read(b []byte) (int, error) {
	w := e.wire
	w.mu.Lock()
	defer w.mu.Unlock()

	for !e.isClosed {
		if !w.isStalled && !w.isDead && (e.inbox.Len() > 0 || e.hasEnded) {
			return e.inbox.Read(b)
		}
		w.changed.Wait()
	}
	return 0, net.ErrClosed
}

func (e *wireEnd) Write(b []byte) (int, error) {
	e.wire.update(func() {
		if !e.other.hasEnded {
			e.other.inbox.Write(b)
		}
	})
	return len(b), nil
}

func (e *wireEnd) Close() error {
	e.wire.update(func() {
		e.isClosed = true
		e.other.hasEnded = true
	})
	return nil
}

func (e *wireEnd) SetDeadline(time.Time) error { return nil }

// writeHalf is the input of ssh: closing it leaves the output open.
type writeHalf struct{ *wireEnd }

func (h writeHalf) Close() error {
	h.wire.update(func() { h.other.hasEnded = true })
	return nil
}

// A simListener is the port of an agent's post.
type simListener struct {
	calls  chan net.Conn
	closed chan struct{}
	once   sync.Once
}

func (l *simListener) Accept() (net.Conn, error) {
	select {
	case conn := <-l.calls:
		return conn, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *simListener) Close() error {
	l.once.Do(func() { close(l.closed) })
	return nil
}

func (l *simListener) Addr() net.Addr { return nil }
