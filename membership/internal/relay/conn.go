package relay

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"net/netip"
	"sync"
	"syscall"
	"time"
)

// A conn is a kept connection: a long-lived TLS connection between a peer that cannot be dialed and
// a member that relays for it. It carries frames (format below): gossip packets, requests to dial
// back, and pings, which detect a dead connection. The pool owns it. A peer "counts on" another
// while that is in its view and has not been given up as dead; each pong reports this.
//
// A tunnel (tunnel.go) is a conn too. It carries streams as well, and has no timeouts.
type conn struct {
	id      string             // of the other end
	ours    bool               // this peer has opened it
	link    io.ReadWriteCloser // a net.Conn, unless this is a tunnel
	remote  net.Addr
	mux     *mux     // nil unless this is a tunnel
	net     *Network // handles the frames
	out     chan []byte
	answers chan []byte // for ask
	done    chan struct{}
	once    sync.Once
	wg      sync.WaitGroup
	foreign bool // the other end is of another group; it belongs to the goroutine of run

	mu      sync.Mutex // guards the fields below
	heard   time.Time  // arrival of the last frame
	counted time.Time  // send time of the last ping whose pong said that the other end counts on us
	rtt     time.Duration
	member  netip.AddrPort  // the advertised address of the other end, once that is in a group
	cut     bool            // the other end, or a router, has closed or reset the connection
	pings   uint64          // sequence number of the last ping
	asked   map[uint64]ping // unanswered pings, by sequence number
}

const (
	// pingInterval is how often each end sends a ping.
	pingInterval = 500 * time.Millisecond
	// The end that opened a connection drops it, and looks for another relay, when a frame is
	// overdue by roundTrips round trips, clamped to minReadTimeout..maxReadTimeout.
	minReadTimeout = time.Second
	maxReadTimeout = 5 * time.Second
	roundTrips     = 8
	// acceptorTimeout is the read timeout of the other end.
	acceptorTimeout = maxReadTimeout + 2*pingInterval

	maxQueued = 256 // frames queued for sending; more are dropped
	maxPings  = 16  // unanswered pings that are remembered
)

// newConn returns a conn over a connection on which both ends have authenticated. The caller calls
// run.
func newConn(n *Network, id string, ours bool, over io.ReadWriteCloser, remote net.Addr) *conn {
	return &conn{
		id: id, ours: ours, link: over, remote: remote, net: n, heard: time.Now(), asked: make(map[uint64]ping),
		out: make(chan []byte, maxQueued), done: make(chan struct{}), answers: make(chan []byte, 1),
	}
}

// run reads and writes frames until the connection ends.
func (c *conn) run() {
	ctx, cancel := context.WithCancel(context.Background())
	c.wg.Go(c.write)
	c.read(ctx)
	cancel()
	c.close()
	c.wg.Wait()
}

// close ends the connection, and does not wait for that.
func (c *conn) close() {
	c.once.Do(func() {
		close(c.done)
		c.link.Close()
	})
}

// sendPacket sends a packet. It is lost if the connection is full or has ended.
func (c *conn) sendPacket(p packet) { c.put(framePacket, p.appendTo(nil)) }

// ask sends a reachQuestion and waits for the answer. Only one call may be in progress.
func (c *conn) ask(ctx context.Context, question []byte) ([]byte, error) {
	if !c.put(frameAsk, question) {
		return nil, net.ErrClosed
	}
	select {
	case answer := <-c.answers:
		return answer, nil
	case <-c.done:
		return nil, net.ErrClosed
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

// put queues a frame. It reports false if the connection is full or has ended.
func (c *conn) put(kind byte, body []byte) bool {
	select {
	case <-c.done:
		return false
	default:
	}
	select {
	case c.out <- appendFrame(nil, kind, body):
		return true
	default:
		return false
	}
}

// silence returns when the other end was last heard, and related state for the detector.
func (c *conn) silence() silence {
	c.mu.Lock()
	defer c.mu.Unlock()
	return silence{c.heard, c.cut, c.counted}
}

// memberAddr returns the advertised address of the other end; it is invalid unless that is in a group.
func (c *conn) memberAddr() netip.AddrPort {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.member
}

// live reports whether the other end was heard within the read timeout.
func (c *conn) live() bool { return elapsed(c.silence().heard) < c.readTimeout() }

func (c *conn) readTimeout() time.Duration {
	if !c.ours && c.mux == nil {
		return acceptorTimeout
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return pingInterval + min(max(roundTrips*c.rtt, minReadTimeout), maxReadTimeout)
}

// write sends what is queued, and a ping at each pingInterval. The frames of streams come last.
func (c *conn) write() {
	defer c.close()
	tick := time.NewTicker(pingInterval)
	defer tick.Stop()
	c.tellDeaths()
	c.ping()
	for {
		var streams <-chan []byte
		if c.mux != nil && len(c.out) == 0 {
			streams = c.mux.frames
		}
		var b []byte
		select {
		case b = <-c.out:
		case b = <-streams:
		case <-tick.C:
			c.ping()
			continue
		case <-c.done:
		}
		if b == nil {
			return
		}
		if c.mux == nil {
			c.link.(net.Conn).SetWriteDeadline(time.Now().Add(maxReadTimeout))
		}
		if _, err := c.link.Write(b); err != nil {
			c.noteError(err)
			return
		}
	}
}

// A ping is a ping that awaits its pong.
type ping struct {
	at       time.Time
	answered chan struct{} // closed by the pong
}

// ping sends a ping, and returns a channel that is closed when the pong arrives.
func (c *conn) ping() (answered <-chan struct{}) {
	p := ping{time.Now(), make(chan struct{})}
	c.mu.Lock()
	c.pings++
	number := c.pings
	c.asked[number] = p
	delete(c.asked, number-maxPings)
	c.mu.Unlock()
	c.put(framePing, binary.BigEndian.AppendUint64(nil, number))
	return p.answered
}

// read handles frames until the connection fails or times out.
func (c *conn) read(ctx context.Context) {
	r := bufio.NewReader(c.link)
	for {
		if c.mux == nil {
			c.link.(net.Conn).SetReadDeadline(time.Now().Add(c.readTimeout()))
		}
		kind, body, err := readFrame(r)
		if err != nil {
			c.noteError(err)
			return
		}
		c.mu.Lock()
		c.heard = time.Now()
		c.mu.Unlock()
		if !c.handleFrame(ctx, kind, body) {
			return
		}
	}
}

// noteError records whether err means that the other end closed the connection. The writer may see
// that before the reader.
func (c *conn) noteError(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, theirs := range []error{io.EOF, io.ErrUnexpectedEOF, syscall.ECONNRESET, syscall.EPIPE} {
		c.cut = c.cut || errors.Is(err, theirs)
	}
}

// handleFrame handles a frame, and reports false if the connection must be closed.
func (c *conn) handleFrame(ctx context.Context, kind byte, body []byte) bool {
	switch kind {
	case framePacket:
		p, err := parsePacket(body)
		if err != nil {
			return false
		}
		c.net.relayPacket(p)
	case frameDialBack:
		c.net.dialBack(c.remote, body)
	case framePing:
		counts := byte(0)
		if c.net.pool.countsOn(c.id) {
			counts = 1
		}
		if len(body) != 8 {
			return false
		}
		c.sendPong(body, counts)
	case frameOpen, frameData, frameCredit, frameClose:
		return c.mux != nil && c.mux.handle(kind, body)
	case framePong:
		return c.pong(body)
	case frameDeaths:
		return c.hearDeaths(body)
	case frameAsk:
		c.wg.Go(func() { c.put(frameAnswer, c.net.checkBack(ctx, c.id, AddrPort(c.remote), body)) })
	case frameAnswer:
		select {
		case c.answers <- body:
		default: // nobody has asked
		}
	default:
		return false
	}
	return true
}

func (c *conn) sendPong(number []byte, counts byte) {
	c.put(framePong, append(appendAddr(append(number, counts), c.net.Addr()), c.net.pool.origin()...))
}

// sendLastPong lets the other end see this peer's origin before the connection closes, so that both can warn.
func (c *conn) sendLastPong() {
	c.sendPong(make([]byte, 8), 0) // no ping has this number
	select {
	case c.out <- nil: // ends the writer
	default:
		return
	}

	select {
	case <-c.done:
	case <-time.After(pingInterval):
	}
}

func (c *conn) pong(body []byte) bool {
	if len(body) < 9+addrBytes {
		return false
	}
	number := binary.BigEndian.Uint64(body)
	addr, origin := cutAddr(body[9:])
	if c.foreign = !c.net.pool.sameOrigin(c, string(origin)); c.foreign {
		c.sendLastPong()
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(origin) > 0 {
		c.member = addr
	}
	p, ok := c.asked[number]
	if !ok {
		return true // it is late
	}
	delete(c.asked, number)
	close(p.answered)
	c.rtt = time.Since(p.at)
	if body[8] == 1 && p.at.After(c.counted) {
		c.counted = p.at
	}
	return true
}

// The frames of a kept connection:
//
//	 0      1        5
//	+------+--------+--------+
//	| kind | length | body … |   integers are big-endian
//	+------+--------+--------+
const (
	framePacket   = 'p' // a packet
	frameDialBack = 'c' // a token, to be sent over a new connection
	framePing     = 'i' // a sequence number of 8 bytes
	framePong     = 'o' // the same; a byte that is 1 if the sender counts on the receiver; the sender's address and pool.origin
	frameAsk      = 'a' // a reachQuestion
	frameAnswer   = 't' // the reachAnswer
	frameDeaths   = 'e' // Deaths, as JSON

	// These belong to the streams of a tunnel; see mux.
	frameOpen   = 'n'
	frameData   = 'd'
	frameCredit = 'w'
	frameClose  = 'x'

	frameHead = 1 + 4
	maxBody   = 1<<16 + packetHead
)

var errFrame = errors.New("membership: invalid frame on a relay connection")

func appendFrame(b []byte, kind byte, body []byte) []byte {
	b = append(b, kind)
	b = binary.BigEndian.AppendUint32(b, uint32(len(body)))
	return append(b, body...)
}

// readFrame reads one frame into a new buffer.
func readFrame(r io.Reader) (kind byte, body []byte, err error) {
	var head [frameHead]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return 0, nil, err
	}
	size := binary.BigEndian.Uint32(head[1:])
	if size > maxBody {
		return 0, nil, errFrame
	}
	body = make([]byte, size)
	_, err = io.ReadFull(r, body)
	return head[0], body, err
}
