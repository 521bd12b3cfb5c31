package transfer

import (
	"context"
	"slices"
	"sync"
	"time"
)

const (
	windowPieces = 24 // the most pieces that a donor holds
	readAhead    = 4  // how many of them it saves before they are asked for

	// waitCheck is the time between two signs of life for a needer that waits, and between two looks for stalled needers.
	waitCheck = fetchSilent / 4
)

// A window holds the last pieces that a donor has saved, so that the donor needs no copy of its state.
//
// Needers ask for pieces in rising order, and saving keeps the pace of the slowest. That costs the others nothing, since
// all wait for it at the barrier. A piece that has left the window, such as one that another donor has failed to send,
// needs a further scan of the state.
type window struct {
	lacks    bitmap        // the pieces that may be asked for
	patience time.Duration // how long a needer that asks for nothing may hold up the others

	mu      sync.Mutex           // guards the fields below, and those of the cursors
	slots   [windowPieces][]byte // piece i is at i % windowPieces
	next    int                  // the piece that is saved next
	cursors []*cursor
	changed chan struct{} // closed and replaced after each change
}

// A cursor is the place of one needer.
type cursor struct {
	piece     int // the last one that it has asked for
	isWaiting bool
	servedAt  time.Time
	body      []byte // its copy of that piece
}

func newWindow(lacks bitmap, patience time.Duration) *window {
	return &window{lacks: lacks, patience: patience, changed: make(chan struct{})}
}

// fill calls scan whenever a needer waits for a piece outside of the window, until ctx ends.
func (w *window) fill(ctx context.Context, scan func(receiver) error) error {
	for w.awaitDemand(ctx) {
		if err := scan(w.receiver(ctx)); err != nil {
			return err
		}
	}
	return nil
}

// receiver returns put for a scan, which keeps its own buffer.
func (w *window) receiver(ctx context.Context) receiver {
	return func(i int, _ uint64, b []byte) bool {
		w.put(ctx, i, b)
		return false
	}
}

// awaitDemand waits until a scan is needed, and empties the window for it. It returns false if ctx has ended.
func (w *window) awaitDemand(ctx context.Context) bool {
	w.mu.Lock()
	defer w.mu.Unlock()

	for ctx.Err() == nil && !w.isAnyStuck() {
		w.wait(ctx)
	}
	w.next = 0
	return ctx.Err() == nil
}

// put copies a piece into the window, when the needers have come near it.
func (w *window) put(ctx context.Context, i int, b []byte) {
	w.mu.Lock()
	defer w.mu.Unlock()

	for ctx.Err() == nil && slices.ContainsFunc(w.cursors, w.holdsBack) {
		w.wait(ctx)
	}

	if w.lacks.has(i) {
		slot := &w.slots[i%windowPieces]
		*slot = append((*slot)[:0], b...)
	}
	w.next = i + 1
	w.notify()
}

// get returns a piece, which is valid until the cursor's next one. If it has not come after waitCheck, or ctx has ended,
// the result is nil, and the cursor goes on waiting.
func (w *window) get(ctx context.Context, c *cursor, i int) []byte {
	w.mu.Lock()
	defer w.mu.Unlock()

	if !slices.Contains(w.cursors, c) {
		w.cursors = append(w.cursors, c)
	}
	c.piece = i
	c.isWaiting = true
	w.notify()

	for began := time.Now(); !w.has(i); w.wait(ctx) {
		if ctx.Err() != nil || time.Since(began) >= waitCheck {
			return nil
		}
	}

	c.isWaiting = false
	c.servedAt = time.Now()
	c.body = append(c.body[:0], w.slots[i%windowPieces]...)
	return c.body
}

// release is called when a needer's link has ended.
func (w *window) release(c *cursor) {
	w.mu.Lock()
	defer w.mu.Unlock()

	w.cursors = slices.DeleteFunc(w.cursors, func(other *cursor) bool { return other == c })
	w.notify()
}

// The callers of the following methods hold mu.

func (w *window) has(piece int) bool { return w.next-windowPieces <= piece && piece < w.next }

// isAnyStuck reports whether a needer waits for a piece outside of the window.
func (w *window) isAnyStuck() bool {
	return slices.ContainsFunc(w.cursors, func(c *cursor) bool { return c.isWaiting && !w.has(c.piece) })
}

// holdsBack reports whether the next piece must wait for a needer. One that is behind the window waits for the next scan.
func (w *window) holdsBack(c *cursor) bool {
	hasStalled := !c.isWaiting && time.Since(c.servedAt) > w.patience
	if hasStalled && w.isAnyStuck() {
		return false
	}
	return w.has(c.piece) && w.next > c.piece+readAhead
}

func (w *window) notify() {
	close(w.changed)
	w.changed = make(chan struct{})
}

// wait releases mu until the next change, for waitCheck at most.
func (w *window) wait(ctx context.Context) {
	changed := w.changed
	w.mu.Unlock()
	defer w.mu.Lock()

	select {
	case <-changed:
	case <-ctx.Done():
	case <-time.After(waitCheck):
	}
}
