package allreduce

import (
	"context"
	"fmt"
	"math"
	"sort"
	"strings"

	"github.com/ringrun/ringrun/allreduce/internal/board"
	"github.com/ringrun/ringrun/ring"
)

// A collective is the engine's interface to an operation that all peers call together. To add one,
// define a type that embeds Work, override the default methods at the end of this file, and add a
// kind constant and a row in collectives. A collective runs either as one flow (state machine) per
// lane that it uses, or on the board, the memory that the peers of one host share.
type collective interface {
	work() *Work
	names() (trace, wants string)            // its name for a Trace, and its template for describe
	onBoard(*board.Board, *board.Task) error // runs it in shared memory; see Work.chooseRoute

	// The following are called with the engine's lock held.

	choose()              // chooses the algorithm, after the work is numbered
	uses(l *lane) bool    // reports whether it has a flow on the lane
	flow(l *lane) flow    // returns that flow; adjusts Work.pending unless the flow has two events
	expects(l *lane) bool // reports whether it cannot end before something arrives on the lane
	leave()               // removes it from the engine when it is done
	title() string        // names it in errors; called without the lock
}

// The values of Header.Op. Collectives that reduce add their Op to their kind, so an all-reduce
// has the bare Op.
//
// The lower half of Header.Root is the rank of the root in a broadcast, scatter, gather-to or reduce. Its upper
// half is the form (cut.Form), a checksum of the arguments that peers must agree on and that have no field of
// their own: the lengths of uneven parts or of vectors that travel together, the factor of a scaled result, or an
// algorithm that the caller chose. In a notice Root is the rank that found the mismatch, and the body is the text.
// For messages and grants see the type messages.
//
// Header.Count is the number of elements, but the bytes of one blob in a gather, and of one block in an
// all-to-all. For a gather over chords see the type bruck.
const (
	kindAllReduce     = 0
	kindBroadcast     = 16
	kindGather        = 17
	kindBarrier       = 18
	kindNotice        = 19 // not a collective: see mismatches
	kindAllGather     = 20
	kindScatter       = 21
	kindGatherTo      = 22
	kindAllToAll      = 23
	kindMessage       = 24 // not a collective: see messages
	kindGrant         = 25 // likewise
	kindReduceScatter = 32
	kindReduce        = 48

	opMask = 15
)

// collectives has a value of each kind, for describe.
var collectives = map[uint8]collective{
	kindAllReduce:     new(allReduce),
	kindBroadcast:     new(broadcast),
	kindGather:        new(gather),
	kindBarrier:       new(barrier),
	kindAllGather:     new(allGather),
	kindScatter:       new(scatter),
	kindGatherTo:      new(gatherTo),
	kindAllToAll:      new(allToAll),
	kindReduceScatter: new(reduceScatter),
	kindReduce:        new(reduceTo),
}

// anyCount is the Header.Count of a collective whose length may differ between peers.
// In the frames of such a collective, Count is the length of a blob.
const anyCount = math.MaxUint64

// sameCollective reports whether the header h of a frame matches this peer's collective. Each peer
// checks only its predecessor: if all checks pass, all peers agree.
func sameCollective(mine *ring.Header, h *ring.Header) bool {
	return h.Op == mine.Op && h.Type == mine.Type && h.Codec == mine.Codec && h.Root == mine.Root &&
		(h.Count == mine.Count || mine.Count == anyCount)
}

// describe formats the header of a collective for ErrMismatch.
func describe(h ring.Header) string {
	kind, op := h.Op, Op(0)
	if kind < kindBroadcast || kind >= kindReduceScatter {
		kind, op = h.Op&^opMask, Op(h.Op&opMask)
	}
	c := collectives[kind]
	if c == nil {
		return fmt.Sprintf("op %d", h.Op)
	}
	what := fmt.Sprintf("%d %v", h.Count, Type(h.Type))
	if form := h.Root >> 16; form != 0 {
		what += fmt.Sprintf(" in form %04x", form) // a checksum of further arguments, see cut.Form
	}
	_, wants := c.names()
	return strings.NewReplacer("$op", op.String(), "$what", what, "$type", Type(h.Type).String(), "$codec", codecName(h.Codec),
		"$root", fmt.Sprint(h.Root&0xffff)).Replace(wants)
}

// The methods below are the defaults that collectives inherit from Work.

// elementsPerFrame returns how many elements fit in one frame.
func (w *Work) elementsPerFrame() int {
	room := w.e.ring.FrameBytes()
	switch {
	case w.head.Count == anyCount || w.x.typ == 0: // of bytes
		return room
	case w.codec == nil:
		return max(1, room/w.x.typ.Size())
	}
	n := sort.Search(room, func(n int) bool { return countBytes+w.codec.Bound(w.x.typ, n+1) > room })
	return max(1, n)
}

// header returns the frame header for a segment of the work.
func (w *Work) header(s segment) ring.Header {
	h := w.head
	h.Step, h.Offset = uint16(s.step), uint64(s.lo)
	if h.Count == anyCount {
		h.Count = uint64(s.count)
	}
	return h
}

func (w *Work) work() *Work { return w }

func (w *Work) title() string { return fmt.Sprintf("collective %d", w.head.Seq) }

// chooseRoute selects the board if all peers share memory, and otherwise the chords
// if wantsChords is set and the ring has any.
func (w *Work) chooseRoute(wantsChords bool) {
	switch {
	case w.e.sharesMemory(w.codec):
		w.algorithm = Shared
	case wantsChords && w.e.hasChords():
		w.algorithm = Dissemination
	}
}

func (w *Work) choose() {}

func (w *Work) uses(l *lane) bool {
	return l.index == 0 || w.algorithm == Dissemination && l.chord()
}

func (w *Work) onBoard(*board.Board, *board.Task) error {
	panic("allreduce: nothing to do in shared memory")
}

func (w *Work) expects(l *lane) bool {
	e := l.entries[w.head.Seq]
	return e != nil && e.work == w && !e.draining
}

func (w *Work) leave() {
	e := w.e
	e.remember(w)
	e.release(w)
	e.launch()
	if len(e.works) == 0 {
		for _, l := range e.lanes {
			l.room.Broadcast()
		}
	}
}

// beforeDone registers f to run when the work has succeeded. As with defer, the last one runs first.
func (w *Work) beforeDone(f func()) {
	if later := w.after; later != nil {
		w.after = func() { f(); later() }
	} else {
		w.after = f
	}
}

// runIf and startIf are run and start, unless the constructor of the work has returned an error.
func (e *engine) runIf(ctx context.Context, of collective, err error) error {
	if err != nil {
		return err
	}
	return e.run(ctx, of)
}

func (e *engine) startIf(of collective, err error) *Work {
	if err != nil {
		return e.refuse(err)
	}
	return e.start(of)
}

// refuse returns a Work that has already failed with err.
func (e *engine) refuse(err error) *Work {
	w := &Work{e: e, done: make(chan struct{})}
	w.end(err)
	return w
}
