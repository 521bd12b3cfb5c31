package session

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/membership"
	"github.com/ringrun/ringrun/ring/shm"
)

// Joining again under a new ID: after the group has gone on without this peer, and after its host has got
// another address.

// Rejoin closes the session and starts the next, with the ID in cfg. It listens at the host's present address
// and at the old port, so that a known address of the group stays good for joining. It waits for as long as
// the host has no network, the run no peer that can be dialed, or a broken link keeps this peer out.
func (s *Session) Rejoin(ctx context.Context, cfg Config, arena *shm.Arena) (*Session, error) {
	m := &cfg.Membership
	m.Found, m.Join = false, s.Node.Others()
	s.search.end()
	s.Node.Close()
	var closing sync.WaitGroup
	closing.Go(s.Close)                   // links over a network that has gone take seconds for that
	was, _ := netip.ParseAddrPort(m.Bind) // a name gives no address
	for told, anyPort := false, false; ; {
		at := s.Node.Bound(ctx)
		if anyPort {
			at = netip.AddrPortFrom(at.Addr(), 0)
		}
		if m.Bind = at.String(); hostOf(m.Advertise) == was.Addr().String() && was.Addr() != at.Addr() && !at.Addr().IsUnspecified() {
			m.Advertise = "" // it has named the address that is gone
		}
		next, err := Join(ctx, cfg, arena)
		why := s.waitsFor(err)
		switch {
		case errors.Is(err, syscall.EADDRINUSE) && !anyPort: // another process has taken the old port
			anyPort = true
			continue
		case why == "" || ctx.Err() != nil:
			if err != nil {
				closing.Wait()
				return nil, err
			}
			next.previous = &closing
			return next, nil
		case !told:
			told = true
			s.logger.Warn("this peer cannot join yet, and keeps trying: " + why)
		}
		select {
		case <-time.After(rejoinPause):
		case <-ctx.Done():
		}
	}
}

const rejoinPause = 500 * time.Millisecond

// waitsFor returns why an error of Join does not mean that the run has ended, or "" if it may.
func (s *Session) waitsFor(err error) string {
	switch {
	case err == nil:
	case errors.Is(err, syscall.EADDRNOTAVAIL), errors.Is(err, syscall.ENETUNREACH):
		return "its host has no address from which it can reach the other peers"
	case s.book.allOutwards():
		return "the run has no peer that accepts incoming connections. Start the same command again on the host of the last peer that did"
	case s.hasBrokenLinks() && isUnreachable(err):
		return "no connection to the other peers opens"
	}
	return ""
}

// isUnreachable reports whether an error of Join comes from the network, and not from a host on which the run has ended.
func isUnreachable(err error) bool {
	_, stalls := errors.AsType[stallError](err)
	return stalls || errors.Is(err, context.DeadlineExceeded) || errors.Is(err, os.ErrDeadlineExceeded) || errors.Is(err, syscall.EHOSTUNREACH)
}

func (s *Session) hasBrokenLinks() bool {
	o := s.opening.Load()
	return o != nil && len(o.Broken()) > 0
}

// Moved delivers the address at which this peer listens when its address in the view is no longer its host's.
// The receiver must ask for the next view, and call RetireIfMoved for it.
func (s *Session) Moved() <-chan string { return s.departures.moved }

// RetireIfMoved is called for a view whose peers all have the state. If this peer has moved before that view was
// decided, it leaves it, to join again. Where all have moved, being on one host, the first stays until another
// is back.
func (s *Session) RetireIfMoved(v membership.View) {
	own := hostOf(s.Node.Addr())
	elsewhere := slices.ContainsFunc(v.Peers, func(p membership.Peer) bool { return hostOf(p.Addr) != own })
	if in := s.departures.movedIn.Load(); in > 0 && v.Epoch > in && (elsewhere || v.Rank(s.Node.ID()) > 0) {
		s.Node.Retire()
	}
}

// hostOf returns the host of host:port, or s if it has no port.
func hostOf(s string) string {
	if host, _, err := net.SplitHostPort(s); err == nil {
		return host
	}
	return s
}
