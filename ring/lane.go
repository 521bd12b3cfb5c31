package ring

import (
	"context"
	"fmt"
	"io"
	"slices"
	"sync/atomic"
	"time"
)

// Sending and receiving frames. Each link is wrapped in an endpoint, which serializes senders, handles
// control frames (heartbeat, Abort, Bye), and turns an I/O error into a broken ring.

// Lane is one pair of links: to the next peer and from the previous one. Collectives send their
// data through it. Lanes are independent of each other.
//
// Any number of goroutines may send. One goroutine at a time may call Next and
// Read.
type Lane struct {
	next, prev *endpoint
}

// Send transmits one Data frame to the next peer; it fills in Kind, Epoch and
// Length. It blocks while the link's window is full, and does not retain body. If the
// next peer has closed its ring, Send returns an error that wraps ErrBroken, but
// this ring stays intact. Send panics if body is larger than FrameBytes.
func (l *Lane) Send(h Header, body []byte) error {
	return l.next.send(l.complete(h, body), body)
}

func (l *Lane) complete(h Header, body []byte) Header {
	r := l.next.ring
	if len(body) > r.frameBytes {
		panic(fmt.Sprintf("ring: a frame body of %d bytes exceeds this ring's limit of %d", len(body), r.frameBytes))
	}
	h.Kind, h.Epoch, h.Length = Data, r.epoch, uint32(len(body))
	return h
}

// Next waits for the next Data frame from the previous peer and returns its
// header. It skips any unread part of the previous body. If the previous peer
// has closed its ring, Next returns an error as Send does.
func (l *Lane) Next() (Header, error) { return l.prev.receive() }

// Read reads from the body of the frame that Next returned, as an io.Reader
// does: it returns the bytes that are available, and io.EOF at the end of the body.
func (l *Lane) Read(p []byte) (int, error) {
	e := l.prev
	e.progress.Add(1)
	n, err := e.link.Read(p)
	e.progress.Add(1)
	e.noteData(n)
	if err != nil && err != io.EOF {
		err = e.readFailed(err)
	}
	return n, err
}

// An endpoint is this peer's end of one link.
type endpoint struct {
	ring *Ring
	peer string // the other end
	lane int
	link Link     // set before the endpoint is in ring.endpoints
	poll Pollable // link, if it is Pollable

	dialed bool // this peer dialed the link, and sends its data on it
	beats  bool // this peer sends heartbeats

	// sendLock serializes senders. It is a channel so that a wait for it can end with the ring.
	sendLock chan struct{}
	left     chan struct{} // closed when the peer has sent Bye
	dead     atomic.Bool   // reading has failed

	// progress is odd while a goroutine waits for the peer in Next or Read, and
	// advances with every sign of life from the peer.
	progress  atomic.Uint32
	detector  failureDetector // belongs to ring.watch
	lastPulse atomic.Uint64   // the peer's last status; see Pulse
	peerDelay atomic.Int64    // the loadDelay that the peer has reported, in ns

	peerQueueing atomic.Int64 // the Ring.queueing that the peer has reported, in ns
	gotData      atomic.Bool  // bytes of a Data frame were read since the last tick
	unread       atomic.Int32 // bytes of the current Data frame that the reader has yet to read
	arrivals     uint32       // Gauge.Arrivals at the last tick; belongs to ring.watch
}

func newEndpoint(r *Ring, peer string, lane int) *endpoint {
	return &endpoint{ring: r, peer: peer, lane: lane, sendLock: make(chan struct{}, 1), left: make(chan struct{})}
}

// open dials or accepts the link with f. Heartbeats begin at once: the peer may
// have all its links long before we have ours.
func (e *endpoint) open(ctx context.Context, verb string, f func(context.Context, Edge) (Link, error)) {
	link, err := f(ctx, e.edge())
	if err != nil {
		e.ring.fail(fmt.Errorf("%s %s, lane %d: %w", verb, e.peer, e.lane, err))
		return
	}
	if e.attach(link) == nil && e.dialed {
		e.startListening()
	}
}

func (e *endpoint) edge() Edge {
	r := e.ring
	return Edge{Self: r.peers[r.rank], Peer: e.peer, Epoch: r.epoch, Lane: r.firstLane + e.lane}
}

// attach makes the link a part of the ring. If the ring has ended, it closes the link and returns the reason.
func (e *endpoint) attach(link Link) error {
	r := e.ring
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.err != nil {
		link.Close()
		return r.err
	}
	e.link = link
	e.poll, _ = link.(Pollable)
	if far, ok := link.(Distant); ok {
		e.detector.rttTicks = int(2 * far.RTT() / r.tick())
	}
	r.endpoints = append(r.endpoints, e)
	return nil
}

// startListening runs listen in a goroutine, unless the ring has ended.
func (e *endpoint) startListening() {
	r := e.ring
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.err == nil {
		r.running.Go(e.listen)
	}
}

func (e *endpoint) send(h Header, body []byte) error {
	select {
	case e.sendLock <- struct{}{}:
	default:
		select {
		case e.sendLock <- struct{}{}:
		case <-e.left:
			return e.leftError()
		case <-e.ring.done:
			return e.ring.Err()
		}
	}
	err := e.link.Send(h, body)
	<-e.sendLock
	if err != nil {
		return e.sendFailed(err)
	}
	return nil
}

// receive returns the next Data header, and handles the control frames before it.
func (e *endpoint) receive() (Header, error) {
	if e.hasLeft() {
		return Header{}, e.leftError()
	}
	e.noteBody(0)
	e.progress.Add(1)
	defer e.progress.Add(1)
	for {
		h, err := e.link.Next()
		if err != nil {
			return Header{}, e.readFailed(err)
		}
		e.progress.Add(2)
		if err := e.handle(h); err != nil {
			return Header{}, err
		}
		if h.Kind == Data {
			e.noteBody(h.Length)
			return h, nil
		}
	}
}

// handle checks the epoch of a frame, and acts on it if it is a control frame.
func (e *endpoint) handle(h Header) error {
	if h.Epoch != e.ring.epoch {
		e.ring.fail(fmt.Errorf("lane %d: received a frame of epoch %d from %s, but this ring has another epoch", e.lane, h.Epoch, e.peer))
		return e.ring.Err()
	}
	switch h.Kind {
	case Alive:
		e.onHeartbeat(h)
	case Abort:
		return e.onAbort(h)
	case Bye: // the peer no longer reads what we send
		if !e.hasLeft() { // a faulty peer may send it twice
			close(e.left)
		}
		e.link.Close()
		return e.leftError()
	}
	return nil
}

// listen reads the control frames on a dialed link, so that the death of the next peer is
// noticed at once, even while nothing is sent.
func (e *endpoint) listen() {
	if h, err := e.receive(); err == nil {
		e.ring.fail(fmt.Errorf("lane %d: %s sent data backward, seq %d", e.lane, e.peer, h.Seq))
	}
}

func (e *endpoint) hasLeft() bool {
	select {
	case <-e.left:
		return true
	default:
		return false
	}
}

func (e *endpoint) leftError() error {
	if err := e.ring.Err(); err != nil {
		return err
	}
	return fmt.Errorf("%w: epoch %d: %s has left", ErrBroken, e.ring.epoch, e.peer)
}

// reasonTime is how long to wait, after a link has failed, for an Abort that explains the failure.
// It may arrive on another link to the same peer.
const reasonTime = 30 * time.Millisecond

// readFailed breaks the ring because reading failed, and returns why it is broken.
func (e *endpoint) readFailed(err error) error {
	e.dead.Store(true)
	if !e.ring.allDead(e.peer) {
		e.awaitReason()
	}
	return e.broken(err)
}

// sendFailed breaks the ring because sending failed. It first waits for the reader of the
// link, which may receive a Bye or an Abort that explains the failure.
func (e *endpoint) sendFailed(err error) error {
	e.awaitReason()
	return e.broken(err)
}

func (e *endpoint) awaitReason() {
	t := startTimer(reasonTime, nil)
	defer t.stop()
	select {
	case <-e.ring.done:
	case <-e.left:
	case <-t.over:
	}
}

func (e *endpoint) broken(err error) error {
	if e.hasLeft() {
		return e.leftError()
	}
	e.ring.fail(&linkError{peer: e.peer, lane: e.lane, cause: err})
	return e.ring.Err()
}

// A linkError reports that a link has failed without a last frame. Its other end may have died, or ended its ring in the
// middle of a frame, so the fault need not be the link's.
type linkError struct {
	peer  string
	lane  int
	cause error
}

func (e *linkError) Error() string {
	return fmt.Sprintf("lane %d: link to %s: %v", e.lane, e.peer, e.cause)
}

func (e *linkError) Unwrap() error { return e.cause }

// FailedLinkTo returns the other end, for the layers above.
func (e *linkError) FailedLinkTo() string { return e.peer }

// allDead reports whether no link to the peer can be read any more.
func (r *Ring) allDead(peer string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return !slices.ContainsFunc(r.endpoints, func(e *endpoint) bool { return e.peer == peer && !e.dead.Load() })
}

// The methods below let one goroutine drive both directions of a lane without blocking, if its
// links are Pollable. They may be mixed with Send, Next and Read.

// Pollable reports whether the lane can be polled; else Poll, TryRead, Await,
// Begin and Push must not be called.
func (l *Lane) Pollable() bool { return l.next.poll != nil && l.prev.poll != nil }

// Poll is a non-blocking Next. It returns false if no Data frame has arrived.
func (l *Lane) Poll() (Header, bool, error) {
	e := l.prev
	e.noteBody(0)
	for {
		h, ok, err := e.poll.Poll()
		switch {
		case err != nil:
			return Header{}, false, e.readFailed(err)
		case !ok:
			return Header{}, false, nil
		}
		if err := e.handle(h); err != nil {
			return Header{}, false, err
		}
		if h.Kind == Data {
			e.noteBody(h.Length)
			return h, true, nil
		}
	}
}

// TryRead is a non-blocking Read. It returns 0 and no error if no bytes are available.
func (l *Lane) TryRead(p []byte) (int, error) {
	n, err := l.prev.poll.TryRead(p)
	l.prev.noteData(n)
	if err != nil && err != io.EOF {
		err = l.prev.readFailed(err)
	}
	return n, err
}

// Await waits until Poll or TryRead has data or an error to return. It consumes nothing, so another
// goroutine may poll meanwhile, and it may return spuriously. A caller that polls without success
// must call it eventually: a silent peer is detected only while a goroutine waits in Await, Next
// or Read.
func (l *Lane) Await() error {
	e := l.prev
	if e.hasLeft() {
		return e.leftError()
	}
	e.progress.Add(1)
	defer e.progress.Add(1)
	if err := e.poll.Await(); err != nil {
		return e.readFailed(err)
	}
	return nil
}

// Begin starts to send a frame as Send does, or returns false if another frame is being
// sent. Nothing is sent before Push; the caller must call Push until the frame is
// complete, and must not modify body until then.
func (l *Lane) Begin(h Header, body []byte) bool {
	select {
	case l.next.sendLock <- struct{}{}:
	default:
		return false
	}
	l.next.poll.Begin(l.complete(h, body), body)
	return true
}

// Push sends as much of the begun frame as the window takes, or all of it if wait is
// set. It reports whether the frame is complete.
func (l *Lane) Push(wait bool) (done bool, err error) {
	e := l.next
	done, err = e.poll.Push(wait)
	if !done && err == nil {
		return false, nil
	}
	<-e.sendLock
	if err != nil {
		return true, e.sendFailed(err)
	}
	return true, nil
}
