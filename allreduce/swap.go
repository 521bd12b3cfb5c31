package allreduce

import (
	"context"
	"io"
	"time"

	"github.com/ringrun/ringrun/allreduce/internal/reduce"
	"github.com/ringrun/ringrun/ring"
)

// A swap is a shortcut for the blocking all-reduce of a short vector between two peers that have nothing else in
// progress. It sends and receives the one frame of an Exchange without launching a work, whose allocations and queues take a
// quarter of the time on a fast link. The frames are the same, so the other peer need not take the shortcut.
//
// The caller keeps the engine's lock for a few non-blocking calls of the link, so no other goroutine sees a collective that
// has a number but no work. Unless the expected frame has arrived by then, the swap is launched as an ordinary work.
type swap struct {
	allReduce
	lane *polled

	// mine is a copy of the vector, since the result may arrive before the link has taken all of it.
	mine, theirs []byte
	// begun and sent record how far this peer's frame has got.
	begun, sent bool
}

// swapPolls is how often a swap looks for the other peer's frame. A longer wait hides the cost of a work anyway.
const swapPolls = 32

// trySwap runs an all-reduce without a codec as a swap. It returns false if the shortcut does not apply.
func (e *engine) trySwap(ctx context.Context, x Vector, op Op) (ran bool, err error) {
	bytes := len(x.Bytes())
	if e.size != 2 || bytes == 0 || bytes > min(shortBytes, e.ring.FrameBytes()) || ctx.Err() != nil {
		return false, nil
	}

	e.mu.Lock()
	s := e.beginSwap(ctx, x, op)
	if s == nil {
		e.mu.Unlock()
		return false, nil
	}

	expected := s.head
	expected.Kind, expected.Epoch, expected.Length = ring.Data, e.Epoch(), uint32(bytes)
	h, arrived, err := s.sendAndPoll()
	if err == nil && h != expected {
		s.launch()
		e.mu.Unlock()
		return true, s.continueAsWork(ctx, h, arrived)
	}

	e.launched++
	e.remember(&s.Work)
	e.mu.Unlock()
	if err == nil {
		err = s.combine()
	}
	return true, s.finish(err)
}

// beginSwap returns a numbered swap whose poller holds its lane, or nil. The caller holds e.mu.
func (e *engine) beginSwap(ctx context.Context, x Vector, op Op) *swap {
	if !e.isIdle() {
		return nil
	}
	lane, ok := e.lanes[len(e.lanes)-1].mover.(*polled)
	if !ok {
		return nil
	}

	s := e.spareSwap.Swap(nil)
	if s == nil {
		s = &swap{lane: lane}
		s.collective = &s.allReduce
		s.algorithm = Exchange
	}
	s.initReduce(e, kindAllReduce, x, op, nil)
	if s.reduction.Enters() || !s.poller.tryPoll(ctx, &s.Work) {
		return nil
	}

	e.number(&s.Work)
	e.traceBegin(&s.Work)
	return s
}

// isIdle reports whether the engine is usable, and has nothing to send, receive or process. The caller holds e.mu.
func (e *engine) isIdle() bool {
	for _, l := range e.lanes {
		if len(l.entries) > 0 || l.out.sending || !l.out.empty() {
			return false
		}
	}
	return e.err == nil && !e.inDispute() && len(e.works) == 0 && len(e.waiting) == 0 && e.messages.idle()
}

// sendAndPoll sends this peer's frame, and returns the header of the next frame if that arrives at once.
func (s *swap) sendAndPoll() (h ring.Header, arrived bool, err error) {
	link := s.lane.l.link
	s.mine = append(s.mine[:0], s.x.Bytes()...)
	s.sent = false
	if s.begun = link.Begin(s.head, s.mine); s.begun {
		s.sent, err = link.Push(false)
	}

	polls := swapPolls
	if s.lane.idle.IsCrowded() { // the other peer may need this processor
		polls = 1
	}
	for ; polls > 0 && s.sent && !arrived && err == nil; polls-- {
		h, arrived, err = link.Poll()
	}
	return h, arrived, err
}

// combine reads the body of the expected frame, and reduces the two vectors.
func (s *swap) combine() error {
	if cap(s.theirs) < s.bytes {
		s.theirs = s.e.buffers.Get(s.bytes)
	}
	theirs := s.theirs[:s.bytes]
	s.lane.idle.Reset()
	if _, err := io.ReadFull(s.lane, theirs); err != nil {
		return err
	}

	vectors := [2][]byte{theirs, theirs}
	vectors[s.e.rank] = s.x.Bytes()
	reduce.CombineWhole(&s.reduction, s.x.Bytes(), func(rank int) []byte { return vectors[rank] })

	stats := &s.e.stats
	stats.sent.Add(uint64(s.bytes))
	stats.sentFrames.Add(1)
	stats.received.Add(uint64(s.bytes))
	stats.receivedFrames.Add(1)
	return nil
}

// finish ends a swap that was not launched, and returns the result of the all-reduce. An error breaks the ring.
func (s *swap) finish(err error) error {
	e := s.e
	s.poller.leave()
	if err != nil {
		e.fail(codeFault, err)
		<-e.ended
		err = e.Err()
	}
	if s.traced.tag != 0 {
		e.traceEnd(&s.Work, time.Now(), err)
	}

	// Once the context has ended, a callback of the poller may still use the swap.
	if s.poller.ctx.Err() == nil {
		s.x, s.poller.ctx = Vector{}, nil
		e.spareSwap.Store(s)
	}
	return err
}

// launch makes the swap an ordinary work, whose frame the poller has taken from the queue. The caller holds e.mu.
func (s *swap) launch() {
	s.done = make(chan struct{})
	s.e.waiting = append(s.e.waiting, &s.Work)
	s.e.launch()

	p, queue := s.lane, &s.lane.l.out
	queue.sending = true
	p.frame = prepare(queue.dequeue())
	p.frame.begun = s.begun
	p.unsent = &p.frame
}

// continueAsWork waits for a launched swap. If arrived is set, h is the header of a frame that it has not expected.
func (s *swap) continueAsWork(ctx context.Context, h ring.Header, arrived bool) error {
	if s.sent {
		s.lane.frameSent()
	}

	if arrived && !s.lane.accept(h) {
		s.poller.leave()
	} else {
		s.poller.poll(ctx)
	}
	return s.Wait(ctx)
}
