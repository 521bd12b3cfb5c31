package allreduce

import (
	"slices"
	"sync"

	"github.com/ringrun/ringrun/ring"
)

// A sendQueue is the sending half of a lane. Collectives push segments (ranges of a vector) to it, and
// its goroutine, send, cuts them into frames and writes these to the link. A caller that waits for a
// collective may write them instead: see sendInline and poll.go.
//
// The queue is unbounded, so receiving never waits for sending, and a ring whose link buffers are all
// full cannot deadlock. It grows only by received data, which is at most the vectors in flight.
type sendQueue struct {
	lane *lane

	// Guarded by the engine's lock.
	queue       []segment  // ordered by collective, then by time of push
	urgent      []segment  // to be sent before the queue
	filled      *sync.Cond // wakes the goroutine of send
	sending     bool       // a frame is being sent
	handed      *outgoing  // a frame that a poller has handed to the goroutine
	callerSends bool       // the caller of launch will call sendInline: do not wake the goroutine
}

// A segment is data to be sent: elements lo to hi of the work's vector, or body.
type segment struct {
	work   *Work
	step   int
	piece  int // of the step
	lo, hi int
	body   []byte       // if not nil, is sent instead of the vector's memory
	count  int          // for blobs: the total length in bytes
	last   bool         // the last segment of this work on this lane
	encode bool         // must be encoded by the work's codec
	fresh  bool         // this peer's own unmerged elements: Reduction.Enter must scale them
	adopt  bool         // a lossy result: replace our elements by what the others will decode
	pooled bool         // body returns to the engine's buffer pool when sent
	header *ring.Header // of a message, which may belong to no work of this peer
}

// push inserts a segment after those of its own and of earlier collectives, so that
// collectives finish in the order of their start. A segment that continues its
// predecessor is joined to it. It is called with e.mu held.
func (q *sendQueue) push(s segment) {
	i := len(q.queue)
	for s.header == nil && i > 0 && q.queue[i-1].after(s) {
		i--
	}
	if i == 0 || !q.queue[i-1].join(s) {
		q.queue = slices.Insert(q.queue, i, s)
	}
	if !q.callerSends {
		q.lane.queued()
	}
}

// pushUrgent adds a segment before all others. It is called with e.mu held.
func (q *sendQueue) pushUrgent(s segment) {
	q.urgent = append(q.urgent, s)
	q.lane.queued()
}

// empty reports whether there is nothing to send. It is called with e.mu held.
func (q *sendQueue) empty() bool { return len(q.queue) == 0 && len(q.urgent) == 0 }

// after reports whether s belongs to a later collective than t. Messages stay
// where they are.
func (s *segment) after(t segment) bool {
	return s.header == nil && int32(s.work.head.Seq-t.work.head.Seq) > 0
}

// join extends s by t if t directly continues it, and reports whether it did.
func (s *segment) join(t segment) bool {
	if s.work != t.work || s.step != t.step || s.piece != t.piece || s.hi != t.lo || s.body != nil || t.body != nil || t.lo == t.hi ||
		s.header != nil || t.header != nil {
		return false
	}
	s.hi, s.last = t.hi, t.last
	return true
}

// forward is push for callers that do not hold e.mu.
func (q *sendQueue) forward(s segment) {
	q.lane.e.mu.Lock()
	defer q.lane.e.mu.Unlock()
	q.push(s)
}

// send is the goroutine that empties the queue.
func (q *sendQueue) send() {
	for sent := false; ; sent = true {
		o, ok := q.pop(sent)
		if !ok || !q.transmit(o) {
			return
		}
	}
}

// sendInline sends one frame in the caller's goroutine if the lane is idle, and wakes the
// sending goroutine for the rest of the queue.
func (q *sendQueue) sendInline() {
	e := q.lane.e
	defer e.running.Done()
	e.mu.Lock()
	if q.sending || e.stopped || len(q.queue) == 0 || len(q.urgent) > 0 {
		q.filled.Signal()
		e.mu.Unlock()
		return
	}
	q.sending = true
	s := q.dequeue()
	e.mu.Unlock()
	q.transmit(prepare(s))
	e.mu.Lock()
	q.sending = false
	if !q.empty() || e.stopped {
		q.filled.Signal()
	}
	e.mu.Unlock()
}

// An outgoing is a frame that is being sent.
type outgoing struct {
	segment
	head  ring.Header
	bytes []byte
	begun bool // a poller has written part of it to the link
}

// prepare builds the frame for a segment, encoding its elements if necessary.
func prepare(s segment) outgoing {
	if s.header != nil {
		return outgoing{segment: s, head: *s.header, bytes: s.body}
	}
	body := s.body
	if body == nil {
		body = s.work.frameBody(&s)
	}
	return outgoing{segment: s, head: s.work.header(s), bytes: body}
}

// transmit sends a frame, or the rest of one that a poller has begun. It returns false if the link fails.
func (q *sendQueue) transmit(o outgoing) bool {
	var err error
	if o.begun {
		_, err = q.lane.link.Push(true)
	} else {
		err = q.lane.link.Send(o.head, o.bytes)
	}
	if err != nil {
		q.lane.e.fail(codeFault, err)
		return false
	}
	q.sent(&o)
	return true
}

// sent counts a sent frame, frees its buffer, and notifies its work if the frame was the last.
func (q *sendQueue) sent(o *outgoing) {
	e := q.lane.e
	e.stats.sent.Add(uint64(len(o.bytes)))
	e.stats.sentFrames.Add(1)
	if o.pooled {
		e.buffers.Put(o.bytes)
	}
	if o.last {
		e.finished(o.work)
	}
}

// pop waits until there is a segment and nobody else sends, and returns the next frame. The caller
// counts as sending until it calls pop again with sent set.
func (q *sendQueue) pop(sent bool) (outgoing, bool) {
	e := q.lane.e
	e.mu.Lock()
	if sent {
		q.sending = false
	}
	for q.handed == nil && (q.sending || q.empty()) && !e.stopped {
		q.filled.Wait()
	}
	if e.stopped {
		e.mu.Unlock()
		return outgoing{}, false
	}
	q.sending = true
	if o := q.handed; o != nil {
		q.handed = nil
		e.mu.Unlock()
		return *o, true
	}
	s := q.dequeue()
	e.mu.Unlock()
	return prepare(s), true
}

// dequeue removes and returns the next segment, cut to at most one frame. It is called
// with e.mu held.
func (q *sendQueue) dequeue() segment {
	if len(q.urgent) > 0 {
		s := q.urgent[0]
		q.urgent = q.urgent[1:]
		return s
	}
	s := q.queue[0]
	if s.body == nil && s.header == nil && s.hi-s.lo > s.work.frame {
		s.hi = s.lo + s.work.frame
		s.last = false
		q.queue[0].lo = s.hi
		return s
	}
	q.queue = slices.Delete(q.queue, 0, 1)
	return s
}

// takeOver hands the goroutine a frame that a poller has dequeued, and perhaps begun to send. It is
// called with the engine's lock held.
func (q *sendQueue) takeOver(o outgoing) {
	q.handed = &o
	q.filled.Signal()
}
