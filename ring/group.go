package ring

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// Groups: a ring of a subset of the peers of another ring, with links of its own, for collectives
// in which not all peers take part.

// Group opens a ring of the peers of r that have the given ranks, in that order. All of them must
// call it with the same ranks and the same number, from 1 to MaxGroup. No two of them may have used
// that number for another common ring in this view.
//
// A failure of a ring or of one of its groups breaks all of them. Closing a ring closes its groups;
// closing a group closes only that group.
func (r *Ring) Group(ctx context.Context, ranks []int, number int) (*Ring, error) {
	return r.group(ctx, ranks, number, false)
}

// On the wire, a number tells apart the lanes between two peers in one view. The ring of all peers
// uses the numbers below lanesPerRing; group g adds g·lanesPerRing to them.
const (
	shortLane     = firstChord + 15 // a ring of 2^16 has 15 chords
	otherLane     = shortLane       // the extra lanes of a mesh; no ring has both these and a short lane
	shortcutLane  = shortLane - 1   // that of the last chord, which only a ring of more than 2^15 has
	boardLane     = shortLane + 1
	lanesPerRing  = boardLane + 1
	maxLaneNumber = 1 << 16
)

// MaxGroup is the largest number that a group may have.
const MaxGroup = maxLaneNumber/lanesPerRing - 1

// MeshedGroup is like Group, but the ring has a lane to each of its peers; see Mesh.
func (r *Ring) MeshedGroup(ctx context.Context, ranks []int, number int) (*Ring, error) {
	return r.group(ctx, ranks, number, true)
}

func (r *Ring) group(ctx context.Context, ranks []int, number int, mesh bool) (*Ring, error) {
	peers, err := r.members(ranks)
	if err != nil {
		return nil, err
	}
	if number < 1 || number > MaxGroup {
		return nil, fmt.Errorf("ring: invalid group number %d, expected 1 to %d", number, MaxGroup)
	}
	g := newRing(Config{
		Self: r.peers[r.rank], Peers: peers, Epoch: r.epoch, Transport: r.transport,
		Lanes: len(r.lanes), Chords: len(r.chords) > 0, Mesh: mesh, Silence: r.silence, Pulse: r.pulse, Load: r.load,
	})
	g.firstLane, g.parent = number*lanesPerRing, r
	if err := r.adopt(g); err != nil {
		return nil, err
	}
	if err := g.open(ctx); err != nil {
		return nil, err
	}
	return g, nil
}

// members returns the peers of these ranks.
func (r *Ring) members(ranks []int) ([]string, error) {
	var peers []string
	for i, rank := range ranks {
		if rank < 0 || rank >= len(r.peers) {
			return nil, fmt.Errorf("ring: the group lists rank %d, but the ring has %d peers", rank, len(r.peers))
		}
		if slices.Contains(ranks[:i], rank) {
			return nil, fmt.Errorf("ring: rank %d appears twice in the group %v", rank, ranks)
		}
		peers = append(peers, r.peers[rank])
	}
	if !slices.Contains(ranks, r.rank) {
		return nil, fmt.Errorf("ring: rank %d is not in the group %v", r.rank, ranks)
	}
	return peers, nil
}

// adopt registers g as a group of r, so that it ends with r.
func (r *Ring) adopt(g *Ring) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.err != nil {
		return r.err
	}
	if r.groups == nil {
		r.groups = make(map[*Ring]bool)
	}
	r.groups[g] = true
	return nil
}

// closeGroups closes all groups of r and waits for them, and removes r from its parent.
func (r *Ring) closeGroups() {
	r.mu.Lock()
	all := slices.Collect(maps.Keys(r.groups))
	r.mu.Unlock()
	for _, g := range all {
		g.Close()
	}
	if p := r.parent; p != nil {
		p.mu.Lock()
		delete(p.groups, r)
		p.mu.Unlock()
	}
}

// shutRelated ends the groups of r and, after a failure, its parent. Their peers get the same reason.
func (r *Ring) shutRelated(why error, last Header) {
	r.mu.Lock()
	all := slices.Collect(maps.Keys(r.groups))
	r.mu.Unlock()
	if r.parent != nil && last.Kind != Bye {
		all = append(all, r.parent)
	}
	for _, g := range all {
		if last.Kind == Bye {
			g.shut(why, Header{Kind: Bye}, nil)
			continue
		}
		h, text := g.abortReason(why)
		g.shut(why, h, text)
	}
}

// abortReason returns an Abort frame for r, given the error that broke a related ring.
func (r *Ring) abortReason(why error) (Header, []byte) {
	self := r.peers[r.rank]
	abort, ok := errors.AsType[*AbortError](why)
	if !ok {
		abort = &AbortError{Peer: self, Text: strings.TrimPrefix(why.Error(), fmt.Sprintf("%v: epoch %d: ", ErrBroken, r.epoch))}
	}
	if !slices.Contains(r.peers, abort.Peer) {
		abort = &AbortError{Peer: self, Code: abort.Code, Text: abort.Error(), About: abort.About}
	}
	return abortFrame(r.rankOf(abort.Peer), slices.Index(r.peers, abort.About), abort)
}
