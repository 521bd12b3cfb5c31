// Package bundle makes one link of several TCP connections, which the manual and the option -lanes call lanes.
//
// Clouds and bonded ports limit a single flow, and one core cannot encrypt all that a fast network carries. So the end
// that has dialed a link opens further connections, and divides each large frame among them. The other end puts the
// parts together again. Its users get the same frames in the same order as over one connection, so no collective and no
// other peer needs to know how many there are.
//
//	bundle.go   the Link; opening and closing further connections
//	send.go     dividing frames
//	receive.go  putting them together
//	workers.go  goroutines that encrypt and decrypt on other cores
//	shares.go   how much of a frame each connection gets
//	search.go   how many connections are worth having
//
// # Protocol
//
// The first connection carries all headers, all small frames, and everything in the opposite direction. On it the
// dialer sends two kinds of Alive frames that users of the link never see:
//
//	opResize  Seq is the number of connections from now on.
//	opSplit   Count has bit i set if connection i has a part, and Offset is the length of the whole body.
//
// After opResize both ends close the last connections, or open more. The acceptor confirms each new one with an Alive
// frame on it, and the dialer uses it only after that. So a connection that fails to open costs only speed. Once it is
// in use, its failure is that of the link.
//
// An acceptor whose link is not of this package passes opResize on to its ring, which takes it for a heartbeat. That is why
// the frame has the epoch of the ring, and nothing in the fields of a heartbeat.
//
// opSplit is followed by the frame itself, with only the first part of its body, which may be empty. The other parts are
// one Data frame each, in the order of their connections.
package bundle

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/ringrun/ringrun/ring"
)

// A Conn is one connection of a Link.
type Conn interface {
	ring.Pollable
	ring.Gauged
	// Wake makes pending and later calls of Await return, until a Poll or TryRead finds nothing.
	Wake()
	// Backlog returns the number of sent bytes that have not arrived yet, and for how long there have been any since the
	// connection was opened. That time leaves out the waits for a receiver that was reading another connection.
	Backlog() (bytes int, busy time.Duration)
}

// Config describes one end of a Link.
type Config struct {
	// Connect opens a further connection. The other end calls its Connect with the same number, which counts from 1.
	Connect func(ctx context.Context, number int) (Conn, error)
	// Reserve reports whether the process has room for one more connection. If so, Connect is called for it. Nil means yes.
	Reserve func() bool
	// Dialer is set at the end that divides its frames, and decides on the connections.
	Dialer bool
	// Connections is how many connections the dialer uses. With 0 it searches for the best number.
	Connections int
	// Memory passes the result of that search on to later links. It is needed only for the search.
	Memory *Memory
	// RTT is the approximate round-trip time.
	RTT time.Duration
	// Parallel gives each further connection a goroutine, so that they encrypt and copy on several cores. That costs the
	// receiver one more copy.
	Parallel bool
}

// MaxConnections is the most connections that a Link can have: the bits of opSplit's Count.
const MaxConnections = 64

// The values of Op in the Alive frames of this package. Package ring uses lower ones.
const (
	opResize = 16
	opSplit  = 17
)

// A Link is a ring.Pollable over one or more connections.
type Link struct {
	cfg   Config
	first Conn
	out   sender
	in    receiver

	// running counts the goroutines that open connections or receive on them.
	running sync.WaitGroup

	mu sync.Mutex // guards the fields below, and those of each slot
	// further has a slot for each connection after the first.
	further []*slot
	// requested is the number of further connections that were ever asked for. It is the same at both ends.
	requested int
	closed    bool
}

// A slot is a further connection, which may still be opening.
type slot struct {
	conn   Conn // nil until it is open
	failed bool
	cancel context.CancelFunc
}

// New returns a Link that has one connection so far, and owns it.
func New(first Conn, cfg Config) *Link {
	l := &Link{cfg: cfg, first: first}
	l.out.init(l)
	return l
}

// resize closes the last connections or begins to open more, so that there are count. Both ends call it with the same
// counts in the same order.
func (l *Link) resize(count int) {
	l.mu.Lock()
	keep := min(len(l.further), count-1)
	dropped := slices.Clone(l.further[keep:])
	l.further = slices.Delete(l.further, keep, len(l.further))

	hasRoom := true
	for len(l.further) < count-1 && !l.closed {
		ctx, cancel := context.WithCancel(context.Background())
		s := &slot{cancel: cancel}
		l.further = append(l.further, s)
		l.requested++
		number := l.requested

		// The connections after one that has failed would not be used.
		hasRoom = hasRoom && (l.cfg.Reserve == nil || l.cfg.Reserve())
		s.failed = !hasRoom
		if hasRoom {
			l.running.Go(func() { l.open(ctx, s, number) })
		}
	}
	l.mu.Unlock()

	l.closeSlots(dropped)
}

// open fills a slot, or marks it as failed.
func (l *Link) open(ctx context.Context, s *slot, number int) {
	conn, err := l.cfg.Connect(ctx, number)
	if err != nil {
		l.fill(ctx, s, nil)
		return
	}

	if l.cfg.Dialer {
		dialed := conn // the function may still be running when conn is changed below
		stop := context.AfterFunc(ctx, func() { dialed.Close() })
		_, err := conn.Next()
		stop()
		if err != nil {
			conn.Close()
			conn = nil
		} else if l.cfg.Parallel {
			conn = newSendWorker(conn)
		}
		l.fill(ctx, s, conn)
		return
	}

	if l.cfg.Parallel {
		worker := newReceiveWorker(conn)
		l.running.Go(worker.run)
		conn = worker
	}
	if l.fill(ctx, s, conn) {
		_ = conn.Send(ring.Header{Kind: ring.Alive}, nil) // without the confirmation, the dialer does not use it
	}
}

// fill puts a connection into its slot; nil stands for a failure. If the slot has been closed meanwhile, fill closes the
// connection and returns false.
func (l *Link) fill(ctx context.Context, s *slot, conn Conn) bool {
	l.mu.Lock()
	wanted := ctx.Err() == nil
	if wanted {
		s.conn, s.failed = conn, conn == nil
	}
	l.mu.Unlock()

	if !wanted && conn != nil {
		conn.Close()
	}
	return wanted
}

func (l *Link) closeSlots(slots []*slot) {
	for _, s := range slots {
		l.mu.Lock()
		s.cancel()
		conn := s.conn
		l.mu.Unlock()

		if conn != nil {
			conn.Close()
		}
	}
}

// appendOpen appends the connections up to the first that is not open, and reports whether that one has failed.
func (l *Link) appendOpen(conns []Conn) (_ []Conn, failed bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	conns = append(conns, l.first)
	for _, s := range l.further {
		if s.conn == nil {
			return conns, s.failed
		}
		conns = append(conns, s.conn)
	}
	return conns, false
}

// connection returns the further connection of an index, or nil if it is not open.
func (l *Link) connection(index int) Conn {
	l.mu.Lock()
	defer l.mu.Unlock()
	if index > len(l.further) {
		return nil
	}
	return l.further[index-1].conn
}

// Connections returns the number of connections over which this end sends, apart from a trial of more.
func (l *Link) Connections() int { return int(l.out.settled.Load()) }

// Gauge implements ring.Gauged.
func (l *Link) Gauge() (total ring.Gauge) {
	conns, _ := l.appendOpen(nil)
	for _, c := range conns {
		gauge := c.Gauge()
		total.Arrivals += gauge.Arrivals
		total.Queueing = max(total.Queueing, gauge.Queueing)
	}
	return total
}

// Close closes all connections.
func (l *Link) Close() error {
	err := l.first.Close()
	l.closeFurther()
	l.running.Wait()
	return err
}

func (l *Link) closeFurther() {
	l.mu.Lock()
	l.closed = true
	slots := slices.Clone(l.further)
	l.mu.Unlock()
	l.closeSlots(slots)
}

// onConnection names the further connection that has an error.
func onConnection(index int, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("connection %d of the link: %w", index+1, err)
}
