package ring

import (
	"context"
	"errors"
	"time"

	"github.com/ringrun/ringrun/membership/first"
)

// The interfaces between a ring and the network. ring/shm, ring/tcp and ring/rtc implement them, and
// ringtest.TestTransport checks an implementation.

// A Transport opens links for Open. It lives as long as its peer, across views.
type Transport interface {
	// Dial opens a link to e.Peer, which must be accepting the same edge, or
	// will be before ctx ends. It does not return before the peer has accepted:
	// from then on each end expects signs of life from the other.
	Dial(ctx context.Context, e Edge) (Link, error)
	// Accept waits for the link that e.Peer, and nobody else, dials.
	Accept(ctx context.Context, e Edge) (Link, error)
	// Limits returns the properties of the transport, which never change.
	Limits() Limits
	// Close ends all pending calls; links already open are not touched.
	Close() error
}

// An Edge is the name of a link, as one of its two ends sees it.
type Edge struct {
	Self  string // this peer
	Peer  string // the peer at the other end
	Epoch uint64
	Lane  int
}

// A Link carries frames to and from one neighbour, reliably and in order.
//
// One goroutine at a time may send, and one at a time may receive; the two
// directions are independent. After an error from any method the link is unusable.
type Link interface {
	// Send transmits one frame; h.Length is len(body). It blocks while the window (the
	// link's buffer for frames in flight) is full, and retains neither h nor body.
	Send(h Header, body []byte) error
	// Next waits for the next frame and returns its header. It skips any unread
	// part of the previous body.
	Next() (Header, error)
	// Read reads from the body of the frame that Next announced, as an io.Reader
	// does: it returns the available bytes, at least one, and io.EOF at the end of
	// the body. Each return counts as a sign of life from the neighbour.
	Read(p []byte) (int, error)
	// Close makes pending and later calls of Send, Next and Read return an error that
	// wraps net.ErrClosed. It does not wait for the neighbour. Frames that Send has
	// accepted are still delivered if the transport can.
	Close() error
}

// A Pollable is a link that one goroutine can drive in both directions without
// blocking. When frames follow each other closely, that is faster than goroutines
// that wake each other. The interface is optional; between frames, Send, Next and
// Read remain usable.
type Pollable interface {
	Link
	// Poll is a non-blocking Next. It returns false if no header has arrived.
	Poll() (Header, bool, error)
	// TryRead is a non-blocking Read. It returns 0 and no error if no bytes are available.
	TryRead(p []byte) (int, error)
	// Await waits until Poll or TryRead has something to return. It consumes nothing,
	// so others may poll meanwhile, and it may return spuriously.
	Await() error
	// Begin starts a frame. Nothing is sent before Push, and body is retained
	// until Push has returned true or an error.
	Begin(h Header, body []byte)
	// Push sends as much of the begun frame as the window takes, or all of it if
	// wait is set. It reports whether the frame is complete.
	Push(wait bool) (done bool, err error)
}

// A Distant link reports its approximate round-trip time, which the failure detector allows for.
type Distant interface{ RTT() time.Duration }

// A Gauged link reports what it knows about the line under it, so that the failure detector does not take a slow
// line for a silent peer. The interface is optional. Gauge may be called from any goroutine, and must not block.
type Gauged interface{ Gauge() Gauge }

// A Gauge is the state of the line under a link. Fields that the link cannot measure are zero.
type Gauge struct {
	// Arrivals changes when bytes from the neighbour arrive, even if Next or Read cannot return them yet.
	Arrivals uint32
	// Queueing is how much longer a round trip takes now than on the empty line.
	Queueing time.Duration
}

// OpArriving in the Op of an Alive frame reports that a Data frame is on its way. A link that delivers frames only as a
// whole returns such frames from Next meanwhile, in place of the bytes that a real line would deliver.
const OpArriving = 2

// Limits describes the properties of a transport.
type Limits struct {
	FrameBytes int // largest body worth sending in one frame, at most MaxBody
	Lanes      int // how many lanes saturate the connection between two peers
	// Short requests a separate lane for small frames; see Ring.Short.
	Short bool
	// SlowToOpen means that links are expensive to open, so a ring should open as few as it can.
	SlowToOpen bool
}

// FirstOf calls several functions like [Transport]'s Dial or Accept concurrently, for the same edge.
// It returns the link that opens first, after the other calls have ended. If all fail, it joins
// their errors.
func FirstOf(ctx context.Context, e Edge, ways ...func(context.Context, Edge) (Link, error)) (Link, error) {
	race := first.Race[Link]{Drop: func(l Link) { l.Close() }}
	all := make([]func(context.Context) (Link, error), len(ways))
	for i, open := range ways {
		all[i] = func(ctx context.Context) (Link, error) { return open(ctx, e) }
	}
	l, errs := race.Run(ctx, all...)
	return l, errors.Join(errs...)
}
