package allreduce

import (
	"context"
	"fmt"
	"io"

	"github.com/ringrun/ringrun/ring"
)

// messages is the part of the engine that implements Send and Recv. A message travels
// along the ring from one peer to any other. It is not a collective: only these two call,
// and the peers in between forward its frames automatically. The k-th Send from a to b
// matches b's k-th Recv from a.
//
// Flow control is by credit. The receiver sends a grant, which allows a number of bytes
// and travels along the rest of the ring to the sender. So a peer in between never
// buffers more than windowBytes of a message. The frame headers are:
//
//	Op       Root                 Seq      Count, Type   Offset
//	grant    from | to<<16        number   as expected   total bytes that may be sent
//	message  from | to<<16        number   as sent       of the body, in bytes
//
// "from" and "to" are those of the message, in its grants as well.
//
// If the two peers have a shortcut, the receiver sends its grants there, and data always comes by the route of
// its grant. The receiver changes to the shortcut only when all that it has granted has arrived, so frames
// cannot overtake each other.
//
// A block of an all-to-all that takes a shortcut is a message too. Its frames have the Step blockStep, and the
// Seq of the collective.
type messages struct {
	engine *engine

	// Guarded by the engine's lock.
	active   map[messageKey]*message
	granted  map[messageKey]grant // grants that arrived before their Send was called
	sent     []uint32             // number of the next message, by the rank that it goes to
	expected []uint32             // likewise, by the rank that it comes from
}

type messageKey struct {
	from, to int
	seq      uint32
	isBlock  bool // of an all-to-all
}

// A grant is the header of such a frame, and the lane on which it has arrived.
type grant struct {
	ring.Header
	lane *lane
}

// A message is a Send or a Recv in progress. The engine's lock guards it.
type message struct {
	Work
	key     messageKey
	sends   bool
	moved   int // bytes queued or received so far
	allowed int // bytes granted; -1 before the first grant

	// lane is the route of the latest grant: lane 0 or a shortcut. It is nil for a block whose shortcut is still opening.
	lane *lane
}

const (
	// windowBytes is how far a grant may exceed the bytes received.
	windowBytes = 1 << 20
	// shortcutWindowBytes replaces it on a shortcut, where no other peer buffers the data.
	shortcutWindowBytes = 32 << 20

	blockStep = 1
)

func newMessages(e *engine) messages {
	return messages{
		engine: e, active: make(map[messageKey]*message), granted: make(map[messageKey]grant),
		sent: make([]uint32, e.size), expected: make([]uint32, e.size),
	}
}

// Send sends x to the peer of rank to, which must call Recv with a vector of the
// same type and length. The peers in between must not have closed their Comm. If the other
// end closes without its call, this peer may not notice, so ctx should have a deadline.
//
// It takes one round trip: a grant from the receiver to this peer, and the frames back. With their
// first message, the two peers begin to open a direct lane. Until that is open, or if the network
// allows none, the round trip goes along the ring, carries at most 1 MiB, and each peer on the path
// sends x once. Send returns when the last frame is written to the link. No codec is used.
func (m *messages) Send(ctx context.Context, x Vector, to int) error {
	return m.StartSend(x, to).Wait(ctx)
}

// StartSend is the non-blocking form of Send; x belongs to the Work until it is done.
func (m *messages) StartSend(x Vector, to int) *Work {
	return m.begin("send to", x, messageKey{from: m.engine.rank, to: to}, to)
}

// Recv fills x with what the peer of rank from sends here; see Send.
func (m *messages) Recv(ctx context.Context, x Vector, from int) error {
	return m.StartRecv(x, from).Wait(ctx)
}

// StartRecv is the non-blocking form of Recv; x belongs to the Work until it is done.
func (m *messages) StartRecv(x Vector, from int) *Work {
	return m.begin("receive from", x, messageKey{from: from, to: m.engine.rank}, from)
}

// begin validates, numbers and starts a Send or a Recv.
func (m *messages) begin(call string, x Vector, k messageKey, peer int) *Work {
	e := m.engine
	err := e.checkRank(call, peer)
	if err == nil && peer == e.rank {
		err = fmt.Errorf("%w: cannot %s rank %d, which is this peer's own rank", ErrRank, call, peer)
	}
	if err == nil {
		err = checkType(call, x)
	}
	if err != nil {
		return e.refuse(err)
	}
	n := m.newMessage(k, x)
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.err != nil {
		n.end(e.err)
		return &n.Work
	}
	count := &m.expected[k.from]
	if n.sends {
		count = &m.sent[k.to]
	}
	n.key.seq = *count
	*count++

	l := e.lanes[0]
	n.start(l)
	l.launched(nil)
	l.room.Broadcast() // a frame blocked in hold may precede this message's
	return &n.Work
}

func (m *messages) newMessage(k messageKey, x Vector) *message {
	n := &message{key: k, sends: k.from == m.engine.rank, allowed: -1}
	n.Work = Work{e: m.engine, collective: n, x: x, bytes: len(x.Bytes()), done: make(chan struct{}), pending: 1}
	return n
}

// beginBlock sends or receives a block of an all-to-all on a shortcut, and makes the collective wait for it.
// It is called with the engine's lock held.
func (m *messages) beginBlock(of *Work, x Vector, from, to int) {
	e := m.engine
	n := m.newMessage(messageKey{from: from, to: to, seq: of.head.Seq, isBlock: true}, x)
	of.pending++
	n.after = func() { e.finished(of) }
	n.start(e.shortcuts.laneTo(n.peer()))
}

// resumeBlocks continues the blocks that a rank has announced while this end of its shortcut was opening. err is the
// result of that. It is called with the engine's lock held.
func (m *messages) resumeBlocks(from int, err error) {
	for _, n := range m.active {
		if n.lane != nil || n.key.from != from {
			continue
		}
		if err != nil {
			m.failSoon(err)
			return
		}
		n.start(m.engine.shortcuts.laneTo(from))
	}
}

// failSoon is engine.fail for callers that hold the engine's lock. A ring that has ended keeps its own reason.
func (m *messages) failSoon(err error) {
	if e := m.engine; !e.stopped && e.ring.Err() == nil {
		e.running.Go(func() { e.fail(codeFault, err) })
	}
}

// idle reports whether no Send or Recv is in progress.
func (m *messages) idle() bool { return len(m.active) == 0 }

// awaitsFrame reports whether a message would be stuck if nothing more arrived on a lane.
func (m *messages) awaitsFrame(l *lane) bool {
	for _, n := range m.active {
		if n.expects(l) {
			return true
		}
	}
	return false
}

func (m *messages) end(err error) {
	for _, n := range m.active {
		n.end(err)
	}
	m.active = nil
}

// start makes a numbered message active on a lane. It is called with the engine's lock held.
func (n *message) start(l *lane) {
	e := n.e
	e.active[n.key] = n
	n.lane = l
	if l == nil {
		return
	}

	if !n.sends {
		n.grant()
	} else if g, ok := e.granted[n.key]; ok {
		delete(e.granted, n.key)
		n.useGrant(g)
	}

	for _, route := range []*lane{e.lanes[0], e.shortcuts.laneTo(n.peer())} {
		if route != nil && route.recvErr != nil && n.expects(route) {
			e.failSoon(route.recvErr)
		}
	}
}

// peer returns the rank of the other end.
func (n *message) peer() int { return n.key.from + n.key.to - n.e.rank }

// uses reports whether the caller may poll a lane. It must not sleep on the ring while its frame arrives on a shortcut.
func (n *message) uses(l *lane) bool { return l.index == 0 && !n.e.shortcuts.suit(n.bytes) }

// expects reports whether the message needs an incoming frame, which may never come if the lane ends.
func (n *message) expects(l *lane) bool {
	switch {
	case n.isDone() || n.lane == nil || (n.sends && n.allowed == n.bytes):
		return false
	case n.lane.isShortcut():
		return l == n.lane
	case l.isShortcut(): // the next grant may take either route
		return n.sends && l.previous() == n.key.to
	}
	return true
}

func (n *message) leave() { delete(n.e.active, n.key) }

func (n *message) title() string {
	return fmt.Sprintf("message %d from %s to %s", n.key.seq, n.e.peers[n.key.from], n.e.peers[n.key.to])
}

func (*message) names() (trace, wants string) { return "message", "a message" }

func (*message) flow(*lane) flow { return unexpected{} }

// headerFor returns the header of a frame about the message.
func (n *message) headerFor(kind uint8, offset int) *ring.Header {
	h := &ring.Header{
		Op: kind, Type: uint8(n.x.typ), Seq: n.key.seq, Count: uint64(n.x.len), Offset: uint64(offset),
		Root: uint32(n.key.from) | uint32(n.key.to)<<16,
	}
	if n.key.isBlock {
		h.Step = blockStep
	}
	return h
}

// grant sends the first grant, or a further one when at most half the window is outstanding.
// It is called with the engine's lock held.
func (n *message) grant() {
	if direct := n.e.shortcuts.laneTo(n.key.from); direct != nil && direct != n.lane && n.e.shortcuts.suit(n.bytes) {
		if n.moved < n.allowed {
			return // frames are still on the ring
		}
		n.lane = direct
	}

	window := windowBytes
	if n.lane.isShortcut() {
		window = shortcutWindowBytes
	}
	if n.allowed >= 0 && (n.allowed == n.bytes || n.allowed-n.moved > window/2) {
		return
	}

	// Behind this peer's own data, the grant would leave the other direction idle.
	n.allowed = min(n.bytes, n.moved+window)
	n.lane.out.pushUrgent(segment{header: n.headerFor(kindGrant, n.allowed)})
}

// requestShortcut is called at both ends when data moves, so that their attempts coincide. It is called with the
// engine's lock held.
func (n *message) requestShortcut() {
	if n.e.shortcuts.suit(n.bytes) {
		n.e.shortcuts.request(n.peer())
	}
}

// useGrant queues what a grant allows. It is called with the engine's lock held.
func (n *message) useGrant(g grant) {
	e, h := n.e, g.Header
	if h.Count != uint64(n.x.len) || Type(h.Type) != n.x.typ {
		e.openDispute(fmt.Sprintf("%s, epoch %d: %s sends %d %v, %s expects %d %v", n.title(), e.Epoch(),
			e.peers[n.key.from], n.x.len, n.x.typ, e.peers[n.key.to], h.Count, Type(h.Type)))
		return
	}
	n.lane = g.lane
	n.requestShortcut()

	empty := n.allowed < 0 && n.bytes == 0 // an empty message is exactly one empty frame
	n.allowed = max(n.allowed, int(min(h.Offset, uint64(n.bytes))))
	for ; n.moved < n.allowed || empty; empty = false {
		body := n.x.Bytes()[n.moved:min(n.allowed, n.moved+e.ring.FrameBytes())]
		s := segment{work: &n.Work, header: n.headerFor(kindMessage, n.moved), body: body}
		n.moved += len(body)
		s.last = n.moved == n.bytes
		n.lane.out.push(s)
	}
}

// receiveMessage handles a message or grant frame: it consumes it, or forwards it.
func (m *messages) receiveMessage(l *lane, h ring.Header) error {
	e := m.engine
	k := messageKey{from: int(h.Root & 0xffff), to: int(h.Root >> 16), seq: h.Seq, isBlock: l.isShortcut() && h.Step == blockStep}
	grants, end := h.Op == kindGrant, k.to
	if grants {
		end = k.from
	}
	other := k.from + k.to - end
	if k.from >= e.size || k.to >= e.size || other == e.rank || k.from == k.to || l.index > 0 || h.Codec != 0 || grants && h.Length > 0 {
		return fmt.Errorf("received an invalid frame of a message from rank %d to %d (%d bytes): its ranks, lane, codec or length are not allowed", k.from, k.to, h.Length)
	}
	switch {
	case l.isShortcut() && (end != e.rank || other != l.previous()):
		return fmt.Errorf("received a frame of a message from rank %d to %d on the shortcut of two other ranks", k.from, k.to)
	case end != e.rank:
		return l.passOn(h)
	case grants:
		return m.receiveGrant(k, grant{h, l})
	}
	return m.take(l, k, h)
}

// passOn forwards a frame to the next peer.
func (l *lane) passOn(h ring.Header) error {
	s := segment{header: &h}
	if h.Length > 0 {
		s.body, s.pooled = l.e.buffers.Get(int(h.Length)), true
		if _, err := io.ReadFull(l, s.body); err != nil {
			return err
		}
	}
	l.out.forward(s)
	return nil
}

// receiveGrant applies a grant, or stores it until Send is called. It stores one header
// per Recv that other peers have started.
func (m *messages) receiveGrant(k messageKey, g grant) error {
	m.engine.mu.Lock()
	defer m.engine.mu.Unlock()
	if m.engine.inDispute() {
		return nil
	}
	if n := m.active[k]; n != nil {
		n.useGrant(g)
	} else if k.isBlock || int32(k.seq-m.sent[k.to]) < 0 {
		return fmt.Errorf("grant for a message to rank %d that has been sent", k.to)
	} else {
		m.granted[k] = g
	}
	return nil
}

// take stores a frame of a message to this peer.
func (m *messages) take(l *lane, k messageKey, h ring.Header) error {
	e := m.engine
	e.mu.Lock()
	n, disputed := m.active[k], e.inDispute()
	var at, allowed int
	isGranted := n != nil && n.lane == l
	if isGranted {
		at, allowed = n.moved, n.allowed
		n.requestShortcut()
	}
	e.mu.Unlock()
	if disputed {
		return nil
	}
	if !isGranted || h.Count != uint64(n.x.len) || Type(h.Type) != n.x.typ || h.Offset != uint64(at) ||
		int(h.Length) > allowed-at || h.Length == 0 && n.bytes > 0 {
		return fmt.Errorf("message from rank %d: received an unexpected frame of %d bytes at offset %d, expected data at offset %d of the %d bytes granted", k.from, h.Length, h.Offset, at, allowed)
	}
	if _, err := io.ReadFull(l, n.x.Bytes()[at:at+int(h.Length)]); err != nil {
		return err
	}
	e.mu.Lock()
	n.moved += int(h.Length)
	whole := n.moved == n.bytes
	if !whole {
		n.grant()
	}
	e.mu.Unlock()
	if whole {
		e.finished(&n.Work)
	}
	return nil
}
