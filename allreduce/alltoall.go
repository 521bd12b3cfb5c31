package allreduce

import (
	"context"
	"fmt"

	"github.com/ringrun/ringrun/ring"
)

// All-to-all. On the ring each block is relayed hop by hop to its destination. The flow pairwise does
// that: open sends this peer's blocks, and take stores or forwards each incoming frame.
//
// If the sender has a shortcut to the destination, the ring carries only an announcement: a frame with the
// block's length and no body. The block follows as a message on the shortcut. So each sender chooses its
// routes alone, and peers that disagree about the collective still find that out on the ring.

// shortcutBlockBytes is the size from which a block is worth the additional round trip of a message.
const shortcutBlockBytes = 8 << 10

// AllToAll sends src[d] to rank d and fills dst[s] with the block that rank s sends
// here, for all ranks; dst[rank] gets a copy of src[rank]. All vectors must have the
// same type. Lengths may differ, but dst[s] must be as long as the block that s sends,
// or all peers get ErrMismatch. No dst may share memory with a src.
//
// Blocks of 8 KiB or more go directly to their destination, once the first such block has made the
// two peers open a lane between them, if the network allows one.
// Other blocks are relayed from peer to peer, the furthest first, in size-1 steps. A block
// travels size/2 hops on average, so with equal blocks a peer sends (size-1)/2 times the
// size of src. Relayed blocks are buffered. No codec is used.
func (c *Comm) AllToAll(ctx context.Context, dst, src []Vector) error {
	w, err := newAllToAll(c, dst, src)
	return c.runIf(ctx, w, err)
}

// StartAllToAll is the non-blocking form of AllToAll; see Start. Both
// dst and src belong to the Work until it is done.
func (c *Comm) StartAllToAll(dst, src []Vector) *Work {
	return c.startIf(newAllToAll(c, dst, src))
}

func newAllToAll(c *Comm, dst, src []Vector) (*allToAll, error) {
	if len(dst) != c.size || len(src) != c.size {
		return nil, fmt.Errorf("%w: all-to-all got %d source and %d destination vectors, but needs one of each for each of the %d ranks", ErrParts, len(src), len(dst), c.size)
	}
	typ, bytes := src[0].typ, 0
	for i := range c.size {
		if err := checkType("all-to-all with", src[i]); err != nil {
			return nil, err
		}
		if src[i].typ != typ || dst[i].typ != typ {
			return nil, fmt.Errorf("%w: all-to-all needs vectors of one type, but got %v, %v and %v", ErrType, typ, src[i].typ, dst[i].typ)
		}
		bytes += len(src[i].Bytes())
	}
	mine := c.rank
	if src[mine].len != dst[mine].len {
		return nil, fmt.Errorf("%w: this peer sends %d elements to itself, but the destination holds %d", ErrParts, src[mine].len, dst[mine].len)
	}
	copy(dst[mine].Bytes(), src[mine].Bytes())
	w := &allToAll{dst: dst, src: src}
	w.e, w.x.typ, w.bytes = c.engine, typ, bytes
	w.head = ring.Header{Op: kindAllToAll, Type: uint8(typ), Count: anyCount}
	return w, nil
}

type allToAll struct {
	Work
	dst, src []Vector
}

func (*allToAll) names() (trace, wants string) { return "all-to-all", "an all-to-all of $type" }

func (w *allToAll) flow(l *lane) flow { return &pairwise{w: w, l: l} }

// leave asks for the shortcuts again. The attempts at the launch have failed if the other end was very late, but now all
// peers are there.
func (w *allToAll) leave() {
	w.requestShortcuts()
	w.Work.leave()
}

// suitsShortcut reports whether a block should take a shortcut.
func (w *allToAll) suitsShortcut(block Vector) bool {
	bytes := len(block.Bytes())
	return bytes >= shortcutBlockBytes && w.e.shortcuts.suit(bytes)
}

// requestShortcuts asks for the shortcuts that the blocks could use. The nearest ranks come first, so that both ends
// choose the same pairs if there are more than maxShortcuts. It is called with the engine's lock held.
func (w *allToAll) requestShortcuts() {
	e := w.e
	for away := 1; away <= e.size/2; away++ {
		for _, rank := range []int{mod(e.rank+away, e.size), mod(e.rank-away, e.size)} {
			if w.suitsShortcut(w.src[rank]) || w.suitsShortcut(w.dst[rank]) {
				e.shortcuts.request(rank)
			}
		}
	}
}

// pairwise is the flow of an all-to-all, on lane 0. An incoming block is identified by away,
// the distance back to its origin, and left, its remaining hops including the one to this peer.
// The previous peer sends its own blocks first, the furthest first, and then relays others in
// the order of their arrival. A block's index in that order is its step.
type pairwise struct {
	w          *allToAll
	l          *lane
	away, left int // of the incoming block
	done       int // bytes of it received so far
	disputed   bool
}

// number returns the step of a block.
func (f *pairwise) number(away, left int) int {
	n := f.w.e.size
	return (away-1)*n - away*(away-1)/2 + n - away - left
}

func (f *pairwise) open() segment {
	e := f.w.e
	f.away, f.left = 1, e.size-1
	f.w.requestShortcuts()

	for left := e.size - 1; ; left-- {
		to := mod(e.rank+left, e.size)
		b := f.w.src[to].Bytes()
		s := segment{work: &f.w.Work, step: f.number(1, left), body: b, count: len(b), last: e.size == 2}
		if f.w.suitsShortcut(f.w.src[to]) && e.shortcuts.laneTo(to) != nil {
			e.beginBlock(&f.w.Work, f.w.src[to], e.rank, to)
			s.body = b[:0]
		}
		s = splitBody(s, 1, f.l.out.push)
		if left == 1 {
			return s
		}
		f.l.out.push(s)
	}
}

func (f *pairwise) take(h ring.Header, b body) (bool, error) {
	if f.disputed { // buffered frames may still come
		return false, nil
	}
	size := f.w.e.size
	step := f.number(f.away, f.left)
	if h.Step != uint16(step) || h.Offset != uint64(f.done) || uint64(f.done)+uint64(h.Length) > h.Count || (isAnnouncement(h) && f.done > 0) {
		return false, fmt.Errorf("received an invalid frame with %d of %d bytes at offset %d, expected step %d at offset %d", h.Length, h.Count, h.Offset, step, f.done)
	}
	whole := isAnnouncement(h) || uint64(f.done)+uint64(h.Length) == h.Count
	if f.left > 1 {
		last := whole && f.away == size-2
		if err := f.pass(h, b, last); err != nil {
			return false, err
		}
	} else if err := f.keep(h, b); err != nil || f.disputed {
		return false, err
	}
	f.done += int(h.Length)
	if !whole {
		return false, nil
	}
	f.done = 0
	if f.left--; f.left == 0 {
		f.away++
		f.left = size - f.away
	}
	return f.away == size, nil
}

// isAnnouncement reports whether a frame stands for a block that takes a shortcut.
func isAnnouncement(h ring.Header) bool { return h.Length == 0 && h.Count > 0 }

// pass forwards a frame to the next peer.
func (f *pairwise) pass(h ring.Header, b body, last bool) error {
	p := f.w.e.buffers.Get(int(h.Length))
	if err := b.fill(p); err != nil {
		return err
	}
	f.l.out.forward(segment{
		work: &f.w.Work, step: f.number(f.away+1, f.left-1), lo: f.done, body: p, count: int(h.Count), last: last, pooled: true,
	})
	return nil
}

// keep stores a frame that is meant for this peer, or reports a mismatch if the length is wrong.
func (f *pairwise) keep(h ring.Header, b body) error {
	e := f.w.e
	from := mod(e.rank-f.away, e.size)
	dst := f.w.dst[from]
	if h.Count != uint64(len(dst.Bytes())) {
		e.mu.Lock()
		defer e.mu.Unlock()
		e.openDispute(fmt.Sprintf("%s of epoch %d: in an all-to-all %s sends %d %v to %s, which expects %d",
			f.w.title(), e.Epoch(), e.peers[from], int(h.Count)/dst.typ.Size(), dst.typ, e.peers[e.rank], dst.len))
		f.disputed = true
		return nil
	}
	if isAnnouncement(h) {
		return f.fetch(from)
	}
	return b.fill(dst.Bytes()[f.done : f.done+int(h.Length)])
}

// fetch begins to receive the block that a rank has announced.
func (f *pairwise) fetch(from int) error {
	e := f.w.e
	e.mu.Lock()
	defer e.mu.Unlock()
	if !e.shortcuts.mayBeInUse(from) {
		return fmt.Errorf("received an invalid frame: %s announces a block on a shortcut, but has none to this peer", e.peers[from])
	}
	e.beginBlock(&f.w.Work, f.w.dst[from], from, e.rank)
	return nil
}
