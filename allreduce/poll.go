package allreduce

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ringrun/ringrun/allreduce/internal/spin"
	"github.com/ringrun/ringrun/ring"
)

// A poller lets the goroutine that waits for a work (in Work.Wait or engine.run) do the I/O itself,
// in a non-blocking loop that alternates between sending and receiving. Normally each lane has a
// sending and a receiving goroutine, but waking them costs more than a small frame does. Polling
// needs links that support it; see ring.Pollable.
//
// Only the holder of polled.receiving may receive from a lane. A poller holds it until its work is
// done, or it can make no more progress. When the poller leaves or sleeps, it hands a partly sent
// frame to the sending goroutine, so pollers whose link buffers are all full do not deadlock.
//
// Meanwhile the receiving goroutine does not wait on the link, where every frame would wake it. It
// resumes when nobody has polled for idleTime, or when a poller leaves while works are unfinished.
type poller struct {
	w     *Work
	ctx   context.Context // ends with the call that polls
	lanes []*polled       // the lanes that it holds; nil: it is not polling
	room  [2]*polled      // backs lanes, to save an allocation

	// inOrder is set if nothing is in progress but an all-reduce by Dissemination. Its steps
	// depend on each other, so only the lane of the next step is worth a system call.
	inOrder bool
}

// polled is the mover (the I/O implementation) of a lane whose link can be polled.
type polled struct {
	goroutines // move the frames while nobody polls

	receiving sync.Mutex // held by the poller or goroutine that receives
	poller    *poller    // nil unless a poller holds receiving, which guards this and the next three fields
	idle      spin.Spin
	unsent    *outgoing // the frame that the poller is sending: nil or &frame
	frame     outgoing

	sendDue    atomic.Bool   // there may be something to send for the poller
	hasBacklog atomic.Bool   // backlog is not empty
	asleep     atomic.Bool   // the poller or the goroutine waits on the link
	changes    atomic.Uint32 // counts arrivals and departures of pollers; odd while there is one
	seen       uint32        // value of changes at the last check by awaitIdle
	woken      chan struct{} // capacity 1: ends awaitIdle

	// Guarded by the engine's lock.
	sends   bool     // the poller sends what is queued
	backlog []*entry // entries with early frames, for the poller to drain
}

func newPolled(l *lane) *polled {
	return &polled{goroutines: goroutines{l}, woken: make(chan struct{}, 1)}
}

// tryPoll acquires those lanes of the work that are free. Of parallel lanes that share a long vector
// it takes only the first, and leaves the others to their goroutines. If it returns true, the
// caller must call poll. It is called with the engine's lock held.
func (d *poller) tryPoll(ctx context.Context, w *Work) bool {
	e := w.e
	if e.size == 1 || e.stopped || d.lanes != nil || w.algorithm == Direct && w.bytes > directPolled {
		return false
	}
	mine := d.room[:0]
	for _, l := range e.lanes {
		p, ok := l.mover.(*polled)
		if ok && (l.index == 0 || l.index >= e.width) && w.collective.uses(l) && l.recvErr == nil && p.receiving.TryLock() {
			p.poller = d
			p.changes.Add(1)
			p.sends = true
			mine = append(mine, p)
		}
	}
	if len(mine) == 0 {
		return false
	}
	d.w, d.ctx, d.lanes = w, ctx, mine
	_, isAllReduce := w.collective.(*allReduce)
	d.inOrder = isAllReduce && w.algorithm == Dissemination && e.isIdle()
	e.running.Add(1)
	return true
}

// poll sends and receives on the lanes that tryPoll has acquired, until the work is done or
// polling can make no more progress.
func (d *poller) poll(ctx context.Context) {
	defer d.leave()
	idle := &d.lanes[0].idle
	for idle.Reset(); !d.w.isDone() && ctx.Err() == nil; {
		some := false
		for _, p := range d.lanes {
			got, ok := p.step()
			if !ok {
				return
			}
			some = some || got
		}
		switch {
		case some || d.w.isDone():
			idle.Reset()
		case idle.Again():
		case d.sleep():
			idle.Reset()
		default:
			return
		}
	}
}

// awaits reports whether the poller should look for a frame on one of its lanes.
func (d *poller) awaits(p *polled) bool {
	if d.inOrder {
		for _, next := range d.lanes {
			if next.l.completed.Load() != d.w.head.Seq+1 {
				return next == p
			}
		}
	}
	return !d.w.isDone()
}

// sleep blocks on the link, provided that the poller holds only one lane and the work
// needs a frame from it. It reports whether it has slept.
func (d *poller) sleep() bool {
	if len(d.lanes) != 1 {
		return false
	}
	p := d.lanes[0]
	d.w.e.mu.Lock()
	expects := d.w.collective.expects(p.l)
	d.w.e.mu.Unlock()
	return expects && p.sleep()
}

// toSender temporarily hands sending back to the lanes' sending goroutines.
func (d *poller) toSender() {
	for _, p := range d.lanes {
		p.toSender()
	}
}

// toPoller undoes toSender.
func (d *poller) toPoller() {
	for _, p := range d.lanes {
		p.toPoller()
	}
}

// retire ends polling; frames that are not sent in full go to the sending goroutines.
func (d *poller) retire() {
	for _, p := range d.lanes {
		p.poller = nil
		p.toSender()
	}
}

// leave gives the lanes back to their goroutines, and wakes those if works are left.
func (d *poller) leave() {
	e := d.w.e
	d.retire()
	for _, p := range d.lanes {
		p.changes.Add(1)
		p.receiving.Unlock()
	}
	e.mu.Lock()
	if len(e.works) > 0 || !e.messages.idle() {
		for _, p := range d.lanes {
			p.wake()
		}
	}
	d.lanes = nil
	e.mu.Unlock()
	e.running.Done()
}

// step sends and receives at most one frame each. got reports that a frame was
// received; ok is false if polling must stop.
func (p *polled) step() (got, ok bool) {
	if p.hasBacklog.Load() {
		p.catchUp()
	}
	if !p.pump() {
		return false, false
	}
	if !p.poller.awaits(p) {
		return false, true
	}

	h, got, err := p.l.link.Poll()
	switch {
	case err != nil:
		p.poller.retire()
		p.l.end(err)
		return false, false
	case !got:
		return false, true
	}
	return true, p.accept(h)
}

// accept processes a frame for the poller. It returns false if polling must stop.
func (p *polled) accept(h ring.Header) bool {
	if err := p.l.accept(h); err != nil {
		if p.poller != nil { // else Read has ended it
			p.poller.retire()
		}
		p.l.fault(h, err)
		return false
	}
	return p.poller != nil // Read ends it when sending fails, even if the frame is complete
}

// pump calls send, and on an error breaks the ring and returns false.
func (p *polled) pump() bool {
	err := p.send()
	if err != nil {
		p.poller.retire()
		p.l.e.fail(codeFault, err)
	}
	return err == nil
}

// send writes as much of the next frame as the link accepts without blocking.
func (p *polled) send() error {
	if p.unsent == nil && (!p.sendDue.Load() || !p.nextFrame()) {
		return nil
	}
	o, link := p.unsent, p.l.link
	if !o.begun {
		if o.begun = link.Begin(o.head, o.bytes); !o.begun {
			return nil // a heartbeat is being sent
		}
	}
	done, err := link.Push(false)
	if err != nil || !done {
		if err != nil {
			p.unsent = nil
		}
		return err
	}
	p.frameSent()
	return nil
}

// frameSent is called when the link has taken all of p.unsent.
func (p *polled) frameSent() {
	p.unsent = nil
	p.idle.Reset() // encrypting a frame takes as long as a wait may spin, but is not a wait
	p.l.out.sent(&p.frame)
	p.l.e.mu.Lock()
	p.l.out.sending = false
	p.l.e.mu.Unlock()
}

// nextFrame takes the next frame from the queue into p.unsent.
func (p *polled) nextFrame() bool {
	e, q := p.l.e, &p.l.out
	e.mu.Lock()
	if q.sending || e.stopped || q.empty() {
		p.sendDue.Store(false) // whoever is sending continues with the queue
		e.mu.Unlock()
		return false
	}
	q.sending = true
	s := q.dequeue()
	e.mu.Unlock()
	p.frame = prepare(s)
	p.unsent = &p.frame
	return true
}

// catchUp drains the frames that arrived before their collectives were launched. Without
// a poller, separate goroutines do that.
func (p *polled) catchUp() {
	p.l.e.mu.Lock()
	all := p.backlog
	p.backlog = nil
	p.hasBacklog.Store(false)
	p.l.e.mu.Unlock()
	for _, e := range all {
		p.l.drain(e)
	}
}

func (p *polled) toSender() {
	p.l.e.mu.Lock()
	defer p.l.e.mu.Unlock()
	for _, e := range p.backlog {
		p.goroutines.launched(e)
	}
	p.backlog = nil
	p.hasBacklog.Store(false)
	p.sends = false
	if p.unsent != nil {
		p.l.out.takeOver(*p.unsent)
		p.unsent = nil
	}
	if !p.l.out.empty() || p.l.e.stopped {
		p.l.out.filled.Signal()
	}
}

func (p *polled) toPoller() {
	p.l.e.mu.Lock()
	defer p.l.e.mu.Unlock()
	p.sends = true
}

// sleep waits on the link, unless the receiving goroutine already does. The sending
// goroutine takes over meanwhile.
func (p *polled) sleep() bool {
	if !p.asleep.CompareAndSwap(false, true) {
		return false
	}
	p.toSender()
	d := p.poller
	stop := context.AfterFunc(d.ctx, func() { d.w.giveUp(d.ctx) })
	p.l.link.Await() // the next read returns the error again
	stop()
	p.asleep.Store(false)
	p.toPoller()
	return true
}

// Read implements mover. In a poller it keeps sending while it waits for the body.
func (p *polled) Read(b []byte) (int, error) {
	d, idle, link := p.poller, &p.idle, p.l.link
	if d == nil {
		return link.Read(b)
	}
	for {
		if !p.pump() {
			return link.Read(b) // fails too
		}
		n, err := link.TryRead(b)
		switch {
		case n > 0 && len(b) >= spin.LongBytes:
			idle.Arrived(n)
			return n, nil
		case n > 0 || err != nil || len(b) == 0:
			idle.Reset()
			return n, err
		case idle.Again():
		case len(d.lanes) == 1 && p.sleep():
			if len(b) >= spin.LongBytes {
				idle.Slept()
			}
			idle.Reset()
		default: // the receiving goroutine waits on the link, or there are several lanes
			d.toSender()
			defer d.toPoller()
			return link.Read(b)
		}
	}
}

func (p *polled) polling() bool { return p.changes.Load()%2 == 1 }

func (p *polled) queued() {
	if p.sends {
		p.sendDue.Store(true)
	} else {
		p.goroutines.queued()
	}
}

// launched implements mover. Without a poller the receiving goroutine must resume.
func (p *polled) launched(late *entry) {
	switch {
	case !p.sends:
		p.wake()
		p.goroutines.launched(late)
	case late != nil:
		p.backlog = append(p.backlog, late)
		p.hasBacklog.Store(true)
	}
}

// receive implements mover: it receives while nobody polls.
func (p *polled) receive() {
	for {
		p.awaitIdle(p.l.e.ring.Done())
		if !p.asleep.CompareAndSwap(false, true) {
			continue
		}
		err := p.l.link.Await()
		p.asleep.Store(false)
		if err != nil {
			p.receiving.Lock() // a poller that holds it sees the error too
			p.l.end(err)
			p.receiving.Unlock()
			return
		}
		if !p.receiving.TryLock() {
			continue
		}
		ok := p.serve()
		p.receiving.Unlock()
		if !ok {
			return
		}
	}
}

// serve accepts the frames that have arrived. It returns false if the lane has ended.
func (p *polled) serve() bool {
	for {
		h, ok, err := p.l.link.Poll()
		if err != nil {
			p.l.end(err)
			return false
		}
		if !ok {
			return true
		}
		if err := p.l.accept(h); err != nil {
			p.l.fault(h, err)
			return false
		}
	}
}

// idleTime is how long after the last poll the receiving goroutine resumes. An idle
// peer may notice a broken ring that much later.
const idleTime = 4 * time.Millisecond

// awaitIdle waits until nobody has polled for a while, or wake is called.
func (p *polled) awaitIdle(done <-chan struct{}) {
	t := time.NewTimer(idleTime)
	defer t.Stop()
	for {
		n := p.changes.Load()
		if n == p.seen && n%2 == 0 {
			return
		}
		p.seen = n
		select {
		case <-p.woken:
			return
		case <-done:
			return
		case <-t.C:
			t.Reset(idleTime)
		}
	}
}

// wake makes the receiving goroutine resume.
func (p *polled) wake() {
	select {
	case p.woken <- struct{}{}:
	default:
	}
}
