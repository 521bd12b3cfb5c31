package allreduce

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/ringrun/ringrun/allreduce/internal/pool"
	"github.com/ringrun/ringrun/ring"
)

// An engine schedules the works (collectives in progress) of a Comm. It numbers them in the order of
// the calls (begin), starts as many as Config.InFlightBytes allows (launch), and ends each after its
// last frame (finished). When the ring breaks it fails all of them (supervise). A work runs on the
// lanes, the ring's pairs of links, or on the board, the memory that the peers of one host share.
type engine struct {
	ring       *ring.Ring
	rank       int
	size       int
	peers      []string
	lanes      []*lane     // the ring's lanes; then its chords, the rest of its mesh, or its short lane
	width      int         // number of the ring's own lanes, which lead to the next peer
	chords     int         // number of chords: lanes to the peers 2, 4, 8, … ranks ahead
	meshed     bool        // there is a lane to each other peer, and three peers or more
	boardQueue *boardQueue // nil where peers do not share memory
	buffers    pool.Buffers
	stats      counters
	trace      *Trace    // may be nil
	delegate   *delegate // nil unless the Comm is from Delegate

	running sync.WaitGroup // all goroutines that touch vectors
	ended   chan struct{}  // closed when all of them have ended and all works are done

	mu      sync.Mutex   // guards what follows
	err     error        // why the Comm has ended
	stopped bool         // no goroutine may be started any more
	conds   []*sync.Cond // broadcast when the engine ends
	inFlight
	selector
	mismatches
	messages
}

// open starts the goroutines that send and receive on the lanes of a ring.
func (e *engine) open(r *ring.Ring, cfg Config) {
	e.ring, e.rank, e.size, e.peers = r, r.Rank(), r.Size(), r.Peers()
	e.trace, e.ended = cfg.Trace, make(chan struct{})
	e.inFlight = newInFlight(cfg.InFlightBytes)
	e.selector = newSelector(e, cfg.SmallBytes)
	e.mismatches = newMismatches(e)
	e.messages = newMessages(e)
	for _, link := range r.Lanes() {
		e.addLane(link, 1)
	}
	e.width = len(e.lanes)
	for i, link := range r.Chords() {
		e.addLane(link, ring.Strides(e.size)[i])
		e.chords++
	}
	for i, link := range r.Mesh() {
		if stride := i + 1; stride&(stride-1) != 0 { // powers of two are chords
			e.addLane(link, stride)
		}
		e.meshed = e.size > 2
	}
	if link := r.Short(); link != nil {
		e.addLane(link, 1)
	}
	for _, l := range e.lanes {
		e.running.Go(l.receive)
		e.running.Go(l.out.send)
	}
	if mem := r.TakeBoard(); mem != nil {
		e.boardQueue = newBoardQueue(e, mem)
	}
	go e.supervise()
}

func (e *engine) addLane(link *ring.Lane, stride int) {
	e.lanes = append(e.lanes, newLane(e, len(e.lanes), stride, link))
}

func (e *engine) hasChords() bool { return e.chords > 0 }

// sharesMemory reports whether a collective with this codec can run on the board: all peers
// share memory, and there is no codec.
func (e *engine) sharesMemory(codec Codec) bool { return e.boardQueue != nil && codec == nil }

// newCond returns a condition on e.mu that is also broadcast when the engine ends.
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

// The codes that an engine gives to ring.Fail.
const (
	codeFault    = 1 + iota // a peer violated the protocol, or disappeared
	codeMismatch            // the text is that of ErrMismatch
	codeCanceled            // the context of a call has ended
)

// setErr records why the Comm ends. Only the first error is kept.
func (e *engine) setErr(err error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.err == nil {
		e.err = err
	}
}

// fail breaks the ring. This peer's error wraps ring.ErrBroken and why.
func (e *engine) fail(code uint8, why error) {
	text := why.Error()
	if errors.Is(why, ring.ErrBroken) { // strip the prefix: the ring of each other peer adds it again
		text = strings.TrimPrefix(text, fmt.Sprintf("%v: epoch %d: ", ring.ErrBroken, e.Epoch()))
	} else {
		why = fmt.Errorf("%w: epoch %d: %w", ring.ErrBroken, e.Epoch(), why)
	}
	e.setErr(explain(why))
	e.ring.Fail(code, text)
}

// explain turns an abort that a peer has sent because of a mismatch back into ErrMismatch.
func explain(err error) error {
	var abort *ring.AbortError
	if errors.As(err, &abort) && abort.Code == codeMismatch {
		return fmt.Errorf("%w: %s", ErrMismatch, abort.Text)
	}
	return err
}

// supervise waits for the end of the ring and cleans up. A Work fails only when
// no goroutine can touch its vector any more.
func (e *engine) supervise() {
	defer close(e.ended)
	select {
	case <-e.ring.Done():
	case <-e.disputed:
		e.awaitNotice()
	}
	e.setErr(explain(e.ring.Err()))
	e.mu.Lock()
	e.stopped = true
	for _, c := range e.conds {
		c.Broadcast()
	}
	e.boardQueue.awaitInline()
	e.mu.Unlock()
	e.running.Wait()
	e.boardQueue.close()

	e.mu.Lock()
	defer e.mu.Unlock()
	e.inFlight.end(e.err)
	e.messages.end(e.err)
}

// run starts a work and waits for it. For small vectors, waking another goroutine costs more than
// the I/O itself. So the caller polls the links if it can, and otherwise sends the first frame
// itself if the lane is idle.
func (e *engine) run(ctx context.Context, of collective) error {
	w := of.work()
	if w.algorithm == Shared {
		if ok, err := e.boardQueue.run(ctx, of); ok {
			return err
		}
	}
	help, polls := e.begin(ctx, of, true)
	if help { // before polling: the poller may sleep until other peers have this frame
		stop := context.AfterFunc(ctx, func() { w.giveUp(ctx) })
		e.lanes[0].out.sendInline()
		stop()
	}
	if polls {
		w.poller.poll(ctx)
	}
	return w.Wait(ctx)
}

// start numbers the work and launches it as soon as there is room.
func (e *engine) start(of collective) *Work {
	e.begin(context.Background(), of, false)
	return of.work()
}

// helpBytes is the size of vectors up to which the caller of a blocking call
// sends the first frame itself.
const helpBytes = exchangePair

// begin numbers a work and launches it if there is room. If the caller waits for the work, the
// results give it jobs: help means call sendInline on lane 0, whose goroutine was not woken;
// poll means call w.poller.poll.
func (e *engine) begin(ctx context.Context, of collective, waits bool) (help, poll bool) {
	w := of.work()
	w.e, w.of, w.done = e, of, make(chan struct{})
	if e.delegate != nil {
		e.delegate.run(ctx, of)
		return false, false
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	e.number(w)
	if e.size > 1 {
		of.choose()
	}
	e.traceBegin(w)
	if e.err != nil {
		w.end(e.err)
		return false, false
	}
	if e.size == 1 {
		w.completeAlone()
		return false, false
	}
	first := e.lanes[0]
	poll = waits && w.poller.tryPoll(ctx, w)
	_, wakes := first.mover.(goroutines)
	help = waits && wakes && w.bytes <= helpBytes
	e.waiting = append(e.waiting, w)
	first.out.callerSends = help
	e.launch()
	first.out.callerSends = false
	switch {
	case !help:
	case len(e.waiting) > 0 || e.stopped:
		first.out.filled.Signal()
		help = false
	default:
		e.running.Add(1) // until sendInline returns: the segment it sends may be of any work
	}
	return help, poll
}

// launch begins the works for which there is room. It is called with mu held.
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
		for _, l := range e.lanes {
			l.launch(w)
		}
	}
}

// finished counts down Work.pending, and ends the work at zero.
func (e *engine) finished(w *Work) {
	if e.remove(w) {
		w.complete()
	}
}

// remove counts down Work.pending. At zero it makes room for other works and returns true.
func (e *engine) remove(w *Work) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	if w.pending--; w.pending > 0 {
		return false
	}
	w.of.leave()
	return true
}

// inFlight tracks the unfinished collectives: those that run, and those that wait
// for room under the limit. The engine's lock guards it.
type inFlight struct {
	limit    int              // Config.InFlightBytes
	bytes    int              // of works
	next     uint32           // number of the next collective to be started
	launched uint32           // number of the next one to be launched
	waiting  []*Work          // started, not launched
	works    map[uint32]*Work // launched, not done
}

func newInFlight(limit int) inFlight {
	if limit <= 0 {
		limit = 64 << 20
	}
	return inFlight{limit: limit, works: make(map[uint32]*Work)}
}

// number assigns the next sequence number to w.
func (f *inFlight) number(w *Work) {
	w.head.Seq = f.next
	f.next++
}

// fits reports whether a work of this size may be launched. A single work may exceed the limit.
func (f *inFlight) fits(bytes int) bool { return f.bytes == 0 || f.bytes+bytes <= f.limit }

// launch moves the first waiting work to works and returns it, or nil if none waits or fits.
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

// release removes a work that is done.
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
	f.works, f.waiting = nil, nil
}
