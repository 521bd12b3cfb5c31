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

	"github.com/ringrun/ringrun/cmd/ringbench/internal/sim"
	"github.com/ringrun/ringrun/ring"
)

// A network is the simulated network of a simGroup. It carries the frames of real rings as messages of a sim.Net,
// and counts each peer's. The network of package ringtest cannot be used here: it needs testing/synctest, which is
// only for tests.
type network struct {
	mu sync.Mutex // guards what follows, and all that events touch
	*sim.Net
	woke bool // an event may have woken a goroutine

	frameBytes int
	byteWeight int // each byte of a frame's body counts as this many
	hosts      map[string]*host
	meetings   map[ring.Edge]*pendingLink // by the dialer's edge
}

func newNetwork(c *sim.Cluster, frameBytes int) *network {
	return &network{Net: sim.NewNet(c), frameBytes: frameBytes, byteWeight: 1, hosts: map[string]*host{}, meetings: map[ring.Edge]*pendingLink{}}
}

// host returns the transport of the cluster's next peer.
func (n *network) host(id string) *host {
	h := &host{net: n, id: id, rank: len(n.hosts)}
	n.hosts[id] = h
	return h
}

// A host is one peer's ring.Transport. Its links have no flow control, which a finite simulation does not need.
type host struct {
	net   *network
	id    string
	rank  int
	links []*link
	dead  bool
	tally
}

// A tally counts the messages, connections and bytes that a peer has originated.
type tally struct {
	messages, calls, bytes int
}

// Limits implements ring.Transport.
func (h *host) Limits() ring.Limits { return ring.Limits{FrameBytes: h.net.frameBytes, Lanes: 1} }

// Close implements ring.Transport. Calls end with their contexts.
func (h *host) Close() error { return nil }

// post sends a message, and schedules arrive for its arrival. The caller holds the network's lock.
func (h *host) post(to *host, bytes int, arrive func()) {
	if h.dead {
		return
	}
	h.messages++
	h.bytes += bytes
	h.send(to, bytes, arrive)
}

func (h *host) send(to *host, bytes int, arrive func()) {
	h.net.Send(h.rank, to.rank, float64(bytes), func() {
		h.net.woke = true
		arrive()
	})
}

// A link is one end of a simulated connection.
type link struct {
	host    *host
	peer    *host
	in, out *pipe
	body    []byte // unread part of the frame that Next returned
	closed  bool
}

// A pipe is one direction of a connection.
type pipe struct {
	changed sync.Cond
	frames  []frame // that have arrived
	err     error   // returned once frames is empty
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
	l.host.post(l.peer, ring.HeaderBytes+n.byteWeight*len(body), func() { l.out.arrive(f) })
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
	l.host.send(l.peer, 0, func() { l.out.end(why) })
}

var errReset = errors.New("connection reset by peer")

// kill simulates the death of a peer's process: it sends nothing more, and all its links are reset.
func (h *host) kill() {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	for _, l := range h.links {
		l.close(errReset)
	}
	h.dead = true
}

func (l *link) wrap(err error) error { return fmt.Errorf("crowd: link to %s: %w", l.peer.id, err) }

const runName = "crowd"

// handshake lists the sizes of the messages that open a link: hello, challenge and proof (package
// membership/handshake), then welcome and going (ring/internal/accept). A hello also carries both peer IDs.
var handshake = [...]int{7 + 1 + 2 + 3 + len(runName) + 8 + 2 + 1 + 32, 3 + 1 + 32 + 32, 3 + 32, 3, 3}

// A pendingLink is the handshake of a link, in which a Dial and an Accept find each other.
type pendingLink struct {
	edge             ring.Edge // the dialer's
	dialer, acceptor *host
	proved, accepts  bool // the dialer has sent its proof; Accept has been called
	dialed, accepted chan *link
}

// meet returns the handshake of an edge, creating it if needed. The caller holds the network's lock.
func (n *network) meet(e ring.Edge) *pendingLink {
	m := n.meetings[e]
	if m == nil {
		m = &pendingLink{edge: e, dialer: n.hosts[e.Self], acceptor: n.hosts[e.Peer],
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
	n.After(2*n.Latency(h.rank, m.acceptor.rank), m.greet) // when TCP has connected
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

func (m *pendingLink) greet() {
	m.dialer.post(m.acceptor, handshake[0]+len(m.edge.Self)+len(m.edge.Peer), func() {
		m.acceptor.post(m.dialer, handshake[1], func() {
			m.dialer.post(m.acceptor, handshake[2], func() {
				m.proved = true
				m.welcome()
			})
		})
	})
}

// welcome completes the handshake once the proof has arrived and Accept has been called.
func (m *pendingLink) welcome() {
	if !m.proved || !m.accepts {
		return
	}
	n := m.dialer.net
	delete(n.meetings, m.edge)
	there, back := n.pipe(), n.pipe()
	m.acceptor.post(m.dialer, handshake[3], func() {
		m.dialer.post(m.acceptor, handshake[4], func() { m.accepted <- m.acceptor.link(m.dialer, there, back) })
		m.dialed <- m.dialer.link(m.acceptor, back, there)
	})
}

func (n *network) pipe() *pipe { return &pipe{changed: sync.Cond{L: &n.mu}} }

func (h *host) link(peer *host, in, out *pipe) *link {
	l := &link{host: h, peer: peer, in: in, out: out}
	h.links = append(h.links, l)
	return l
}

// grain is how far apart events may be that share one call of waitIdle.
const grain = time.Microsecond

// tick waits until no goroutine is runnable, and then runs events up to one that may wake some. It returns false if
// there is none. So the clock stands still while goroutines compute, and they read frames in the order of arrival
// however busy this machine is.
func (n *network) tick() bool {
	waitIdle()
	n.mu.Lock()
	defer n.mu.Unlock()
	for n.woke = false; !n.woke && n.Next(sim.Forever); {
	}
	for until := n.Now() + grain; n.Next(until); {
	}
	return n.woke
}

// run advances the clock until done is closed and no event is pending. While there is no event it
// polls, since a goroutine may be waiting for a real timer.
func (n *network) run(done <-chan struct{}) {
	for {
		for n.tick() {
		}
		select {
		case <-done:
			return
		case <-time.After(time.Millisecond):
		}
	}
}

func (n *network) time() time.Duration {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.Now()
}

// waitIdle returns when no other goroutine of this process is running or runnable.
func waitIdle() {
	s := []metrics.Sample{{Name: "/sched/goroutines/runnable:goroutines"}, {Name: "/sched/goroutines/running:goroutines"}}
	for looks := 0; looks < 2; looks++ { // twice: one sample can miss a goroutine that wakes another and blocks
		runtime.Gosched()
		if metrics.Read(s); s[0].Value.Uint64() > 0 || s[1].Value.Uint64() > 1 {
			looks = -1
		}
	}
}
