package allreduce

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/ringrun/ringrun/allreduce/internal/board"
	"github.com/ringrun/ringrun/ring"
)

// A boardQueue schedules collectives on the board: the memory that peers share if all are on one host.
// No frames are sent; package internal/board has the algorithms. Collectives run one at a time, in the
// order of their sequence numbers, and each run is called a turn. A blocking call runs inline, in the
// caller's goroutine, if the board is free; all others are queued for the goroutine serve. When the
// ring breaks, the current turn fails.
type boardQueue struct {
	e      *engine
	board  *board.Board // owned by the goroutine that runs the turn, as are task and failed
	task   board.Task   // of the current turn
	failed bool         // a turn has failed: no other follows

	// Guarded by e.mu.
	busy   bool       // a turn is in progress
	inline *Work      // the work that runs in its caller's goroutine, or nil
	spare  allReduce  // memory for an inline all-reduce
	queue  []*Work    // for serve
	filled *sync.Cond // wakes serve, and awaitInline
}

func newBoardQueue(e *engine, mem ring.Board) *boardQueue {
	t := &boardQueue{e: e, board: board.New(mem, e.rank, e.peers, e.ring.Done(), &e.stats.shared), filled: e.newCond()}
	e.running.Go(t.serve)
	return t
}

// allReduce does an all-reduce in the caller's goroutine, without allocating. It returns false if
// it cannot begin at once.
func (t *boardQueue) allReduce(ctx context.Context, x Vector, op Op) (ok bool, err error) {
	t.e.mu.Lock()
	if !t.isFree(len(x.Bytes())) {
		t.e.mu.Unlock()
		return false, nil
	}
	t.spare.initReduce(t.e, kindAllReduce, x, op, nil)
	t.spare.collective = &t.spare
	t.enter(&t.spare.Work)
	t.e.mu.Unlock()
	return true, t.runInline(ctx, &t.spare.Work)
}

// run is like allReduce, for any collective that can run on the board.
func (t *boardQueue) run(ctx context.Context, of collective) (ok bool, err error) {
	w := of.work()
	t.e.mu.Lock()
	if !t.isFree(w.bytes) {
		t.e.mu.Unlock()
		return false, nil
	}
	w.e, w.collective = t.e, of
	t.enter(w)
	t.e.mu.Unlock()
	err = t.runInline(ctx, w)
	if err == nil && w.after != nil {
		w.after()
	}
	return true, err
}

// isFree reports whether a collective can begin now. It is called with e.mu held.
func (t *boardQueue) isFree(bytes int) bool {
	e := t.e
	if t.busy || e.stopped || e.err != nil || len(t.queue) > 0 || len(e.waiting) > 0 || !e.fits(bytes) {
		return false
	}
	for _, l := range e.lanes {
		if len(l.entries) > 0 && l.entries[e.next] != nil { // a peer has sent frames for this number: a mismatch
			return false
		}
	}
	return true
}

// enter numbers an inline work and marks the board busy. It is called with e.mu held.
func (t *boardQueue) enter(w *Work) {
	t.e.number(w)
	t.e.traceBegin(w)
	t.e.launched++
	t.e.bytes += w.bytes
	t.busy, t.inline = true, w
}

// runInline runs a work after enter, and frees the board.
func (t *boardQueue) runInline(ctx context.Context, w *Work) error {
	e := t.e
	err := t.do(ctx, w, true)
	if w.traced.tag != 0 {
		e.traceEnd(w, time.Now(), err)
	}
	e.mu.Lock()
	e.bytes -= w.bytes
	t.inline, t.spare.x = nil, Vector{}
	t.leave()
	e.launch()
	e.mu.Unlock()
	if err == nil {
		return nil
	}
	<-e.ended
	return e.Err()
}

// leave frees the board. It is called with e.mu held.
func (t *boardQueue) leave() {
	t.busy = false
	if len(t.queue) > 0 || t.e.stopped {
		t.filled.Broadcast()
	}
}

// awaitInline waits until the inline work has ended. It is called with e.mu held, after e.stopped is set.
func (t *boardQueue) awaitInline() {
	for t != nil && t.inline != nil {
		t.filled.Wait()
	}
}

// close releases the shared memory, after its last use.
func (t *boardQueue) close() {
	if t != nil {
		t.board.Close()
	}
}

// singleProcessor reports whether any peer has only one processor.
func (t *boardQueue) singleProcessor() bool { return t != nil && t.board.Narrow() }

// launch queues a work for serve. It is called with e.mu held.
func (t *boardQueue) launch(w *Work) {
	w.pending = 1
	t.queue = append(t.queue, w)
	t.filled.Signal()
}

// serve is the goroutine that runs the queued works.
func (t *boardQueue) serve() {
	e := t.e
	for {
		e.mu.Lock()
		for (t.busy || len(t.queue) == 0) && !e.stopped {
			t.filled.Wait()
		}
		if e.stopped {
			e.mu.Unlock()
			return
		}
		w := t.queue[0]
		t.queue = t.queue[1:]
		t.busy = true
		e.mu.Unlock()
		err := t.do(context.Background(), w, false)
		e.mu.Lock()
		t.leave()
		e.mu.Unlock()
		if err != nil {
			return // the Comm ends, and the work with it
		}
		e.finished(w)
	}
}

// find returns a copy of the inline work if it has this sequence number. It is called with e.mu held.
func (t *boardQueue) find(seq uint32) *Work {
	if t == nil || t.inline == nil || t.inline.head.Seq != seq {
		return nil
	}
	return &Work{e: t.e, head: t.inline.head}
}

// do runs a work in the next turn; waits is set if the work is inline. After a failure the ring is
// broken and no turn may follow, because other peers may still be reading this turn's data.
func (t *boardQueue) do(ctx context.Context, w *Work, waits bool) error {
	if t.failed {
		return board.ErrEnded
	}
	t.board.Begin(ctx, waits)
	t.task = board.Task{Header: &w.head, X: w.x.Bytes(), Reduction: &w.reduction}
	err := w.collective.onBoard(t.board, &t.task)
	t.board.End()
	if err == nil {
		return nil
	}
	var other *board.Mismatch
	switch {
	case errors.Is(err, board.ErrEnded):
	case errors.As(err, &other):
		t.e.dispute(&w.head, other.Header, other.Rank)
	case ctx.Err() != nil:
		w.giveUp(ctx)
	default:
		t.e.fail(codeFault, fmt.Errorf("collective %d: %w", w.head.Seq, err))
	}
	<-t.e.ring.Done()
	t.failed = true
	t.board.Fail()
	return err
}
