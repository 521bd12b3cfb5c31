package bundle

import (
	"errors"
	"fmt"
	"math/bits"
	"sync/atomic"

	"github.com/ringrun/ringrun/ring"
)

// errProtocol reports frames that no dialer of this package sends.
var errProtocol = errors.New("the peer has broken the protocol for several connections")

// A receiver is the state of the receiving half of a Link. It belongs to the goroutine that reads, except for current.
type receiver struct {
	// split is an opSplit whose frame has not arrived yet, or the zero Header.
	split ring.Header

	// rest is the number of unread bytes of a frame that has been split. It is 0 for any other frame.
	rest int
	// carriers has a bit for each connection whose part of that frame has not begun.
	carriers uint64
	// partRest is the number of unread bytes of the part that has begun.
	partRest int
	// current is the further connection from which the next bytes come. It is nil if they come from the first.
	current atomic.Pointer[carrier]
}

// A carrier is a further connection that has a part of the frame.
type carrier struct {
	Conn
	index int
}

// Next implements ring.Link.
func (l *Link) Next() (ring.Header, error) {
	for {
		h, ok, err := l.Poll()
		if ok || err != nil {
			return h, err
		}
		if err := l.Await(); err != nil {
			return ring.Header{}, err
		}
	}
}

// Read implements ring.Link.
func (l *Link) Read(p []byte) (int, error) {
	for {
		n, err := l.TryRead(p)
		if n > 0 || err != nil || len(p) == 0 {
			return n, err
		}
		if err := l.Await(); err != nil {
			return 0, err
		}
	}
}

// Await implements ring.Pollable.
func (l *Link) Await() error {
	c := l.in.current.Load()
	if c == nil {
		return l.first.Await()
	}

	// Another goroutine may have finished this part meanwhile, and an opResize may even have closed its connection.
	if err := c.Await(); l.in.current.Load() == c {
		return onConnection(c.index, err)
	}
	return nil
}

// Poll implements ring.Pollable.
func (l *Link) Poll() (ring.Header, bool, error) {
	r := &l.in
	if r.rest > 0 {
		if err := l.skip(); err != nil || r.rest > 0 {
			return ring.Header{}, false, err
		}
	}

	for {
		h, ok, err := l.first.Poll()
		switch {
		case !ok || err != nil:
			return ring.Header{}, false, err
		case r.split.Kind != 0:
			h, err = l.beginSplit(h)
			return h, err == nil, err
		case h.Kind != ring.Alive || (h.Op != opSplit && h.Op != opResize):
			return h, true, nil
		case l.cfg.Dialer:
			return ring.Header{}, false, fmt.Errorf("%w: it has accepted the link, and yet divides its frames", errProtocol)
		case h.Op == opSplit:
			r.split = h
		case h.Seq < 1 || h.Seq > MaxConnections:
			return ring.Header{}, false, fmt.Errorf("%w: it asks for %d connections, expected 1 to %d", errProtocol, h.Seq, MaxConnections)
		default:
			l.resize(int(h.Seq))
		}
	}
}

// skip discards the available bytes of a frame that has been split.
func (l *Link) skip() error {
	discarded := make([]byte, min(l.in.rest, unitBytes))
	for l.in.rest > 0 {
		if n, err := l.TryRead(discarded); n == 0 {
			return err
		}
	}
	return nil
}

// beginSplit takes the header that follows an opSplit, and returns that of the whole frame.
func (l *Link) beginSplit(h ring.Header) (ring.Header, error) {
	r := &l.in
	length, carriers := r.split.Offset, r.split.Count
	r.split = ring.Header{}
	if h.Kind != ring.Data || length > ring.MaxBody || length <= uint64(h.Length) || carriers&1 != 0 {
		return ring.Header{}, fmt.Errorf("%w: a frame of kind %d and %d bytes has %d bytes on the first connection, and the others on %#b",
			errProtocol, h.Kind, length, h.Length, carriers)
	}

	r.rest, r.carriers, r.partRest = int(length), carriers, int(h.Length)
	h.Length = uint32(length)
	return h, l.moveOn()
}

// TryRead implements ring.Pollable.
func (l *Link) TryRead(p []byte) (n int, err error) {
	r := &l.in
	if r.rest == 0 {
		return l.first.TryRead(p)
	}

	if c := r.current.Load(); c == nil {
		n, err = l.first.TryRead(p)
	} else {
		n, err = r.readPart(c, p)
		err = onConnection(c.index, err)
	}
	if n == 0 || err != nil {
		return 0, err
	}

	r.rest -= n
	r.partRest -= n
	return n, l.moveOn()
}

// readPart reads from the part of a further connection, beginning with its header.
func (r *receiver) readPart(c *carrier, p []byte) (int, error) {
	if r.partRest == 0 {
		h, ok, err := c.Poll()
		if !ok || err != nil {
			return 0, err
		}
		if h.Kind != ring.Data || h.Length == 0 || int(h.Length) > r.rest {
			return 0, fmt.Errorf("%w: a part of kind %d has %d bytes, expected 1 to %d", errProtocol, h.Kind, h.Length, r.rest)
		}
		r.partRest = int(h.Length)
	}
	return c.TryRead(p)
}

// moveOn changes to the connection of the next part, if the current part has ended. After the last part it changes back to
// the first connection.
func (l *Link) moveOn() error {
	r := &l.in
	if r.partRest > 0 {
		return nil
	}
	if (r.rest == 0) != (r.carriers == 0) {
		return fmt.Errorf("%w: %d bytes of a frame are left for the connections %#b", errProtocol, r.rest, r.carriers)
	}

	var next *carrier
	if r.rest > 0 {
		index := bits.TrailingZeros64(r.carriers)
		r.carriers &^= 1 << index
		next = &carrier{l.connection(index), index}
		if next.Conn == nil {
			return fmt.Errorf("%w: it uses connection %d, which is not open", errProtocol, index+1)
		}
	}

	// A goroutine in Await would otherwise stay on a connection that has nothing more to deliver.
	if previous := r.current.Swap(next); previous != nil {
		previous.Wake()
	}
	return nil
}
