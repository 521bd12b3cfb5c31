package shm

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ringrun/ringrun/ring/internal/accept"
	"golang.org/x/sys/unix"
)

// The socket protocol of Share (share_linux.go), which sets up a ring's shared memory by passing file
// descriptors along a tree of the peers. This file sends and receives them, and spreads errors.

// A controlConn connects a peer to its parent or a child in that tree. After the handshake, Welcome
// and Going of package accept, it carries these messages:
//
//	memory   no payload; carries descriptors, two for each peer, up to fdsPerMessage
//	waiting  no payload: the sender's deadline has passed while it waits for another peer
//	failed   the error, in at most maxReason bytes; nothing follows
//
// Thus all peers learn which one is missing, whoever notices it.
type controlConn struct {
	rank    int // at the other end
	conn    *net.UnixConn
	grace   time.Duration // see reasonTime
	writing sync.Mutex
	heard   atomic.Bool // the other end has sent waiting
}

const (
	memory  byte = 0x41
	waiting byte = 0x42
	failed  byte = 0x43

	fdsPerMessage = 64 // the kernel takes 253
	maxReason     = 512

	// reasonTime is how long after the deadline of Share a neighbour may take to report which
	// peer is missing. A neighbour that has sent waiting gets twice as long.
	reasonTime = 250 * time.Millisecond
	// lossTime is how long to wait for the ring to report why a neighbour has gone.
	lossTime = 50 * time.Millisecond
)

// connect dials a child, or accepts the connection of the parent.
func (s *fdExchange) connect(ctx context.Context, rank int) (l *controlConn, err error) {
	e, open, dials := s.at, s.t.listener.Accept, rank > s.rank
	if dials {
		open = s.t.dial
	}
	e.Peer = s.peers[rank]
	err = open(ctx, e, func(ctx context.Context, c *accept.Conn) error {
		err := accept.Agree(ctx, c, dials)
		s.mu.Lock()
		defer s.mu.Unlock()
		if err = cmp.Or(err, s.err); err != nil {
			c.Close()
			return err
		}
		l = &controlConn{rank: rank, conn: c.Conn.(*net.UnixConn), grace: s.t.grace}
		s.conns = append(s.conns, l)
		return nil
	})
	return l, err
}

// remoteError is the error in another peer's failed message.
type remoteError string

func (h remoteError) Error() string { return string(h) }

// fail records err, if not nil, from the neighbour of this rank. The first error is sent to
// all neighbours, and cancels the pending calls.
func (s *fdExchange) fail(rank int, err error) {
	if err == nil {
		return
	}
	if remote, ok := errors.AsType[remoteError](err); ok {
		err = remote
	} else {
		err = fmt.Errorf("memory of %s: %w", s.peers[rank], err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.err != nil {
		return
	}
	s.err = err
	reason := strings.ToValidUTF8(err.Error()[:min(len(err.Error()), maxReason)], "")
	for _, l := range s.conns {
		l.conn.SetDeadline(time.Now().Add(lossTime)) // for a write that is under way
		l.write(failed, []byte(reason))
		l.conn.SetDeadline(past)
	}
	s.cancel()
}

var past = time.Unix(1, 0)

// failure returns the first error of the exchange, or nil.
func (s *fdExchange) failure() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.err
}

// setDeadlines ends the I/O on all connections once ctx has ended. After a timeout it allows a grace
// period and sends waiting: a neighbour that stays silent in that period is the missing peer.
func (s *fdExchange) setDeadlines(ctx context.Context) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, l := range s.conns {
		switch {
		case s.err != nil: // the calls have ended
		case !errors.Is(context.Cause(ctx), context.DeadlineExceeded): // the ring knows why
			l.conn.SetDeadline(past)
		default:
			wait := l.grace
			if l.heard.Load() {
				wait *= 2
			}
			l.conn.SetDeadline(time.Now().Add(wait))
			l.write(waiting, nil)
		}
	}
}

func (l *controlConn) write(kind byte, payload []byte, fds ...int) error {
	l.writing.Lock()
	defer l.writing.Unlock()
	b := binary.BigEndian.AppendUint16([]byte{kind}, uint16(len(payload)))
	var rights []byte
	if len(fds) > 0 {
		rights = unix.UnixRights(fds...)
	}
	_, _, err := l.conn.WriteMsgUnix(append(b, payload...), rights, nil)
	return err
}

// sendFiles sends the descriptors of some peers.
func (s *fdExchange) sendFiles(ctx context.Context, l *controlConn, ranks []int) error {
	for part := range slices.Chunk(ranks, fdsPerMessage/2) {
		var fds []int
		for _, rank := range part {
			fds = append(fds, s.files[rank].sheet, s.files[rank].arena)
		}
		err := l.write(memory, nil, fds...)
		for errors.Is(err, unix.ETOOMANYREFS) && ctx.Err() == nil { // too many descriptors in flight: retry
			select {
			case <-ctx.Done():
			case <-time.After(reasonTime / 50):
				err = l.write(memory, nil, fds...)
			}
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// receiveFiles receives the descriptors of some peers, and checks them.
func (s *fdExchange) receiveFiles(ctx context.Context, l *controlConn, ranks []int) error {
	for part := range slices.Chunk(ranks, fdsPerMessage/2) {
		fds, err := l.receive(ctx, 2*len(part))
		if err != nil {
			return err
		}
		for i, rank := range part {
			s.files[rank] = files{sheet: fds[2*i], arena: fds[2*i+1]}
		}
		for _, rank := range part {
			if rank == len(s.peers) {
				if err := s.files[rank].checkWakeups(); err != nil {
					return err
				}
			} else if err := s.files[rank].check(); err != nil {
				return fmt.Errorf("the memory passed on for %s: %w", s.peers[rank], err)
			}
		}
	}
	return nil
}

// check validates received descriptors before they are mapped or forwarded.
func (f *files) check() error {
	if _, err := inspect(f.sheet, func(size int64) bool { return size == pageBytes+sheetBytes }); err != nil {
		return err
	}
	size, err := inspect(f.arena, func(size int64) bool { return size > 0 && size <= maxArena && size%pageBytes == 0 })
	f.arenaBytes = size
	return err
}

// receive waits for a memory message with want descriptors.
func (l *controlConn) receive(ctx context.Context, want int) ([]int, error) {
	for {
		head, fds, err := receiveHead(l.conn, want)
		size := binary.BigEndian.Uint16(head[1:])
		switch {
		case err != nil:
		case head[0] == memory && size == 0 && len(fds) == want:
			return fds, nil
		case head[0] == waiting && size == 0 && len(fds) == 0:
			if !l.heard.Swap(true) && ctx.Err() != nil {
				l.conn.SetReadDeadline(time.Now().Add(2 * l.grace))
			}
			continue
		case head[0] == failed && size <= maxReason && len(fds) == 0:
			reason := make([]byte, size)
			if _, err = io.ReadFull(l.conn, reason); err == nil {
				err = remoteError(strings.ToValidUTF8(string(reason), "?"))
			}
		default:
			err = accept.ErrStranger
		}
		closeAll(fds)
		return nil, l.explain(ctx, err)
	}
}

// explain waits briefly for the ring's error if the neighbour has gone, since that is more specific.
func (l *controlConn) explain(ctx context.Context, err error) error {
	if errors.Is(err, io.EOF) || errors.Is(err, unix.ECONNRESET) || errors.Is(err, io.ErrUnexpectedEOF) {
		select {
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", context.Cause(ctx), err)
		case <-time.After(lossTime):
		}
	}
	return err
}
