package allreduce

import (
	"context"
	"time"

	"github.com/ringrun/ringrun/ring"
)

// shortcuts is the part of the engine that opens direct lanes (see ring.Ring.Shortcut) for messages and for the blocks
// of an all-to-all. Both ends see the data that travels between them along the ring, so each begins to open the lane by
// itself. Nothing waits for that: data takes the ring until the lane is open, and for good if it never opens.
//
// The engine's lock guards it, and all methods but open are called with that lock held.
type shortcuts struct {
	engine *engine
	byRank map[int]*shortcut
}

// A shortcut is the state of the direct lane to one peer.
type shortcut struct {
	lane      *lane // nil until it is open
	isOpening bool
	attempts  int
}

const (
	// maxShortcuts bounds the sockets and buffers of a peer in a large ring.
	maxShortcuts = 64

	// shortcutTime limits one attempt to open a shortcut. There are several attempts, because one also fails if the other
	// end begins its own too late.
	shortcutTime     = 30 * time.Second
	shortcutAttempts = 3

	// sharedShortcutBytes is the least size for which peers that share memory use a shortcut. They poll the ring, and copy
	// less data along it sooner than they could wake the goroutines of a shortcut.
	sharedShortcutBytes = 128 << 10

	// shortcutIndex is the lane.index of shortcuts. They are not among engine.lanes, since no collective has a flow on them.
	shortcutIndex = -1
)

// suit reports whether a message of this size should take a shortcut. In a ring of two, all lanes are direct.
func (s *shortcuts) suit(bytes int) bool {
	return s.engine.size > 2 && (!s.engine.sharesMemory(nil) || bytes >= sharedShortcutBytes)
}

// laneTo returns the shortcut to a rank, or nil if none is open.
func (s *shortcuts) laneTo(rank int) *lane {
	if to := s.byRank[rank]; to != nil {
		return to.lane
	}
	return nil
}

// mayBeInUse reports whether a rank can have a shortcut to this peer. One end has it a moment before the other.
func (s *shortcuts) mayBeInUse(rank int) bool {
	to := s.byRank[rank]
	return to != nil && (to.lane != nil || to.isOpening)
}

// request begins to open the shortcut to a rank, unless it is open, opening or given up.
func (s *shortcuts) request(rank int) {
	if s.byRank[rank] == nil && len(s.byRank) < maxShortcuts {
		s.byRank[rank] = new(shortcut)
	}
	to := s.byRank[rank]
	if to == nil || s.mayBeInUse(rank) || to.attempts == shortcutAttempts || s.engine.stopped {
		return
	}

	to.isOpening = true
	to.attempts++
	s.engine.running.Go(func() { s.open(rank, to) })
}

// open makes one attempt. It runs in a goroutine of its own.
func (s *shortcuts) open(rank int, to *shortcut) {
	e := s.engine
	ctx, cancel := context.WithTimeout(context.Background(), shortcutTime)
	defer cancel()
	link, err := e.ring.Shortcut(ctx, rank)

	e.mu.Lock()
	defer e.mu.Unlock()
	to.isOpening = false
	if e.stopped {
		return
	}
	if err == nil {
		to.lane = s.startLane(rank, link)
	}
	e.messages.resumeBlocks(rank, err)
}

// startLane starts the goroutines of a shortcut. No caller polls it.
func (s *shortcuts) startLane(rank int, link *ring.Lane) *lane {
	e := s.engine
	l := newLane(e, shortcutIndex, e.rank-rank, link) // with this stride, lane.previous is the rank
	l.mover = goroutines{l}
	e.running.Go(l.receive)
	e.running.Go(l.out.send)
	return l
}

// isShortcut reports whether the lane is a shortcut, which sends to the peer that it receives from.
func (l *lane) isShortcut() bool { return l.index == shortcutIndex }
