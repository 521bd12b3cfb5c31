package ring

import (
	"context"
	"errors"
	"fmt"
	"sync"
)

// A shortcut is a lane between any two peers, which they open while the ring is in use. The network may not allow it,
// so a failure to open must not break the ring. The two ends must therefore agree whether it has opened:
//
//  1. Each end dials one link, and accepts the other. Until it has both, it may give up, and close what it has.
//  2. An end that has both links sends a heartbeat as its confirmation. From then on it does not give up.
//  3. An end uses the lane when it has read the other's confirmation. If a link closes first, the other has given up.

// Shortcut opens a lane that leads to the peer of a rank and comes from it. That peer must call Shortcut with this
// peer's rank before ctx ends. Two peers can have one shortcut in a ring.
//
// An error leaves the ring intact, and the peers may try again. Once open, the lane is like any other: it closes with
// the ring, and its failure breaks the ring. ctx limits only the opening of the links. The wait for the other peer's
// confirmation lasts until that peer gives up or the ring ends, so call Shortcut in the background.
func (r *Ring) Shortcut(ctx context.Context, rank int) (*Lane, error) {
	if rank < 0 || rank >= len(r.peers) || rank == r.rank {
		return nil, fmt.Errorf("ring: rank %d of %d cannot have a shortcut to rank %d", r.rank, len(r.peers), rank)
	}
	if firstChord+len(r.chords) > shortcutLane {
		return nil, fmt.Errorf("ring: a ring of %d peers has no lane number left for shortcuts", len(r.peers))
	}

	peer := r.peers[rank]
	l := &Lane{next: newEndpoint(r, peer, shortcutLane), prev: newEndpoint(r, peer, shortcutLane)}
	l.next.dialed = true

	err := r.connectShortcut(ctx, l)
	if err == nil {
		err = r.confirmShortcut(l)
	}
	if err != nil {
		l.next.abandon()
		l.prev.abandon()
		return nil, fmt.Errorf("ring: shortcut to %s: %w", peer, err)
	}
	return l, nil
}

// connectShortcut opens both links of a lane.
func (r *Ring) connectShortcut(ctx context.Context, l *Lane) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	results := make(chan error, 2) // one for each link
	connect := func(e *endpoint, open func(context.Context, Edge) (Link, error)) {
		link, err := open(ctx, e.edge())
		if err == nil {
			err = e.attach(link)
		}
		results <- err
	}
	var links sync.WaitGroup
	links.Go(func() { connect(l.next, r.transport.Dial) })
	links.Go(func() { connect(l.prev, r.transport.Accept) })

	var err error
	for left := 2; left > 0 && err == nil; left-- {
		select {
		case err = <-results:
		case <-r.done:
			err = r.Err()
		}
	}
	cancel()
	links.Wait()
	return err
}

// confirmShortcut exchanges the confirmations. It uses the links themselves, because their endpoints would break the
// ring after an error.
func (r *Ring) confirmShortcut(l *Lane) error {
	if !l.next.lockSend(r.done) {
		return r.Err()
	}
	err := l.next.link.Send(Header{Kind: Alive, Epoch: r.epoch}, nil)
	<-l.next.sendLock
	if err != nil {
		return err
	}

	h, err := l.prev.link.Next()
	if err != nil {
		return err
	}
	if h.Kind != Alive || h.Epoch != r.epoch {
		return errors.New("the peer has not confirmed it")
	}
	l.next.startListening()
	return nil
}

// abandon closes a link of a shortcut that has not opened. A ring that has ended closes the link itself, after a last
// frame that the other end needs if it already uses the lane.
func (e *endpoint) abandon() {
	e.dead.Store(true)
	if e.link != nil && e.ring.Err() == nil {
		e.link.Close()
	}
}
