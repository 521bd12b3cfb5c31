package allreduce

import (
	"errors"
	"fmt"
	"io"
	"runtime"
	"sync"
	"sync/atomic"

	"github.com/ringrun/ringrun/ring"
)

// A lane is the engine's end of a ring.Lane: a link from one peer and a link to another. This file
// implements receiving; sendQueue implements sending. accept dispatches each incoming frame to a
// flow, the state machine of one collective on this lane. A frame whose collective this peer has not
// launched yet is "early": it is buffered, and drained after the launch.
type lane struct {
	mover
	e      *engine
	index  int
	stride int // how many ranks ahead the receiving peer is
	link   *ring.Lane
	out    sendQueue
	body   stream // of the frame being received

	// completed is 1 plus the number of the collective whose last frame was the latest to arrive.
	completed atomic.Uint32

	// Guarded by e.mu.
	entries map[uint32]*entry // by sequence number: collectives whose frames have arrived or are expected
	held    int               // bytes in early frames
	room    *sync.Cond        // wakes hold
	recvErr error             // why nothing more will arrive
}

// A mover does the I/O of a lane. It has two implementations: goroutines, and, for links
// that can be polled, polled in poll.go.
type mover interface {
	receive()                   // accepts frames until the link ends; runs in a goroutine of its own
	Read(b []byte) (int, error) // reads from the body of the frame being received
	polling() bool              // reports whether a poller is receiving, which must not block

	// The following are called with the engine's lock held.

	queued()              // called when a segment has been queued
	launched(late *entry) // called when a work begins; late, if not nil, has early frames to drain
}

// An entry is the state of one collective on one lane.
type entry struct {
	work     *Work // nil: not launched here
	flow     flow
	early    []earlyFrame // frames that came before the launch, in order
	draining bool         // a goroutine is processing the early frames; more may be added
	complete bool         // the last frame has been processed; owned by the goroutine that calls take
}

// A flow is the part of one collective that runs over one lane.
type flow interface {
	// open returns a segment to send before anything has arrived, or the zero segment.
	// It may queue others itself. It is called with the engine's lock held.
	open() segment
	// take processes an incoming frame, and reports whether it was the last one.
	// It is never called concurrently.
	take(h ring.Header, b body) (last bool, err error)
}

func newLane(e *engine, index, stride int, link *ring.Lane) *lane {
	l := &lane{
		e:       e,
		index:   index,
		stride:  stride,
		link:    link,
		out:     sendQueue{filled: e.newCond()},
		entries: make(map[uint32]*entry),
		room:    e.newCond(),
	}
	l.body.lane, l.out.lane, l.mover = l, l, goroutines{l}
	if link.Pollable() {
		l.mover = newPolled(l)
	}
	return l
}

// chord reports whether the lane is a chord of the ring.
func (l *lane) chord() bool { return l.index >= l.e.width && l.index < l.e.width+l.e.chords }

// previous returns the rank of the peer from which this lane receives.
func (l *lane) previous() int { return mod(l.e.rank-l.stride, l.e.size) }

// scratchBytes is how much is merged at a time; it should stay in cache.
const scratchBytes = 256 << 10

// launch begins the lane's part of a work. It is called with e.mu held.
func (l *lane) launch(w *Work) {
	e := l.entries[w.head.Seq]
	switch {
	case w.algorithm != Shared && w.collective.uses(l):
		if e == nil {
			e = &entry{}
			l.entries[w.head.Seq] = e
		}
		w.pending += 2
		e.flow = w.collective.flow(l)
		if s := e.flow.open(); s.work != nil {
			l.out.push(s)
		}
	case e == nil:
		l.launched(nil)
		return
	default: // frames arrived on a lane that the work does not use
		e.flow = unexpected{}
	}
	e.work = w
	if e.draining = len(e.early) > 0 || l.recvErr != nil; e.draining {
		l.launched(e)
	} else {
		l.launched(nil)
	}
	l.room.Broadcast()
}

// unexpected is the flow of a lane that has no part in a work.
type unexpected struct{}

func (unexpected) open() segment { panic("allreduce: stray flow opened") }

func (unexpected) take(h ring.Header, _ body) (bool, error) {
	return false, fmt.Errorf("frame at %d on a lane that is not used", h.Offset)
}

// goroutines is the plain mover: one goroutine receives, and another runs sendQueue.send.
type goroutines struct{ l *lane }

func (m goroutines) receive() {
	for {
		h, err := m.l.link.Next()
		if err != nil {
			m.l.end(err)
			return
		}
		if err := m.l.accept(h); err != nil {
			m.l.fault(h, err)
			return
		}
	}
}

func (m goroutines) Read(b []byte) (int, error) { return m.l.link.Read(b) }

func (goroutines) polling() bool { return false }

func (m goroutines) queued() { m.l.out.filled.Signal() }

func (m goroutines) launched(late *entry) {
	if late != nil {
		m.l.e.running.Go(func() { m.l.drain(late) })
	}
}

// accept passes a frame to its flow, or buffers it until the flow exists. An error breaks the ring.
func (l *lane) accept(h ring.Header) error {
	l.e.stats.received.Add(uint64(h.Length))
	l.e.stats.receivedFrames.Add(1)
	if most := l.e.ring.FrameBytes(); int(h.Length) > most { // it may have to be forwarded
		return fmt.Errorf("received a frame of %d bytes, expected at most %d", h.Length, most)
	}
	switch h.Op {
	case kindNotice:
		return l.e.receiveNotice(h, l)
	case kindMessage, kindGrant:
		return l.e.receiveMessage(l, h)
	}
	if l.isShortcut() {
		return errors.New("received a frame of a collective on a shortcut, which carries only messages")
	}
	e, live, err := l.find(h)
	if err != nil || e == nil {
		return err
	}
	if live {
		return l.take(e, h, &l.body)
	}
	b := l.e.buffers.Get(int(h.Length))
	if _, err := io.ReadFull(l, b); err != nil {
		return err
	}
	if l.hold(e, earlyFrame{h, b}) {
		return nil
	}
	return l.takeEarly(e, earlyFrame{h, b})
}

// find returns the entry of the frame's collective, and whether its flow can
// take the frame now. After a mismatch it returns no entry, so that further
// frames are dropped.
func (l *lane) find(h ring.Header) (e *entry, live bool, err error) {
	g := l.e
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.inDispute() {
		return nil, false, nil
	}
	e = l.entries[h.Seq]
	if e == nil && int32(h.Seq-g.launched) < 0 {
		w := g.works[h.Seq]
		if w == nil {
			w = g.boardQueue.find(h.Seq)
		}
		if w != nil {
			return &entry{work: w, flow: unexpected{}}, true, nil
		}
		return nil, false, g.checkLateFrame(h, l.previous())
	}
	if e == nil {
		e = &entry{}
		l.entries[h.Seq] = e
	}
	return e, e.work != nil && !e.draining, nil
}

// errLate reports a frame that no collective waits for.
var errLate = errors.New("frame of a collective that has ended")

// take checks that the sender runs the same collective as this peer, and passes
// the frame to the flow.
func (l *lane) take(e *entry, h ring.Header, b body) error {
	w := e.work
	if e.complete { // a buffered frame after the last one
		return errLate
	}
	if !sameCollective(&w.head, &h) {
		l.e.dispute(&w.head, h, l.previous())
		return nil
	}
	last, err := e.flow.take(h, b)
	if err != nil {
		return err
	}
	if last {
		e.complete = true
		l.completed.Store(w.head.Seq + 1)
		l.e.mu.Lock()
		delete(l.entries, w.head.Seq)
		l.e.mu.Unlock()
		l.e.finished(w)

		// Run the waiting goroutine here rather than wake a thread. On a polled lane it would find the lane still
		// held, and could not poll its next collective, which would then end here again.
		if w.algorithm.sendsWhole() && !l.link.Pollable() {
			runtime.Gosched()
		}
	}
	return nil
}

// end records that nothing more will arrive. That breaks the ring only if a work still expects
// a frame: a peer that leaves has sent everything for the works that it has finished.
func (l *lane) end(err error) {
	l.e.mu.Lock()
	l.recvErr = err
	missed := l.e.messages.awaitsFrame(l)
	for _, e := range l.entries {
		missed = missed || e.work != nil && !e.draining
	}
	l.e.mu.Unlock()
	if missed {
		l.e.fail(codeFault, err)
	}
}

// fault breaks the ring because of a bad frame. If the ring is already broken it does nothing,
// because the bad frame is then only a consequence.
func (l *lane) fault(h ring.Header, err error) {
	if why := l.e.ring.Err(); why != nil {
		return
	}
	l.e.fail(codeFault, fmt.Errorf("lane %d: collective %d, step %d from %s: %w",
		l.index, h.Seq, h.Step, l.e.peers[l.previous()], err))
}

// A body is the payload of a frame.
type body interface {
	// fill reads len(p) bytes into p.
	fill(p []byte) error
	// next returns up to n further bytes, which are valid until the next call.
	next(n int) ([]byte, error)
}

// stream is a body that arrives over a link.
type stream struct {
	lane    *lane
	scratch []byte // allocated at first use: most lanes never merge
}

func (s *stream) fill(p []byte) error {
	_, err := io.ReadFull(s.lane, p)
	return err
}

func (s *stream) next(n int) ([]byte, error) {
	if s.scratch == nil {
		s.scratch = make([]byte, min(s.lane.e.ring.FrameBytes(), scratchBytes))
	}
	p := s.scratch[:min(n, len(s.scratch))]
	return p, s.fill(p)
}

// buffered is the body of an early frame.
type buffered []byte

func (k *buffered) fill(p []byte) error {
	q, err := k.next(len(p))
	copy(p, q)
	return err
}

func (k *buffered) next(n int) ([]byte, error) {
	if n > len(*k) {
		return nil, fmt.Errorf("frame ends after %d bytes, expected %d", len(*k), n)
	}
	p := (*k)[:n]
	*k = (*k)[n:]
	return p, nil
}

// earlyFrame is a frame that came before its collective was launched here.
type earlyFrame struct {
	header ring.Header
	body   []byte
}

// hold buffers an early frame and returns true, or returns false if the flow has become ready for it.
// For backpressure it blocks while more than InFlightBytes are buffered, but never while a collective
// or message is in progress, whose frames may follow this one on the link. A poller never blocks
// here, because its work may end meanwhile.
func (l *lane) hold(e *entry, f earlyFrame) bool {
	g := l.e
	g.mu.Lock()
	defer g.mu.Unlock()
	for e.work == nil && !l.polling() && l.held > g.limit && len(g.works) == 0 && g.messages.idle() && !g.stopped && !g.inDispute() {
		l.room.Wait()
	}
	if e.work != nil && !e.draining {
		return false
	}
	e.early = append(e.early, f)
	l.held += len(f.body) + ring.HeaderBytes
	return true
}

// drain processes the frames that arrived before their collective was launched.
func (l *lane) drain(e *entry) {
	for {
		l.e.mu.Lock()
		batch := e.early
		e.early = nil
		for _, f := range batch {
			l.held -= len(f.body) + ring.HeaderBytes
		}
		if len(batch) == 0 {
			e.draining = false
			gone := l.recvErr
			if l.entries[e.work.head.Seq] != e {
				gone = nil // it is complete
			}
			l.e.mu.Unlock()
			if gone != nil {
				l.e.fail(codeFault, gone)
			}
			return
		}
		l.e.mu.Unlock()
		for _, f := range batch {
			if err := l.takeEarly(e, f); err != nil {
				l.fault(f.header, err)
				return
			}
		}
	}
}

// takeEarly is take for a frame that has been buffered.
func (l *lane) takeEarly(e *entry, f earlyFrame) error {
	b := buffered(f.body)
	err := l.take(e, f.header, &b)
	l.e.buffers.Put(f.body)
	return err
}
