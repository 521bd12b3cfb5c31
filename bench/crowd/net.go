package crowd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"runtime"
	"runtime/metrics"
	"slices"
	"sync"
	"time"

	"github.com/ringrun/ringrun/ring"
)

// A network is the simulated ring.Transport of the peers of a simGroup. It counts the messages
// and bytes of each peer, and delivers them by a simulated clock, whose lock guards all
// of it. The network of ringtest needs testing/synctest for its time, which only tests have.
type network struct {
	clock
	links      Links
	frameBytes int
	fold       int // each byte in the body of a frame counts as so many
	hosts      map[string]*host
	meetings   map[ring.Edge]*meeting // by the dialer's edge
}

func newNetwork(links Links, frameBytes int) *network {
	n := &network{links: links, frameBytes: frameBytes, fold: 1, hosts: map[string]*host{}, meetings: map[ring.Edge]*meeting{}}
	n.events = map[time.Duration][]func(){}
	return n
}

func (n *network) host(id string) *host {
	h := &host{net: n, id: id}
	n.hosts[id] = h
	return h
}

// A host is a peer's place in the network, and its ring.Transport. Its links have no
// window: a simulation that runs to its end needs none.
type host struct {
	net   *network
	id    string
	free  time.Duration // when all that it has sent so far is on its way
	links []*link
	dead  bool
	tally
}

// A tally is what a peer has sent.
type tally struct {
	messages, calls, bytes int
}

// Limits implements ring.Transport.
func (h *host) Limits() ring.Limits { return ring.Limits{FrameBytes: h.net.frameBytes, Lanes: 1} }

// Close implements ring.Transport. Calls end with their contexts.
func (h *host) Close() error { return nil }

// post sends a message; arrive is called when it does. It is called with the clock's
// lock held.
func (h *host) post(bytes int, arrive func()) {
	if h.dead {
		return
	}
	h.messages++
	h.bytes += bytes
	h.free = max(h.free, h.net.now) + time.Duration(float64(bytes)/h.net.links.Rate*1e9)
	h.later(arrive)
}

// later lets something happen at the other end of a link when all that was sent before
// is there.
func (h *host) later(do func()) {
	h.net.after(max(h.free-h.net.now, 0)+h.net.links.Latency, do)
}

// A link is one end of a simulated connection.
type link struct {
	host    *host
	peer    string
	in, out *pipe
	body    []byte // what is left of the frame that Next announced
	closed  bool
}

// A pipe is one direction of a connection.
type pipe struct {
	changed sync.Cond
	frames  []frame // that have arrived
	err     error   // after them
	unread  bool    // the receiver has closed its end
}

type frame struct {
	header ring.Header
	body   []byte
}

func (l *link) Send(h ring.Header, body []byte) error {
	n := l.host.net
	f := frame{h, slices.Clone(body)}
	n.mu.Lock()
	defer n.mu.Unlock()
	if l.closed {
		return l.wrap(net.ErrClosed)
	}
	l.host.post(ring.HeaderBytes+n.fold*len(body), func() { l.out.arrive(f) })
	return nil
}

func (p *pipe) arrive(f frame) {
	if !p.unread {
		p.frames = append(p.frames, f)
		p.changed.Signal()
	}
}

func (p *pipe) end(why error) {
	if p.err == nil {
		p.err = why
		p.changed.Signal()
	}
}

func (l *link) Next() (ring.Header, error) {
	n, p := l.host.net, l.in
	n.mu.Lock()
	defer n.mu.Unlock()
	for {
		switch {
		case l.closed:
			return ring.Header{}, l.wrap(net.ErrClosed)
		case len(p.frames) > 0:
			f := p.frames[0]
			p.frames = slices.Delete(p.frames, 0, 1)
			l.body = f.body
			return f.header, nil
		case p.err != nil:
			return ring.Header{}, l.wrap(p.err)
		}
		p.changed.Wait()
	}
}

func (l *link) Read(b []byte) (int, error) {
	if len(b) > 0 && len(l.body) == 0 {
		return 0, io.EOF
	}
	k := copy(b, l.body)
	l.body = l.body[k:]
	return k, nil
}

func (l *link) Close() error {
	n := l.host.net
	n.mu.Lock()
	defer n.mu.Unlock()
	l.close(io.ErrUnexpectedEOF)
	return nil
}

func (l *link) close(why error) {
	if l.closed {
		return
	}
	l.closed, l.in.unread, l.in.frames = true, true, nil
	l.in.changed.Signal()
	l.host.later(func() { l.out.end(why) })
}

var errReset = errors.New("connection reset by peer")

// kill ends a peer as its system would: nothing more is sent, and all links end.
func (h *host) kill() {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	for _, l := range h.links {
		l.close(errReset)
	}
	h.dead = true
}

func (l *link) wrap(err error) error { return fmt.Errorf("crowd: link to %s: %w", l.peer, err) }

const runName = "crowd"

// handshake is how many bytes the messages have that open a link: hello, challenge and proof (package
// membership/handshake), welcome and going (ring/internal/accept). A hello also names the two peers.
var handshake = [...]int{7 + 1 + 2 + 3 + len(runName) + 8 + 2 + 1 + 32, 3 + 1 + 32 + 32, 3 + 32, 3, 3}

// A meeting is the handshake of a link, in which a Dial and an Accept find each other.
type meeting struct {
	edge             ring.Edge // the dialer's
	dialer, acceptor *host
	proved, accepts  bool // the dialer has proved itself, the acceptor wants the link
	dialed, accepted chan *link
}

// meet is called with the clock's lock held.
func (n *network) meet(e ring.Edge) *meeting {
	m := n.meetings[e]
	if m == nil {
		m = &meeting{edge: e, dialer: n.hosts[e.Self], acceptor: n.hosts[e.Peer],
			dialed: make(chan *link, 1), accepted: make(chan *link, 1)}
		n.meetings[e] = m
	}
	return m
}

// Dial implements ring.Transport.
func (h *host) Dial(ctx context.Context, e ring.Edge) (ring.Link, error) {
	n := h.net
	n.mu.Lock()
	m := n.meet(e)
	h.calls++
	n.after(2*n.links.Latency, m.greet) // when TCP has connected
	n.mu.Unlock()
	return wait(ctx, m.dialed)
}

// Accept implements ring.Transport.
func (h *host) Accept(ctx context.Context, e ring.Edge) (ring.Link, error) {
	e.Self, e.Peer = e.Peer, e.Self
	n := h.net
	n.mu.Lock()
	m := n.meet(e)
	m.accepts = true
	m.welcome()
	n.mu.Unlock()
	return wait(ctx, m.accepted)
}

func wait(ctx context.Context, c <-chan *link) (ring.Link, error) {
	select {
	case l := <-c:
		return l, nil
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

func (m *meeting) greet() {
	m.dialer.post(handshake[0]+len(m.edge.Self)+len(m.edge.Peer), func() {
		m.acceptor.post(handshake[1], func() {
			m.dialer.post(handshake[2], func() {
				m.proved = true
				m.welcome()
			})
		})
	})
}

// welcome opens the link if both ends are here.
func (m *meeting) welcome() {
	if !m.proved || !m.accepts {
		return
	}
	n := m.dialer.net
	delete(n.meetings, m.edge)
	there, back := n.pipe(), n.pipe()
	m.acceptor.post(handshake[3], func() {
		m.dialer.post(handshake[4], func() { m.accepted <- m.acceptor.link(m.edge.Self, there, back) })
		m.dialed <- m.dialer.link(m.edge.Peer, back, there)
	})
}

func (n *network) pipe() *pipe { return &pipe{changed: sync.Cond{L: &n.mu}} }

func (h *host) link(peer string, in, out *pipe) *link {
	l := &link{host: h, peer: peer, in: in, out: out}
	h.links = append(h.links, l)
	return l
}

// A clock simulates time for goroutines that know nothing of it. It stands still while any
// of them can run, and then moves on to what happens next. So whatever a peer does takes
// no time, and only the way of a frame does; and of two frames the one that arrives first
// is read first, however busy this machine is.
type clock struct {
	mu     sync.Mutex // guards what follows, and all that events touch
	now    time.Duration
	events map[time.Duration][]func()
	times  []time.Duration // the keys of events, in order
}

// grain is how exactly the clock goes: frames that arrive together cost one look at the
// scheduler.
const grain = time.Microsecond

// after lets something happen later. It is called with c.mu held, as do will be.
func (c *clock) after(d time.Duration, do func()) {
	at := (c.now + d + grain - 1) / grain * grain
	if _, ok := c.events[at]; !ok {
		i, _ := slices.BinarySearch(c.times, at)
		c.times = slices.Insert(c.times, i, at)
	}
	c.events[at] = append(c.events[at], do)
}

// tick moves on to the next events when nobody can run any more. It returns false if
// there are none.
func (c *clock) tick() bool {
	idle()
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.times) == 0 {
		return false
	}
	c.now, c.times = c.times[0], c.times[1:]
	all := c.events[c.now]
	delete(c.events, c.now)
	for _, do := range all {
		do()
	}
	return true
}

// run lets the clock go until all is done and nothing is on its way any more. Whoever
// waits for a real timer does so while nothing happens.
func (c *clock) run(done <-chan struct{}) {
	for {
		for c.tick() {
		}
		select {
		case <-done:
			return
		case <-time.After(time.Millisecond):
		}
	}
}

func (c *clock) time() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.now
}

// idle returns when no other goroutine of this process runs or could.
func idle() {
	s := []metrics.Sample{{Name: "/sched/goroutines/runnable:goroutines"}, {Name: "/sched/goroutines/running:goroutines"}}
	for looks := 0; looks < 2; looks++ { // one may miss who wakes another and sleeps
		runtime.Gosched()
		if metrics.Read(s); s[0].Value.Uint64() > 0 || s[1].Value.Uint64() > 1 {
			looks = -1
		}
	}
}
