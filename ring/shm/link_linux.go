package shm

import (
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"

	"github.com/ringrun/ringrun/ring"
	"golang.org/x/sys/unix"
)

// A link is a ring.Link over two segments, which are circular buffers in shared memory
// (segment_linux.go). It writes frames into its own and reads them from the other end's. Each end
// publishes how many bytes it has written and consumed, so no system call is needed unless an end
// has to wait.
type link struct {
	conn      *net.UnixConn // wakes a sleeping end, and closes when the other end dies
	peer      string
	out       *segment // ours
	in        *segment // theirs, read-only
	step      int      // bytes copied between two updates of the published counters
	linkState linkState

	once   sync.Once
	closed atomic.Bool

	sending       sync.Mutex // held during Send, so that Close does not unmap the memory under it
	sent          uint64     // total bytes written to our buffer
	sentPublished uint64     // the value of sent that the other end can see
	slot          []byte     // the encoded header
	space         waiter     // waits for the other end to consume
	data          waker      // wakes the other end's arrival

	reading        sync.Mutex
	taken          uint64 // total bytes consumed from their buffer
	takenPublished uint64 // the value of taken that the other end can see
	head           []byte // a copy of the header: the other end could change the original during parsing
	rest           int    // bytes of the body not yet read
	pad            int    // bytes of padding after the body
	arrival        waiter // waits for the other end to send
	room           waker  // wakes the other end's space
}

// In the buffer of a segment every frame begins at a multiple of slotBytes:
//
//	| header | 0 … | body              | 0 … |
//	0        48    64                        next frame
//
// so that bodies are copied in whole cache lines, and a header never wraps.
const (
	slotBytes = 64
	// maxStride is the upper bound of link.step.
	maxStride = 64 << 10
)

// The bytes on the socket that wake the other end.
var (
	wakeForData = []byte{'d'} // there is something to read
	wakeForRoom = []byte{'r'} // something was read
)

// newLink makes a link of a connection and two segments, which it owns.
func newLink(conn *net.UnixConn, e ring.Edge, out, in *segment) *link {
	l := &link{conn: conn, peer: e.Peer, out: out, in: in, slot: make([]byte, slotBytes), head: make([]byte, ring.HeaderBytes)}
	l.step = min(maxStride, len(out.buffer)/4, len(in.buffer)/4)
	l.linkState.over = make(chan struct{})
	l.space = newWaiter(&l.linkState, in.word(wordTaken), out.word(wordFull))
	l.arrival = newWaiter(&l.linkState, in.word(wordSent), out.word(wordEmpty))
	l.data = waker{word: out.word(wordSent), asleep: in.word(wordEmpty)}
	l.room = waker{word: out.word(wordTaken), asleep: in.word(wordFull)}
	go l.watch() // Close waits for it
	return l
}

// watch turns bytes on the socket into wakeups, and ends the link when the socket closes. The
// kernel closes the socket of a process that dies.
func (l *link) watch() {
	defer close(l.linkState.over)
	defer l.linkState.ended.Store(true)
	var bytes [16]byte
	for {
		n, err := l.conn.Read(bytes[:])
		if err != nil {
			return
		}
		for _, b := range bytes[:n] {
			w := &l.arrival
			if b == wakeForRoom[0] {
				w = &l.space
			}
			select {
			case w.woken <- struct{}{}:
			default: // it has been woken already
			}
		}
	}
}

// Send implements ring.Link.
func (l *link) Send(h ring.Header, body []byte) error {
	l.sending.Lock()
	defer l.sending.Unlock()
	if l.closed.Load() || l.linkState.ended.Load() {
		return l.explain(errEnded, unix.EPIPE)
	}
	h.AppendTo(l.slot[:0])
	err := l.put(l.slot)
	if err == nil {
		err = l.put(body)
	}
	if err == nil {
		err = l.put(zeros[:padding(len(body))])
	}
	if err != nil {
		return l.explain(err, unix.EPIPE)
	}
	l.publishSent()
	return nil
}

var zeros [slotBytes]byte

func padding(n int) int { return -n & (slotBytes - 1) }

// put copies p into our buffer, and waits for space as needed.
func (l *link) put(p []byte) error {
	size := uint64(len(l.out.buffer))
	for len(p) > 0 {
		step := min(len(p), l.step)
		if l.space.seen+size-l.sent < uint64(step) {
			if err := l.makeRoom(uint64(step)); err != nil {
				return err
			}
		}
		n := copy(l.out.from(l.sent), p[:step])
		l.sent += uint64(n)
		p = p[n:]
		if l.sent-l.sentPublished >= uint64(l.step) {
			l.publishSent()
		}
	}
	return nil
}

// makeRoom waits for space for n bytes.
func (l *link) makeRoom(n uint64) error {
	target := l.sent + n - uint64(len(l.out.buffer))
	if ok, err := l.space.poll(target, l.sentPublished); ok || err != nil {
		return err
	}
	l.publishSent()
	return l.space.until(target, l.sentPublished)
}

// publishSent makes the written bytes visible to the other end, and wakes it.
func (l *link) publishSent() {
	sending()
	l.out.word(wordSent).Store(l.sent)
	l.sentPublished = l.sent
	if l.data.wake() {
		l.conn.Write(wakeForData) // an error means that the link has ended, which watch notices
	}
}

// Next implements ring.Link.
func (l *link) Next() (ring.Header, error) {
	l.reading.Lock()
	defer l.reading.Unlock()
	if l.closed.Load() {
		return ring.Header{}, l.explain(errEnded, nil)
	}
	for skip := l.rest + l.pad; skip > 0; {
		if err := l.waitForData(1); err != nil {
			return ring.Header{}, l.explain(err, io.ErrUnexpectedEOF)
		}
		n := min(skip, int(l.arrival.seen-l.taken))
		l.taken += uint64(n)
		skip -= n
	}
	l.rest, l.pad = 0, 0
	if err := l.waitForData(slotBytes); err != nil {
		return ring.Header{}, l.explain(err, io.ErrUnexpectedEOF)
	}
	copy(l.head, l.in.from(l.taken))
	h, err := ring.ParseHeader(l.head)
	if err != nil {
		return ring.Header{}, l.explain(err, nil)
	}
	l.taken += slotBytes
	l.rest, l.pad = int(h.Length), padding(int(h.Length))
	return h, nil
}

// Read implements ring.Link.
func (l *link) Read(p []byte) (int, error) {
	l.reading.Lock()
	defer l.reading.Unlock()
	if l.closed.Load() {
		return 0, l.explain(errEnded, nil)
	}
	if l.rest == 0 {
		return 0, io.EOF
	}
	if len(p) == 0 {
		return 0, nil
	}
	if err := l.waitForData(1); err != nil {
		return 0, l.explain(err, io.ErrUnexpectedEOF)
	}
	n := min(len(p), l.rest, int(l.arrival.seen-l.taken))
	n = copy(p[:n], l.in.from(l.taken))
	l.taken += uint64(n)
	l.rest -= n
	if l.taken-l.takenPublished >= uint64(l.step) {
		l.publishTaken()
	}
	return n, nil
}

// waitForData waits until n bytes are available. It first publishes what it has consumed, or
// the two ends could deadlock.
func (l *link) waitForData(n uint64) error {
	target := l.taken + n
	if l.arrival.seen >= target {
		return nil
	}
	limit := l.taken + uint64(len(l.in.buffer))
	if ok, err := l.arrival.poll(target, limit); ok || err != nil {
		return err
	}
	l.publishTaken()
	return l.arrival.until(target, limit)
}

// publishTaken releases the consumed bytes to the other end, and wakes it.
func (l *link) publishTaken() {
	if l.takenPublished == l.taken {
		return
	}
	l.out.word(wordTaken).Store(l.taken)
	l.takenPublished = l.taken
	if l.room.wake() {
		l.conn.Write(wakeForRoom)
	}
}

// Close implements ring.Link. Frames sent before stay readable in the other end's mapping.
func (l *link) Close() error {
	l.once.Do(func() {
		l.closed.Store(true)
		l.conn.Close() // ends watch, which wakes all waiters
		<-l.linkState.over
		l.sending.Lock()
		defer l.sending.Unlock()
		l.reading.Lock()
		defer l.reading.Unlock()
		l.out.unmap()
		l.in.unmap()
	})
	return nil
}

// explain adds the peer's name to err. Any error becomes net.ErrClosed after Close; otherwise
// errEnded becomes gone.
func (l *link) explain(err, gone error) error {
	if l.closed.Load() {
		err = net.ErrClosed
	} else if errors.Is(err, errEnded) {
		err = gone
	}
	return fmt.Errorf("shm: link to %s: %w", l.peer, err)
}
