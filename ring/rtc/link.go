package rtc

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"time"

	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/rtc/internal/stream"
	"go.uber.org/zap"
)

// A link gives the state machine of internal/stream its clock, its packets and its goroutines. Send
// writes frames into the stream, header after body after header, and Next and Read take them out.
// pion's goroutine passes it the packets that arrive, and sendLoop sends those that it produces.

// link is a ring.Link over one connection. It ends with Close at either end, Bury, a peer that breaks
// the protocol, or the expiry of consent.
type link struct {
	edge ring.Edge
	conn *conn
	rtt  time.Duration
	shut func() // closes conn, in the background

	sendHeader, nextHeader [ring.HeaderBytes]byte // buffers of Send and of Next
	rest                   int                    // unread bytes of the current body

	heard   chan struct{} // closed when the first packet arrives
	wake    chan struct{} // tells sendLoop that the deadline is earlier now; capacity 1
	done    chan struct{} // closed when sendLoop has returned
	expired chan struct{} // tells watch that the link is muted; capacity 1
	wg      sync.WaitGroup

	mu       sync.Mutex // guards the fields below
	stream   *stream.Stream
	begun    time.Time // the zero of the stream's clock
	consent  consentState
	readable sync.Cond
	writable sync.Cond
	deadline time.Duration // for which sendLoop waits; 0: it does not wait
	closed   error         // this end has closed
	failed   error         // nothing more is sent or arrives
}

// linger bounds how long a closed link tries to deliver the frames that Send has accepted.
const linger = 2 * time.Second

// newLink returns a link over c, which is not connected yet. start and then openLink must follow.
func newLink(c *conn, e ring.Edge) *link {
	l := &link{
		edge:    e,
		conn:    c,
		begun:   time.Now(),
		heard:   make(chan struct{}),
		wake:    make(chan struct{}, 1),
		expired: make(chan struct{}, 1),
		done:    make(chan struct{}),
	}
	l.readable.L, l.writable.L = &l.mu, &l.mu
	return l
}

// start starts the stream when SRTP works. Its first packet is a probe, which tells the other end that
// this one has accepted its certificate.
func (l *link) start() {
	l.rtt = l.conn.roundTrip()
	l.stream = stream.New(l.rtt)
	l.stream.RequireConsent(time.Since(l.begun), consentTime)
	l.stream.Probe()
	hear := sync.OnceFunc(func() { close(l.heard) })
	l.conn.track.receive(func(packet []byte) {
		hear()
		l.receive(packet)
	})
	l.wg.Go(l.sendLoop)
}

// openLink makes l ready for its user. The link takes over session s, and its inbox.
func (t *Transport) openLink(l *link, s session, inbox <-chan message) {
	t.cfg.Logger.Debug("link open", zap.String("peer", l.edge.Peer), zap.Uint64("epoch", l.edge.Epoch), zap.Int("lane", l.edge.Lane),
		zap.String("over", l.Path()), zap.Duration("round trip", l.rtt))
	l.shut = sync.OnceFunc(func() { t.closeLater(func() { t.finish(l, s) }) })
	l.wg.Go(func() {
		t.watch(l, s, inbox)
		l.shut() // else ICE would go on sending until the user closes the failed link
	})
}

// finish waits until a closed link has delivered its frames, and closes its connection. After
// t.linger it gives up, and tells the other end through the Signaler, which may have another path.
func (t *Transport) finish(l *link, s session) {
	patience := time.NewTimer(t.linger)
	defer patience.Stop()
	select {
	case <-l.done:
	case <-patience.C:
		t.endSession(l.edge.Peer, message{Session: s.id, edge: s.edge}, "the link is closed")
	}
	t.shut(l)
	t.inbox.shut(s)
}

// Path describes the pair of addresses that the link uses.
func (l *link) Path() string { return l.conn.path() }

// RTT implements [ring.Distant].
func (l *link) RTT() time.Duration { return l.rtt }

// Send implements ring.Link. It blocks while more than the stream's backlog is unsent.
func (l *link) Send(h ring.Header, body []byte) error {
	if len(body) > ring.MaxBody {
		return fmt.Errorf("rtc: the frame body has %d bytes, expected at most %d", len(body), ring.MaxBody)
	}
	return l.write(h.AppendTo(l.sendHeader[:0]), body)
}

// write appends to the stream. Short parts share a packet.
func (l *link) write(parts ...[]byte) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, p := range parts {
		for len(p) > 0 {
			if err := l.sendError(); err != nil {
				return err
			}
			p = p[l.stream.Write(p):]
			l.changed()
			if len(p) > 0 {
				l.writable.Wait()
			}
		}
	}
	return nil
}

func (l *link) sendError() error {
	switch {
	case l.closed != nil:
		return l.closed
	case l.stream.PeerClosed():
		return l.wrap(errPeerClosed)
	}
	return l.failed
}

var (
	errPeerClosed = fmt.Errorf("closed by the peer: %w", io.EOF)
	errCutOff     = fmt.Errorf("closed by the peer within a frame: %w", io.ErrUnexpectedEOF)
	errAbandoned  = fmt.Errorf("abandoned by the peer: %w", io.ErrUnexpectedEOF)
)

// Next implements ring.Link.
func (l *link) Next() (ring.Header, error) {
	if l.rest > 0 {
		if _, err := io.Copy(io.Discard, l); err != nil {
			return ring.Header{}, err
		}
	}
	for got := 0; got < ring.HeaderBytes; {
		n, err := l.read(l.nextHeader[got:], got > 0)
		if err != nil {
			return ring.Header{}, err
		}
		got += n
	}
	h, err := ring.ParseHeader(l.nextHeader[:])
	if err != nil {
		return ring.Header{}, l.wrap(err)
	}
	l.rest = int(h.Length)
	return h, nil
}

// Read implements ring.Link.
func (l *link) Read(p []byte) (int, error) {
	if l.rest == 0 {
		l.mu.Lock()
		defer l.mu.Unlock()
		return 0, cmp.Or(l.closed, io.EOF)
	}
	n, err := l.read(p[:min(len(p), l.rest)], true)
	l.rest -= n
	return n, err
}

// read waits for bytes of the stream. Those that arrived before the link failed can still be read.
func (l *link) read(p []byte, inFrame bool) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for !l.stream.Readable() {
		if l.failed != nil {
			return 0, l.failed
		}
		l.readable.Wait()
	}
	n, err := l.stream.Read(p)
	switch {
	case l.closed != nil:
		return 0, l.closed
	case err != nil && inFrame:
		return 0, l.wrap(errCutOff)
	case err != nil:
		return 0, l.wrap(errPeerClosed)
	}
	l.changed()
	return n, nil
}

// Close implements ring.Link.
func (l *link) Close() error {
	l.mu.Lock()
	l.closed = l.wrap(net.ErrClosed)
	l.stream.Close()
	l.changed()
	l.mu.Unlock()
	l.shut()
	return nil
}

// fail ends the link with err, unless it has failed before.
func (l *link) fail(err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.failed = cmp.Or(l.failed, l.wrap(err))
	l.changed()
}

// changed wakes the goroutines that can go on. The caller holds l.mu.
func (l *link) changed() {
	ended := l.closed != nil || l.failed != nil
	if ended || l.stream.Readable() {
		l.readable.Broadcast()
	}
	if ended || l.stream.Writable() || l.stream.PeerClosed() {
		l.writable.Broadcast()
	}
	if l.deadline > 0 && (ended || l.stream.Deadline() < l.deadline) {
		l.deadline = 0
		notify(l.wake)
	}
}

// receive passes a packet to the stream.
func (l *link) receive(packet []byte) {
	arrived := time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()

	now := arrived.Sub(l.begun)
	l.updateConsent(now)
	switch {
	case l.failed != nil, l.consent == muted:
	case len(packet) == 0:
		l.failed = l.wrap(errAbandoned)
	default:
		if err := l.stream.Receive(now, packet); err != nil {
			l.failed = l.wrap(err)
		}
	}
	l.changed()
}

// sendLoop sends the packets of the stream until it is done or the link fails. An empty packet,
// which the stream never sends, tells the other end of a failure.
func (l *link) sendLoop() {
	defer close(l.done)
	buf := make([]byte, 0, stream.MaxPacket)
	timer := time.NewTimer(stream.Never)
	defer timer.Stop()
	for {
		packet, wait, err := l.poll(buf)
		switch {
		case err == errDelivered:
			return
		case err != nil:
			if l.hasConsent() {
				_ = l.conn.track.send(nil) // if it is lost, the other end hears only silence
			}
			return
		case len(packet) > 0:
			if err := l.conn.track.send(packet); err != nil {
				l.fail(fmt.Errorf("send: %w", err))
			}
		default:
			timer.Reset(wait)
			select {
			case <-timer.C:
			case <-l.wake:
			}
		}
	}
}

// errDelivered reports that a closed link has nothing left to send.
var errDelivered = errors.New("all is delivered")

// poll returns the next packet, or how long there is none, or why there will be no more.
func (l *link) poll(buf []byte) (packet []byte, wait time.Duration, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.failed != nil {
		return nil, 0, l.failed
	}
	now := time.Since(l.begun)
	l.updateConsent(now)
	if l.consent == muted {
		l.deadline = stream.Never
		return nil, stream.Never, nil
	}

	packet = l.stream.Poll(now, buf)
	l.deadline = 0
	l.changed()
	if len(packet) > 0 {
		return packet, 0, nil
	}
	if l.stream.Done() {
		return nil, 0, errDelivered
	}
	l.deadline = l.stream.Deadline()
	return nil, l.deadline - now, nil
}

// watch ends the link when the peer is declared dead or abandons the session. When ICE finds the
// path silent, or working again, it has the stream probe: probes open the NATs on the way sooner
// than ICE's keepalives. It also acts on the expiry of consent.
func (t *Transport) watch(l *link, s session, inbox <-chan message) {
	peer := t.peer(l.edge.Peer)
	for {
		select {
		case <-l.conn.changed:
			l.probeIf(granted)
		case <-l.conn.checked:
			l.probeIf(dormant)
		case <-l.expired:
			t.onExpiry(peer, l, s)
		case m := <-inbox:
			if m.Kind == kindEnd {
				l.fail(fmt.Errorf("%w: %s", errAbandoned, m.Reason))
			}
		case <-peer.Done():
			l.fail(errDead)
			return
		case <-l.done:
			return
		}
	}
}

func (l *link) wrap(err error) error {
	return fmt.Errorf("rtc: link of %s with %s, epoch %d, lane %d: %w", l.edge.Self, l.edge.Peer, l.edge.Epoch, l.edge.Lane, err)
}
