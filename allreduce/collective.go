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

// A collective is an operation that all peers call together, as the engine sees it. Each
// kind is a type that embeds Work, which has the default methods at the end of this file,
// and has a row in collectives.
type collective interface {
	work() *Work
	names() (trace, wants string)            // for a Trace, and a template for ErrMismatch: see describe
	onBoard(*board.Board, *board.Task) error // runs it in memory that all peers share, see Work.settleRoute

	// The following are called with the engine's lock held.

	choose()              // settles the algorithm when the work has its number
	uses(l *lane) bool    // reports whether it has a flow on the lane
	flow(l *lane) flow    // returns that flow, and corrects Work.pending if the flow has not two events
	expects(l *lane) bool // reports whether it cannot end before something arrives on the lane
	leave()               // removes it from the engine when it is done
	title() string        // names it in errors; called without the lock
}

// The values of Header.Op. Collectives that reduce add their Op to their kind, so an all-reduce
// has the bare Op.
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
// In its frames Count is the length of a blob.
const anyCount = math.MaxUint64

// same reports whether a frame belongs to the collective of a peer. Each peer checks the
// one before it: if all agree, all want the same.
func same(mine *ring.Header, h *ring.Header) bool {
	return h.Op == mine.Op && h.Type == mine.Type && h.Codec == mine.Codec && h.Root == mine.Root &&
		(h.Count == mine.Count || mine.Count == anyCount)
}

// describe says in words what the header of a collective means.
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
		what += fmt.Sprintf(" in form %04x", form) // of parts, say
	}
	_, wants := c.names()
	return strings.NewReplacer("$op", op.String(), "$what", what, "$type", Type(h.Type).String(), "$codec", codecName(h.Codec),
		"$root", fmt.Sprint(h.Root&0xffff)).Replace(wants)
}

// The methods below are the defaults that collectives inherit from Work.

// fit returns how many elements fit a frame.
func (w *Work) fit() int {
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

// header describes a segment of the work.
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

// settleRoute sends a collective to the board if all peers share memory, and else over the
// chords if it wants them and the ring has some.
func (w *Work) settleRoute(wantsChords bool) {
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

// beforeDone adds f to what is called when the work has succeeded, before those added earlier.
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

// refuse returns a Work that has ended with an error.
func (e *engine) refuse(err error) *Work {
	w := &Work{e: e, done: make(chan struct{})}
	w.end(err)
	return w
}
