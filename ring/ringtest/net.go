// Package ringtest has an in-memory network for tests of what is built on
// package ring, and the suite that every transport must pass. It also has the tiers of ringrun's own tests.
//
// This package serves ringrun itself, and the tests of custom transports and collectives.
//
// The network uses no sockets and no clock but package time's, so that it runs
// inside a testing/synctest bubble.
package ringtest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/ringrun/ringrun/ring"
)

// Net is an in-memory network between peers, into which a test can inject faults.
type Net struct {
	opts Options

	mu      sync.Mutex // guards what follows, and all pipes
	waiting map[call]*meeting
	links   map[*link]bool // open at this end
	stalled map[string]bool
	killed  map[string]bool
}

// Options describes a network. Zero fields mean the defaults.
type Options struct {
	FrameBytes int           // default 64 KiB
	Lanes      int           // default 1
	Window     int           // bytes that a link holds before Send blocks; default 4 frames
	Delay      time.Duration // from Send to the other end; default none
	// Pollable makes links that can be polled, and a short lane. A polling goroutine spins,
	// which stops the clock of a testing/synctest bubble.
	Pollable bool
}

// NewNet returns a network without peers; Transport adds them.
func NewNet(opts Options) *Net {
	opts.FrameBytes = cmp.Or(opts.FrameBytes, 64<<10)
	opts.Lanes = cmp.Or(opts.Lanes, 1)
	opts.Window = cmp.Or(opts.Window, 4*opts.FrameBytes)
	return &Net{
		opts:    opts,
		waiting: map[call]*meeting{},
		links:   map[*link]bool{},
		stalled: map[string]bool{},
		killed:  map[string]bool{},
	}
}

// Transport returns the transport of one peer.
func (n *Net) Transport(self string) ring.Transport {
	return &transport{net: n, self: self, closed: make(chan struct{})}
}

// Cut breaks all links between two peers, as if each had reset them. New ones
// can be opened.
func (n *Net) Cut(a, b string) {
	n.breakLinks(func(l *link) bool {
		return l.edge.Self == a && l.edge.Peer == b || l.edge.Self == b && l.edge.Peer == a
	})
}

// Kill breaks all links of a peer, as the death of its process does, and refuses new ones.
func (n *Net) Kill(peer string) {
	n.mu.Lock()
	n.killed[peer] = true
	n.mu.Unlock()
	n.breakLinks(func(l *link) bool { return l.edge.Self == peer || l.edge.Peer == peer })
}

// Stall suspends a peer as SIGSTOP would, until Resume: it receives nothing, and neither
// its frames nor the closing of its links reach the others.
func (n *Net) Stall(peer string) { n.setStalled(peer, true) }

// Resume undoes Stall.
func (n *Net) Resume(peer string) { n.setStalled(peer, false) }

// Links returns the number of link ends that are not closed.
func (n *Net) Links() int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return len(n.links)
}

func (n *Net) setStalled(peer string, on bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.stalled[peer] = on
	for l := range n.links {
		l.wake()
	}
}

func (n *Net) breakLinks(which func(*link) bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for l := range n.links {
		if which(l) {
			l.in.broken, l.out.broken = true, true
			l.wake()
		}
	}
}

// A call is a link as its dialling end names it.
type call struct {
	from, to string
	epoch    uint64
	lane     int
}

// A meeting is a Dial or an Accept that waits for its counterpart.
type meeting struct {
	dials bool
	link  chan *link // capacity 1: the end that comes second does not wait
}

type transport struct {
	net    *Net
	self   string
	once   sync.Once
	closed chan struct{}
}

func (t *transport) Limits() ring.Limits {
	o := t.net.opts
	return ring.Limits{FrameBytes: o.FrameBytes, Lanes: o.Lanes, Short: o.Pollable}
}

func (t *transport) Dial(ctx context.Context, e ring.Edge) (ring.Link, error) {
	return t.meet(ctx, e, call{e.Self, e.Peer, e.Epoch, e.Lane}, true)
}

func (t *transport) Accept(ctx context.Context, e ring.Edge) (ring.Link, error) {
	return t.meet(ctx, e, call{e.Peer, e.Self, e.Epoch, e.Lane}, false)
}

func (t *transport) Close() error {
	t.once.Do(func() { close(t.closed) })
	return nil
}

func (t *transport) meet(ctx context.Context, e ring.Edge, c call, dials bool) (ring.Link, error) {
	if e.Self != t.self {
		return nil, fmt.Errorf("ringtest: %q opens a link in the name of %q", t.self, e.Self)
	}
	select {
	case <-t.closed:
		return nil, fmt.Errorf("ringtest: transport of %s: %w", t.self, net.ErrClosed)
	default:
	}
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	m, l, err := t.net.arrive(e, c, dials)
	if err != nil {
		return nil, err
	}
	if l != nil {
		return t.net.opened(l), nil
	}
	select {
	case l = <-m.link:
		return t.net.opened(l), nil
	case <-ctx.Done():
		err = ctx.Err()
	case <-t.closed:
		err = fmt.Errorf("ringtest: transport of %s: %w", t.self, net.ErrClosed)
	}
	t.net.withdraw(c, m)
	return nil, err
}

func (n *Net) opened(l *link) ring.Link {
	if n.opts.Pollable {
		return &pollable{link: l}
	}
	return l
}

// arrive returns a link if the other end is waiting already, and otherwise a meeting to wait on.
func (n *Net) arrive(e ring.Edge, c call, dials bool) (*meeting, *link, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.killed[e.Self] || n.killed[e.Peer] {
		return nil, nil, fmt.Errorf("ringtest: link from %s to %s: connection refused", e.Self, e.Peer)
	}
	if m := n.waiting[c]; m != nil && m.dials != dials {
		delete(n.waiting, c)
		mine, theirs := n.pair(e)
		m.link <- theirs
		return nil, mine, nil
	} else if m != nil {
		return nil, nil, fmt.Errorf("ringtest: link %+v is opened twice", c)
	}
	m := &meeting{dials: dials, link: make(chan *link, 1)}
	n.waiting[c] = m
	return m, nil, nil
}

// withdraw cancels the wait for the other end. If that end has arrived meanwhile, its link is closed.
func (n *Net) withdraw(c call, m *meeting) {
	n.mu.Lock()
	if n.waiting[c] == m {
		delete(n.waiting, c)
	}
	n.mu.Unlock()
	select {
	case l := <-m.link:
		l.Close()
	default:
	}
}

var errReset = errors.New("connection reset by peer")

// A link is one end of a pair of pipes.
type link struct {
	net     *Net
	edge    ring.Edge
	in, out *pipe
	body    []byte // the unread part of the current frame
	closed  bool
}

// A pipe is one direction of a link. Net.mu guards it.
type pipe struct {
	changed  *sync.Cond
	from, to string
	frames   []frame
	bytes    int
	ended    bool // the sender has closed its end
	unread   bool // the receiver has closed its end
	broken   bool
}

type frame struct {
	at     time.Time // when it arrives
	header ring.Header
	body   []byte
}

// RTT implements [ring.Distant].
func (l *link) RTT() time.Duration { return 2 * l.net.opts.Delay }

// pair returns the two ends of a new link.
func (n *Net) pair(e ring.Edge) (mine, theirs *link) {
	there := &pipe{changed: sync.NewCond(&n.mu), from: e.Self, to: e.Peer}
	back := &pipe{changed: sync.NewCond(&n.mu), from: e.Peer, to: e.Self}
	mine = &link{net: n, edge: e, in: back, out: there}
	e.Self, e.Peer = e.Peer, e.Self
	theirs = &link{net: n, edge: e, in: there, out: back}
	n.links[mine], n.links[theirs] = true, true
	return mine, theirs
}

func (l *link) Send(h ring.Header, body []byte) error {
	if int(h.Length) != len(body) {
		panic(fmt.Sprintf("ringtest: header says %d bytes, body has %d", h.Length, len(body)))
	}
	h, err := ring.ParseHeader(h.AppendTo(nil)) // validate it as a real transport would
	if err != nil {
		return err
	}
	n, p := l.net, l.out
	f := frame{header: h, body: slices.Clone(body)}
	n.mu.Lock()
	defer n.mu.Unlock()
	for l.full(len(body)) {
		p.changed.Wait()
	}
	switch {
	case l.closed:
		return l.closedError()
	case p.broken || p.unread && !n.stalled[p.to]:
		return l.wrap(errReset)
	}
	f.at = time.Now().Add(n.opts.Delay)
	p.frames = append(p.frames, f)
	p.bytes += ring.HeaderBytes + len(body)
	if n.opts.Delay > 0 {
		time.AfterFunc(n.opts.Delay, p.arrived)
	}
	p.changed.Broadcast()
	return nil
}

// arrived wakes the reader of a frame that was delayed. The lock is needed: without
// it, a reader that has just read the clock and is about to wait would miss the wakeup.
func (p *pipe) arrived() {
	p.changed.L.Lock()
	defer p.changed.L.Unlock()
	p.changed.Broadcast()
}

// full reports whether a body must wait for the window.
func (l *link) full(body int) bool {
	p := l.out
	return !l.closed && !p.broken && !p.unread && p.bytes > 0 && p.bytes+body > l.net.opts.Window
}

// wake wakes all goroutines that wait at either end.
func (l *link) wake() {
	l.in.changed.Broadcast()
	l.out.changed.Broadcast()
}

func (l *link) Next() (ring.Header, error) {
	l.net.mu.Lock()
	defer l.net.mu.Unlock()
	for {
		if h, ok, err := l.take(); ok || err != nil {
			return h, err
		}
		l.in.changed.Wait()
	}
}

// take returns the header of the next frame, if that has arrived.
func (l *link) take() (ring.Header, bool, error) {
	l.body = nil
	ok, err := l.here()
	if !ok || err != nil {
		return ring.Header{}, false, err
	}
	p := l.in
	f := p.frames[0]
	p.frames = p.frames[1:]
	p.bytes -= ring.HeaderBytes + len(f.body)
	l.body = f.body
	p.changed.Broadcast()
	return f.header, true, nil
}

// here reports whether a frame has arrived.
func (l *link) here() (bool, error) {
	n, p := l.net, l.in
	switch quiet := n.stalled[p.from] || n.stalled[p.to]; {
	case l.closed:
		return false, l.closedError()
	case p.broken:
		return false, l.wrap(errReset)
	case quiet:
	case len(p.frames) > 0 && !time.Now().Before(p.frames[0].at):
		return true, nil
	case len(p.frames) == 0 && p.ended:
		return false, l.wrap(io.ErrUnexpectedEOF)
	}
	return false, nil
}

func (l *link) Read(b []byte) (int, error) {
	l.net.mu.Lock()
	defer l.net.mu.Unlock()
	if l.closed {
		return 0, l.closedError()
	}
	if len(b) > 0 && len(l.body) == 0 {
		return 0, io.EOF
	}
	k := copy(b, l.body)
	l.body = l.body[k:]
	return k, nil
}

func (l *link) Close() error {
	n := l.net
	n.mu.Lock()
	defer n.mu.Unlock()
	l.closed, l.out.ended, l.in.unread = true, true, true
	delete(n.links, l)
	l.wake()
	return nil
}

func (l *link) closedError() error { return l.wrap(net.ErrClosed) }

func (l *link) wrap(err error) error {
	return fmt.Errorf("ringtest: link to %s: %w", l.edge.Peer, err)
}

// A pollable is a link that can be polled; see Options.Pollable.
type pollable struct {
	*link
	begun ring.Header
	left  []byte
}

// Poll implements ring.Pollable.
func (l *pollable) Poll() (ring.Header, bool, error) {
	l.net.mu.Lock()
	defer l.net.mu.Unlock()
	return l.take()
}

// TryRead implements ring.Pollable: a frame arrives as a whole.
func (l *pollable) TryRead(p []byte) (int, error) { return l.Read(p) }

// Await implements ring.Pollable.
func (l *pollable) Await() error {
	l.net.mu.Lock()
	defer l.net.mu.Unlock()
	for {
		ok, err := l.here()
		if l.closed {
			return err
		}
		if ok || err != nil {
			return nil // Poll returns the frame or the error
		}
		l.in.changed.Wait()
	}
}

// Begin implements ring.Pollable.
func (l *pollable) Begin(h ring.Header, body []byte) { l.begun, l.left = h, body }

// Push implements ring.Pollable: a frame is sent as a whole.
func (l *pollable) Push(wait bool) (bool, error) {
	l.net.mu.Lock()
	full := !wait && l.full(len(l.left))
	l.net.mu.Unlock()
	if full {
		return false, nil
	}
	return true, l.Send(l.begun, l.left)
}
