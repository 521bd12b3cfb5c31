package allreduce

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/ringrun/ringrun/allreduce/internal/pool"
	"github.com/ringrun/ringrun/ring"
)

// An engine schedules the collectives of a Comm. Each collective in progress is a Work, which passes
// through three stages:
//
//  1. begin numbers it. All peers call their collectives in the same order, so the numbers agree.
//  2. launch lets it send and receive, as soon as it fits under Config.InFlightBytes.
//  3. finished ends it, after its last frames have been sent and received.
//
// If the ring breaks, supervise fails all unfinished works.
//
// A work runs either on lanes or on the board. A lane is a pair of links, one from a peer and one to a
// peer. The board is memory that all peers share, which is possible only if they are on one host.
type engine struct {
	ring  *ring.Ring
	rank  int
	size  int
	peers []string

	// lanes begins with the lanes to the next peer. If the ring has them, the chords, the remaining
	// lanes of the mesh and the short lane (see ring.Ring.Short) follow.
	lanes []*lane
	// width is the number of parallel lanes to the next peer, at the start of lanes.
	width int
	// chords is the number of lanes that lead to the peers 2, 4, 8, … ranks ahead.
	chords int
	// meshed is true if there are at least three peers, and this peer has a lane to every other peer.
	meshed bool

	// boardQueue runs works on the board. It is nil if the peers do not share memory.
	boardQueue *boardQueue
	buffers    pool.Buffers
	stats      counters
	// trace records the times of the works. It may be nil.
	trace *Trace
	// delegate runs the works in place of this engine. It is nil unless Delegate created the Comm.
	delegate *delegate
	// spareSwap saves the next swap its allocations. It may be nil.
	spareSwap atomic.Pointer[swap]

	// running counts the goroutines that may read or write the callers' vectors.
	running sync.WaitGroup
	// ended is closed when these goroutines have returned and all works have ended.
	ended chan struct{}

	// mu guards the fields below.
	mu sync.Mutex
	// err is the reason why the Comm has ended, or nil while it is usable.
	err error
	// stopped is set when the ring has ended. No goroutine may be started after that.
	stopped bool
	// conds lists the condition variables whose waiters must wake up when stopped is set.
	conds []*sync.Cond
	// shortcuts has the direct lanes that are opened on demand.
	shortcuts shortcuts
	inFlight
	selector
	mismatches
	messages
}

// open initializes the engine, and starts the goroutines that send and receive on the lanes of r.
func (e *engine) open(r *ring.Ring, cfg Config) {
	e.ring = r
	e.rank = r.Rank()
	e.size = r.Size()
	e.peers = r.Peers()
	e.trace = cfg.Trace
	e.ended = make(chan struct{})
	e.inFlight = newInFlight(cfg.InFlightBytes)
	e.selector = newSelector(e, cfg.SmallBytes)
	e.mismatches = newMismatches(e)
	e.messages = newMessages(e)
	e.shortcuts = shortcuts{engine: e, byRank: make(map[int]*shortcut)}

	// The order matters, because the algorithms recognize the kind of a lane by its index.
	for _, link := range r.Lanes() {
		e.addLane(link, 1)
	}
	e.width = len(e.lanes)
	for i, link := range r.Chords() {
		e.addLane(link, ring.Strides(e.size)[i])
		e.chords++
	}
	for i, link := range r.Mesh() {
		// The lanes whose stride is a power of two have been added above.
		stride := i + 1
		if stride&(stride-1) != 0 {
			e.addLane(link, stride)
		}
		e.meshed = e.size > 2
	}
	if link := r.Short(); link != nil {
		e.addLane(link, 1)
	}

	// Sending and receiving have separate goroutines, so that a full link cannot deadlock the ring.
	for _, l := range e.lanes {
		e.running.Go(l.receive)
		e.running.Go(l.out.send)
	}
	if mem := r.TakeBoard(); mem != nil {
		e.boardQueue = newBoardQueue(e, mem)
	}
	go e.supervise()
}

// addLane appends a lane that sends to the peer stride ranks ahead, and receives from the peer stride
// ranks behind.
func (e *engine) addLane(link *ring.Lane, stride int) {
	e.lanes = append(e.lanes, newLane(e, len(e.lanes), stride, link))
}

// hasChords reports whether there are lanes to the peers 2, 4, 8, … ranks ahead.
func (e *engine) hasChords() bool { return e.chords > 0 }

// sharesMemory reports whether a collective with this codec can run on the board: all peers
// share memory, and there is no codec.
func (e *engine) sharesMemory(codec Codec) bool { return e.boardQueue != nil && codec == nil }

// newCond returns a condition variable on e.mu that is also broadcast when the engine ends.
func (e *engine) newCond() *sync.Cond {
	c := sync.NewCond(&e.mu)
	e.conds = append(e.conds, c)
	return c
}

// Rank returns this peer's index in the ring.
func (e *engine) Rank() int { return e.rank }

// Size returns the number of peers.
func (e *engine) Size() int { return e.size }

// Epoch returns the number of the view that the ring belongs to.
func (e *engine) Epoch() uint64 { return e.ring.Epoch() }

// Heard returns the latest heartbeat value of each peer to which this one has a link;
// see ring.Pulse.
func (e *engine) Heard() map[string]uint64 { return e.ring.Heard() }

// Done returns a channel that is closed when the ring is broken or closed and
// all works have ended.
func (e *engine) Done() <-chan struct{} { return e.ended }

// Err returns nil while the Comm is usable, and afterwards the reason: ErrMismatch, or
// an error that wraps ring.ErrBroken.
func (e *engine) Err() error {
	if e.delegate != nil {
		return e.delegate.plain.Err()
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.err
}

// These codes are passed to ring.Fail, which sends them to the other peers as the reason for the break.
const (
	codeFault    = 1 + iota // a peer violated the protocol, or disappeared
	codeMismatch            // the peers have called different collectives; see ErrMismatch
	codeCanceled            // the context of a call has ended
)

// setErr records why the Comm ends. Only the first error is kept.
func (e *engine) setErr(err error) {
	if errors.Is(err, ErrMismatch) {
		err = &mismatchError{error: err, engine: e}
	}

	e.mu.Lock()
	defer e.mu.Unlock()
	if e.err == nil {
		e.err = err
	}
}

// fail breaks the ring, and sends the code and the text of cause to the other peers. This peer's own
// error wraps both ring.ErrBroken and cause.
func (e *engine) fail(code uint8, cause error) {
	text := cause.Error()
	if errors.Is(cause, ring.ErrBroken) {
		// Each receiving peer adds this prefix itself, so it would appear twice.
		text = strings.TrimPrefix(text, fmt.Sprintf("%v: epoch %d: ", ring.ErrBroken, e.Epoch()))
	} else {
		cause = fmt.Errorf("%w: epoch %d: %w", ring.ErrBroken, e.Epoch(), cause)
	}

	e.setErr(restoreMismatch(cause))
	e.ring.Fail(code, text)
}

// restoreMismatch returns an ErrMismatch if err reports that a peer broke the ring because the peers
// called different collectives. It returns any other error unchanged.
func restoreMismatch(err error) error {
	var abort *ring.AbortError
	if errors.As(err, &abort) && abort.Code == codeMismatch {
		return fmt.Errorf("%w: %s", ErrMismatch, abort.Text)
	}
	return err
}

// supervise waits until the ring is broken or closed, stops the engine's goroutines, and fails all
// unfinished works. It runs in its own goroutine.
func (e *engine) supervise() {
	defer close(e.ended)

	select {
	case <-e.ring.Done():
	case <-e.disputed:
		// The peers have called different collectives. The notice that reports this breaks the ring.
		e.awaitNotice()
	}
	e.setErr(restoreMismatch(e.ring.Err()))

	// A caller may reuse its vector as soon as its work has failed. So first wake every goroutine
	// that can still access a vector, and wait for it.
	e.mu.Lock()
	e.stopped = true
	for _, c := range e.conds {
		c.Broadcast()
	}
	e.boardQueue.awaitInline()
	e.mu.Unlock()
	e.running.Wait()
	e.boardQueue.close()

	// Now the works can fail safely.
	e.mu.Lock()
	defer e.mu.Unlock()
	e.inFlight.end(e.err)
	e.messages.end(e.err)
}

// run starts a collective and waits for its result.
//
// For small vectors, waking another goroutine costs more than the I/O itself. So the calling goroutine
// polls the links if they support that, and otherwise sends the first frame itself if the lane is idle.
func (e *engine) run(ctx context.Context, c collective) error {
	w := c.work()

	// If the board is idle, the whole collective runs in this goroutine.
	if w.algorithm == Shared {
		if ran, err := e.boardQueue.run(ctx, c); ran {
			return err
		}
	}

	sendInline, poll := e.begin(ctx, c, true)

	// Send before polling, because the poller may sleep until other peers have received this frame.
	// Sending can block, so the end of ctx must break the ring to interrupt it.
	if sendInline {
		stop := context.AfterFunc(ctx, func() { w.giveUp(ctx) })
		e.lanes[0].out.sendInline()
		stop()
	}
	if poll {
		w.poller.poll(ctx)
	}

	return w.Wait(ctx)
}

// start starts a collective without waiting for its result.
func (e *engine) start(c collective) *Work {
	e.begin(context.Background(), c, false)
	return c.work()
}

// maxInlineBytes is the size of the largest vector for which the caller of a blocking collective
// sends the first frame itself.
const maxInlineBytes = exchangePair

// begin numbers a collective, queues it, and launches it if it fits under Config.InFlightBytes.
//
// If callerWaits is set, begin may leave some of the I/O to the caller. If sendInline is true, the caller
// must call sendInline on the queue of lane 0, whose sending goroutine has not been woken. If poll is
// true, the caller must call poll on the work's poller.
func (e *engine) begin(ctx context.Context, c collective, callerWaits bool) (sendInline, poll bool) {
	w := c.work()
	w.e = e
	w.collective = c
	w.done = make(chan struct{})

	if e.delegate != nil {
		e.delegate.run(ctx, c)
		return false, false
	}

	e.mu.Lock()
	defer e.mu.Unlock()

	e.number(w)
	if e.size > 1 {
		c.choose()
	}
	e.traceBegin(w)

	// Nothing is sent if the Comm has already ended, or if this is the only peer.
	if e.err != nil {
		w.end(e.err)
		return false, false
	}
	if e.size == 1 {
		w.completeAlone()
		return false, false
	}

	// A caller that waits anyway can do the I/O itself, which saves waking a goroutine.
	firstLane := e.lanes[0]
	if callerWaits {
		poll = w.poller.tryPoll(ctx, w)
	}
	_, usesGoroutines := firstLane.mover.(goroutines)
	sendInline = callerWaits && usesGoroutines && w.bytes <= maxInlineBytes

	// launch queues the first frames. While callerSends is set, that does not wake the sending goroutine.
	e.waiting = append(e.waiting, w)
	firstLane.out.callerSends = sendInline
	e.launch()
	firstLane.out.callerSends = false
	if !sendInline {
		return false, poll
	}

	// If the work was not launched, the caller has nothing to send. Wake the sending goroutine after all.
	if len(e.waiting) > 0 || e.stopped {
		firstLane.out.filled.Signal()
		return false, poll
	}

	// The caller may send from the vector of any work, so supervise must wait for it.
	// sendQueue.sendInline calls Done.
	e.running.Add(1)
	return true, poll
}

// launch passes the waiting works to the lanes or the board, in order, as long as they fit under
// Config.InFlightBytes. The caller holds e.mu.
func (e *engine) launch() {
	for !e.stopped {
		w := e.inFlight.launch()
		if w == nil {
			return
		}

		if w.algorithm == Shared {
			e.boardQueue.launch(w)
		} else {
			w.frame = w.elementsPerFrame()
		}

		// This includes lanes that the work does not use: they must reject frames that have arrived for it.
		for _, l := range e.lanes {
			l.launch(w)
		}
	}
}

// finished records one of the events that w waits for, such as a lane having sent or received its last
// frame. After the last event it completes w, without holding e.mu.
func (e *engine) finished(w *Work) {
	if e.countDown(w) {
		w.complete()
	}
}

// countDown decrements the number of events that w waits for. If none is left, it removes w from the
// engine, which makes room for waiting works, and returns true.
func (e *engine) countDown(w *Work) bool {
	e.mu.Lock()
	defer e.mu.Unlock()

	w.pending--
	if w.pending > 0 {
		return false
	}

	w.collective.leave()
	return true
}

// inFlight tracks the unfinished works, and limits the total size of the running ones. The engine's
// lock guards it.
type inFlight struct {
	// limit is Config.InFlightBytes.
	limit int
	// bytes is the total size of the vectors of the running works.
	bytes int
	// next is the sequence number that the next new work will get.
	next uint32
	// numbered has the headers of the latest works, also of those that began after the ring broke.
	numbered [numberedWorks]ring.Header
	// launched is the sequence number of the next work to be launched.
	launched uint32
	// waiting holds the works that are numbered but not yet launched, oldest first.
	waiting []*Work
	// works holds the running works by sequence number.
	works map[uint32]*Work
}

// newInFlight returns an empty inFlight with a limit in bytes. The default is 64 MiB.
func newInFlight(limit int) inFlight {
	if limit <= 0 {
		limit = 64 << 20
	}
	return inFlight{limit: limit, works: make(map[uint32]*Work)}
}

// number assigns the next sequence number to w.
func (f *inFlight) number(w *Work) {
	w.head.Seq = f.next
	f.numbered[f.next%numberedWorks] = w.head
	f.next++
}

// fits reports whether a work of this size may be launched. A single work may exceed the limit.
func (f *inFlight) fits(bytes int) bool { return f.bytes == 0 || f.bytes+bytes <= f.limit }

// launch marks the oldest waiting work as running, and returns it. It returns nil if no work is
// waiting, or if the oldest one does not fit under the limit.
func (f *inFlight) launch() *Work {
	if len(f.waiting) == 0 || !f.fits(f.waiting[0].bytes) {
		return nil
	}

	w := f.waiting[0]
	f.waiting = slices.Delete(f.waiting, 0, 1) // keeps the capacity, so the next append does not allocate

	f.launched++
	f.works[w.head.Seq] = w
	f.bytes += w.bytes
	return w
}

// release removes a finished work, so that its bytes no longer count against the limit.
func (f *inFlight) release(w *Work) {
	delete(f.works, w.head.Seq)
	f.bytes -= w.bytes
}

// end fails all works with err.
func (f *inFlight) end(err error) {
	for _, w := range f.works {
		w.end(err)
	}
	for _, w := range f.waiting {
		w.end(err)
	}

	f.works = nil
	f.waiting = nil
}
