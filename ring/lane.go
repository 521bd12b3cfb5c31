package ring

import (
	"context"
	"fmt"
	"io"
	"slices"
	"sync/atomic"
	"time"
)

// Lane is one pair of links: to the next peer and from the previous one. Lanes
// are independent of each other.
//
// Any number of goroutines may send. One goroutine at a time may call Next and
// Read.
type Lane struct {
	next, prev *endpoint
}

// Send transmits one Data frame to the next peer; it fills in Kind, Epoch and
// Length. It blocks while the window is full, and does not keep body. When the
// next peer has closed its ring, Send returns an error that wraps ErrBroken and
// says so, and the ring is not broken by that. A body larger than FrameBytes is
// a mistake of the caller, and panics.
func (l *Lane) Send(h Header, body []byte) error {
	return l.next.send(l.complete(h, body), body)
}

func (l *Lane) complete(h Header, body []byte) Header {
	r := l.next.ring
	if len(body) > r.frameBytes {
		panic(fmt.Sprintf("ring: body of %d bytes in a ring whose frames take %d", len(body), r.frameBytes))
	}
	h.Kind, h.Epoch, h.Length = Data, r.epoch, uint32(len(body))
	return h
}

// Next waits for the next Data frame from the previous peer and returns its
// header. What is left of the body of the frame before is skipped. When the
// previous peer has closed its ring, Next returns an error as Send does.
func (l *Lane) Next() (Header, error) { return l.prev.receive() }

// Read reads from the body of the frame that Next returned, as an io.Reader
// does: it returns what is there, and io.EOF at the end of the body.
func (l *Lane) Read(p []byte) (int, error) {
	e := l.prev
	e.progress.Add(1)
	n, err := e.link.Read(p)
	e.progress.Add(1)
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
	poll Pollable // the link, if it is one

	dialed bool // by this peer, which sends its data there
	beats  bool // this peer sends heartbeats

	// turn is the lock of senders. It is a channel because nobody
	// may wait for it longer than the ring lives.
	turn chan struct{}
	left chan struct{} // closed when the peer has said Bye
	dead atomic.Bool   // reading has failed

	// progress is odd while a goroutine waits for the peer in Next or Read, and
	// moves on with every sign of life that arrives there.
	progress  atomic.Uint32
	detector  failureDetector // belongs to ring.watch
	heard     atomic.Uint64   // see hear
	peerDelay atomic.Int64    // the peer's loadDelay as it has told, in ns
}

func newEndpoint(r *Ring, peer string, lane int) *endpoint {
	return &endpoint{ring: r, peer: peer, lane: lane, turn: make(chan struct{}, 1), left: make(chan struct{})}
}

// open gives the endpoint its link. Heartbeats begin at once: the peer may
// have all its links long before we have ours.
func (e *endpoint) open(ctx context.Context, verb string, f func(context.Context, Edge) (Link, error)) {
	r := e.ring
	link, err := f(ctx, Edge{Self: r.peers[r.rank], Peer: e.peer, Epoch: r.epoch, Lane: r.firstLane + e.lane})
	if err != nil {
		r.fail(fmt.Errorf("%s %s, lane %d: %w", verb, e.peer, e.lane, err))
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.err != nil {
		link.Close()
		return
	}
	e.link = link
	e.poll, _ = link.(Pollable)
	if far, ok := link.(Distant); ok {
		e.detector.far = int(2 * far.RTT() / r.tick())
	}
	r.endpoints = append(r.endpoints, e)
	if e.dialed {
		r.running.Go(e.listen)
	}
}

func (e *endpoint) send(h Header, body []byte) error {
	select {
	case e.turn <- struct{}{}:
	default:
		select {
		case e.turn <- struct{}{}:
		case <-e.left:
			return e.leftError()
		case <-e.ring.done:
			return e.ring.Err()
		}
	}
	err := e.link.Send(h, body)
	<-e.turn
	if err != nil {
		return e.sendFailed(err)
	}
	return nil
}

// receive returns the next Data header and deals with all other frames.
func (e *endpoint) receive() (Header, error) {
	if e.hasLeft() {
		return Header{}, e.leftError()
	}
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
			return h, nil
		}
	}
}

// handle deals with a frame that is not for the user of the lane.
func (e *endpoint) handle(h Header) error {
	if h.Epoch != e.ring.epoch {
		e.ring.fail(fmt.Errorf("lane %d: frame of epoch %d from %s", e.lane, h.Epoch, e.peer))
		return e.ring.Err()
	}
	switch h.Kind {
	case Alive:
		e.onHeartbeat(h)
	case Abort:
		return e.aborted(h)
	case Bye: // nothing that we send is read any more
		if !e.hasLeft() { // a faulty peer may say it twice
			close(e.left)
		}
		e.link.Close()
		return e.leftError()
	}
	return nil
}

// listen reads what the next peer sends backward, so that its death is seen at
// once, also while nothing is sent.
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

// reasonTime is how long a lost link waits for a better reason: the
// peer tells why on all links before it closes the first.
const reasonTime = 30 * time.Millisecond

// readFailed breaks the ring because reading failed, and returns why it is broken.
func (e *endpoint) readFailed(err error) error {
	e.dead.Store(true)
	if !e.ring.allDead(e.peer) {
		e.awaitReason()
	}
	return e.broken(err)
}

// sendFailed breaks the ring because sending failed. The reader of the same
// link knows more: the peer may have said Bye, or why it broke the ring.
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
	e.ring.fail(fmt.Errorf("lane %d: link to %s: %w", e.lane, e.peer, err))
	return e.ring.Err()
}

// allDead reports whether no link to the peer can be read any more.
func (r *Ring) allDead(peer string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return !slices.ContainsFunc(r.endpoints, func(e *endpoint) bool { return e.peer == peer && !e.dead.Load() })
}

// What follows lets one goroutine work a lane in both directions without
// waiting, if its links can: see Pollable. It may be mixed with Send, Next and
// Read.

// Pollable reports whether the lane can be polled; else Poll, TryRead, Await,
// Begin and Push must not be called.
func (l *Lane) Pollable() bool { return l.next.poll != nil && l.prev.poll != nil }

// Poll is Next that does not wait. It returns false if no Data frame is here.
func (l *Lane) Poll() (Header, bool, error) {
	e := l.prev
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
			return h, true, nil
		}
	}
}

// TryRead is Read that does not wait. It returns 0 and no error if nothing is
// here.
func (l *Lane) TryRead(p []byte) (int, error) {
	n, err := l.prev.poll.TryRead(p)
	if err != nil && err != io.EOF {
		err = l.prev.readFailed(err)
	}
	return n, err
}

// Await waits until Poll or TryRead has something to return, or an error. It
// reads nothing, so that another goroutine may poll meanwhile; and it may return
// too early. A caller that polls in vain must call it after a while: only while a
// goroutine waits here or in Next or Read is it noticed that the peer has fallen silent.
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

// Begin starts to send a frame as Send does, unless somebody else sends: then it
// returns false. Nothing is sent before Push; the caller must call that until
// the frame is sent, and keep body as it is.
func (l *Lane) Begin(h Header, body []byte) bool {
	select {
	case l.next.turn <- struct{}{}:
	default:
		return false
	}
	l.next.poll.Begin(l.complete(h, body), body)
	return true
}

// Push sends what the window takes of the frame that was begun, or if wait is
// set, all of it. It reports whether that was the rest.
func (l *Lane) Push(wait bool) (done bool, err error) {
	e := l.next
	done, err = e.poll.Push(wait)
	if !done && err == nil {
		return false, nil
	}
	<-e.turn
	if err != nil {
		return true, e.sendFailed(err)
	}
	return true, nil
}
