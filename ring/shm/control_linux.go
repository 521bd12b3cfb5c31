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

// A controlConn connects a peer to its parent or a child in the tree along which Share passes
// descriptors. After the handshake, and a welcome and a going without descriptors, it carries
// messages like those of package accept:
//
//	memory   no payload; with it go descriptors, of two for each peer, up to fdsPerMessage
//	waiting  no payload: the sender's time is over, and it is not the one that is missing
//	failed   why there will be no board, in at most maxReason bytes; nothing follows
//
// So all learn who is missing, whoever notices.
type controlConn struct {
	rank    int // at the other end
	conn    *net.UnixConn
	grace   time.Duration // see reasonTime
	writing sync.Mutex
	heard   atomic.Bool // the other end has said that it waits
}

const (
	memory  byte = 0x41
	waiting byte = 0x42
	failed  byte = 0x43

	fdsPerMessage = 64 // the kernel takes 253
	maxReason     = 512

	// reasonTime is how long, after the time for the board is over, others may take to
	// say who is missing. A neighbour that has said that it waits as well gets twice
	// as long.
	reasonTime = 250 * time.Millisecond
	// lossTime is how long the ring may take to say why a neighbour has gone.
	lossTime = 50 * time.Millisecond
)

// meet connects to the peer above us, which dials, or to one below us.
func (s *fdExchange) meet(ctx context.Context, rank int) (l *controlConn, err error) {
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

// remoteError is what another peer has said about why there will be no board.
type remoteError string

func (h remoteError) Error() string { return string(h) }

// fail notes what has gone wrong with a neighbour, if anything has. The first time it
// tells all others, and ends the calls that wait.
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

// failure returns why there will be no board, if that is so.
func (s *fdExchange) failure() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.err
}

// setDeadlines ends the calls on all connections when ctx has ended. If that is for its deadline
// they get a little longer: all peers then say that they wait, and one that hears nothing from a
// neighbour knows who is missing.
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
		for errors.Is(err, unix.ETOOMANYREFS) && ctx.Err() == nil { // until others have taken theirs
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
				return fmt.Errorf("what it gives as that of %s: %w", s.peers[rank], err)
			}
		}
	}
	return nil
}

// check looks at what was received before anybody maps it.
func (f *files) check() error {
	if _, err := inspect(f.sheet, func(size int64) bool { return size == pageBytes+sheetBytes }); err != nil {
		return err
	}
	size, err := inspect(f.arena, func(size int64) bool { return size > 0 && size <= maxArena && size%pageBytes == 0 })
	f.arenaBytes = size
	return err
}

// receive waits for a message with so many descriptors.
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

// explain waits for a better reason where a neighbour has gone: the ring may know it.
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
