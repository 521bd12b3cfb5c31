package ranks

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/membership"
	"github.com/ringrun/ringrun/ring"
)

// A ring has an order of its own, which follows the hosts. In this package a rank is always the script's, and a peer's
// index in a ring is its position.

// A member is what a script says about itself when the ranks meet.
type member struct {
	Rank, Size int
	Beside     int    // the workers of its launcher
	Host       string // for the local ranks of Horovod
	Slot       int    // its worker's index on the host, which a replacement inherits
	Devices    int    // the accelerators that it can see
	NCCL       bool   // it can use that backend of torch
	Newcomer   bool   // it was started for a run that goes on, so Rank and Size mean nothing
	Resizes    bool   // it takes any rank, among any number

	// StoreToken is random. Each query of the store has that of rank 0, since others than the ranks may query a peer.
	StoreToken string
}

// A place is what the script learns when the ranks have met.
type place struct {
	Rank      int  `json:"rank"`
	Size      int  `json:"size"`
	LocalRank int  `json:"local_rank"`
	LocalSize int  `json:"local_size"`
	CrossRank int  `json:"cross_rank"` // among the ranks with this LocalRank
	CrossSize int  `json:"cross_size"`
	Even      bool `json:"is_even"`       // all hosts have as many ranks
	Shared    bool `json:"shares_memory"` // with all ranks
	Codec     bool `json:"has_codec"`
	NCCL      bool `json:"has_nccl"`   // on all ranks
	Guests    bool `json:"has_guests"` // some rank is a guest, and not of the same guest as this one
}

// A world is all ranks on one ring.
type world struct {
	view     membership.View
	members  []member // by rank
	rank     int
	all      *group
	mail     *mailbox
	progress *progress

	pinned  bool                  // it has had messages or subgroups; guarded by peer.switching
	verdict atomic.Pointer[error] // why this peer has broken the ring

	mu     sync.Mutex
	groups map[int]*group

	naming sync.Once
	lost   error // see explain
}

// A group is some ranks with a ring of their own.
type group struct {
	comm      *allreduce.Comm
	encoding  *allreduce.Comm   // the same with the codec of the run
	ranks     []int             // in the world, by rank in the group
	positions []int             // in comm, by rank in the group
	buckets   map[int64]*bucket // by tag
}

// meet opens a ring with at least so many peers, makes it the world, and returns this script's place.
func (p *peer) meet(ctx context.Context, self member, least int, patience time.Duration) ([]byte, error) {
	w, err := p.openWorld(ctx, self, least, patience)
	if err != nil {
		return nil, err
	}
	p.world.Store(w)
	p.seats.fill()
	go p.watchRing(ctx, w)

	at := w.place()
	at.Codec = p.hasCodec()
	return json.Marshal(at)
}

func (p *peer) openWorld(ctx context.Context, self member, least int, patience time.Duration) (*world, error) {
	late := fmt.Errorf("fewer than the required %d ranks have joined within %v", least, patience.Round(time.Second))
	opening, cancel := context.WithTimeoutCause(ctx, patience, late)
	defer cancel()

	for {
		comm, view, err := p.ring.Open(opening, least)
		if err != nil {
			return nil, err
		}
		w, err := newWorld(ctx, comm, view, self)
		if !errors.Is(err, ring.ErrBroken) || errors.Is(err, allreduce.ErrMismatch) {
			return w, err
		}
	}
}

// newWorld holds the roll call on a ring.
func newWorld(ctx context.Context, comm *allreduce.Comm, view membership.View, self member) (*world, error) {
	mine, _ := json.Marshal(self) // it has no value that JSON lacks
	blobs, err := comm.Gather(ctx, mine)
	if err != nil {
		return nil, err
	}
	members, positions, err := assignRanks(blobs)
	if err != nil {
		return nil, err
	}

	w := &world{view: view, members: members, rank: slices.Index(positions, comm.Rank()), progress: newProgress()}
	w.all = &group{comm: comm.With(nil), encoding: comm, positions: positions, buckets: map[int64]*bucket{}}
	for rank := range members {
		w.all.ranks = append(w.all.ranks, rank)
	}
	w.groups = map[int]*group{0: w.all}
	w.mail = newMailbox(w.all.comm, positions)
	return w, nil
}

// assignRanks reads the roll call, and returns the member and the position of each rank.
func assignRanks(blobs [][]byte) (members []member, positions []int, err error) {
	said := make([]member, len(blobs))
	for position, blob := range blobs {
		if err := json.Unmarshal(blob, &said[position]); err != nil || said[position].Size < 1 {
			return nil, nil, errors.New("some peers of this run do not use torch.distributed or Horovod: start the same script on all peers")
		}
		positions = append(positions, position)
	}

	// Survivors keep their order, so that rank 0 has the state.
	seniority := func(m member) int {
		if m.Newcomer {
			return membership.MaxPeers
		}
		return m.Rank
	}
	slices.SortStableFunc(positions, func(a, b int) int { return cmp.Compare(seniority(said[a]), seniority(said[b])) })
	first := said[positions[0]]
	if first.Newcomer {
		return nil, nil, fmt.Errorf("%w: all ranks that had the training state are gone", elastic.ErrOver)
	}

	for rank, position := range positions {
		m := said[position]
		switch {
		case first.Resizes:
		case m.Size != len(said) || m.Newcomer:
			return nil, nil, fmt.Errorf("%d workers have joined, but rank %d expects %d: give all launchers the same -nnodes and "+
				"-nproc-per-node", len(said), m.Rank, m.Size)
		case m.Rank != rank:
			return nil, nil, fmt.Errorf("no worker has rank %d, or two have rank %d: give each launcher its own -node-rank, and let "+
				"the script take its rank from RANK", rank, m.Rank)
		}
		m.Rank, m.Size = rank, len(said)
		m.Newcomer, m.Resizes = false, false
		members = append(members, m)
	}
	return members, positions, nil
}

// peerOf returns the peer that has a rank.
func (w *world) peerOf(rank int) membership.Peer { return w.view.Peers[w.all.positions[rank]] }

func (w *world) place() place {
	at := place{Rank: w.rank, Size: len(w.members), Even: true}
	at.Shared = at.Size == 1 || slices.Contains(w.all.comm.Algorithms(), allreduce.Shared)

	at.NCCL = !slices.ContainsFunc(w.members, func(m member) bool { return !m.NCCL })

	localRanks, onHost := assignLocalRanks(w.members)
	at.LocalRank = localRanks[w.rank]
	at.LocalSize = onHost[w.members[w.rank].Host]

	own := membership.GuestOf(w.peerOf(w.rank).ID)
	for rank, m := range w.members {
		if rank == w.rank {
			at.CrossRank = at.CrossSize
		}
		if localRanks[rank] == at.LocalRank {
			at.CrossSize++
		}
		at.Even = at.Even && onHost[m.Host] == at.LocalSize

		guest := membership.GuestOf(w.peerOf(rank).ID)
		at.Guests = at.Guests || (guest != "" && guest != own)
	}
	return at
}

// assignLocalRanks returns the local rank of each member, and the number of members on each host.
//
// Scripts choose their device by the local rank, so it is the worker's slot: a replacement then gets the device that has
// become free. The members of a host are numbered in order instead if several launchers have given out the same slots, or
// if there is a gap and no device to choose.
func assignLocalRanks(members []member) (localRanks []int, onHost map[string]int) {
	onHost = map[string]int{}
	for _, m := range members {
		localRanks = append(localRanks, onHost[m.Host])
		onHost[m.Host]++
	}

	slots := map[string][]int{}
	for _, m := range members {
		isUsable := m.Devices > 1 || m.Slot < onHost[m.Host]
		if isUsable && !slices.Contains(slots[m.Host], m.Slot) {
			slots[m.Host] = append(slots[m.Host], m.Slot)
		}
	}

	for rank, m := range members {
		if len(slots[m.Host]) == onHost[m.Host] {
			localRanks[rank] = m.Slot
		}
	}
	return localRanks, onHost
}

func (w *world) group(number int) *group {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.groups[number]
}

// openGroup makes a group of some ranks of another group, all of whose ranks call it.
func (w *world) openGroup(ctx context.Context, parentNumber, number int, input []byte) error {
	var inParent []int
	if err := json.Unmarshal(input, &inParent); err != nil {
		return err
	}

	parent := w.group(parentNumber)
	g := &group{buckets: map[int64]*bucket{}}
	var chosen []int
	for _, rank := range inParent {
		g.ranks = append(g.ranks, parent.ranks[rank])
		chosen = append(chosen, parent.positions[rank])
	}
	inRingOrder := slices.Sorted(slices.Values(chosen))
	for _, position := range chosen {
		g.positions = append(g.positions, slices.Index(inRingOrder, position))
	}

	comm, err := parent.comm.Group(ctx, inRingOrder)
	if errors.Is(err, allreduce.ErrNotMember) {
		return nil
	}
	if err != nil {
		return err
	}
	g.comm, g.encoding = comm.With(nil), comm

	w.mu.Lock()
	defer w.mu.Unlock()
	w.groups[number] = g
	return nil
}

// pinWorld returns the world, and keeps the ranks on its ring: messages and subgroups cannot move to another.
func (p *peer) pinWorld() *world {
	p.switching.Lock()
	defer p.switching.Unlock()
	w := p.world.Load()
	w.pinned = true
	return w
}

// offerSwitch reports whether this peer can change to a ring with better routes, such as a tunnel in place of a relay.
// If so, the caller must unlock p.switching.
func (p *peer) offerSwitch(w *world) bool {
	if ready, same := p.ring.Next(); !ready || !same {
		return false
	}

	p.switching.Lock()
	if w.pinned {
		p.switching.Unlock()
		return false
	}
	return true
}

// switchRing makes that change, which all ranks have offered.
func (p *peer) switchRing(ctx context.Context, old *world) error {
	w, err := p.openWorld(ctx, old.members[old.rank], len(old.members), leastSilence)
	if err != nil {
		return lostError{err}
	}

	w.progress = old.progress
	w.all.buckets = old.all.buckets
	p.world.Store(w)
	go p.watchRing(ctx, w)
	return nil
}

// watchRing leaves a run of fixed ranks as soon as it has lost one. The script may compute for long before it notices,
// and workers that other launchers start again meanwhile must not join what is left.
func (p *peer) watchRing(ctx context.Context, w *world) {
	<-w.all.comm.Done()

	p.switching.Lock()
	isInUse := p.world.Load() == w
	p.switching.Unlock()

	if isInUse && !p.expectsBreak.Load() {
		p.leave(p.explain(ctx, w, w.all.comm.Err()))
	}
}

// A lostError reports that the ring has broken.
type lostError struct{ error }

// lostRankFormat is the text of a lostError whose cause is known.
const lostRankFormat = "rank %d has ended or was lost"

// LostRank returns the other rank whose loss has made a script fail, if the script's error names one.
func LostRank(failure string) (rank int, ok bool) {
	start := max(strings.LastIndex(failure, "rank "), 0)
	_, err := fmt.Sscanf(failure[start:], lostRankFormat, &rank)
	return rank, err == nil && rank >= 0
}

// namingTime is how long an error waits for the view that shows which rank is gone.
const namingTime = time.Second

// explain replaces the error of a broken ring by one that names the cause.
func (p *peer) explain(ctx context.Context, w *world, err error) error {
	if !errors.Is(err, ring.ErrBroken) {
		return err
	}
	if verdict := w.verdict.Load(); verdict != nil {
		return *verdict
	}

	w.naming.Do(func() {
		ctx, cancel := context.WithTimeout(ctx, namingTime)
		defer cancel()

		w.lost = fmt.Errorf("the connection to another rank is lost: %v", err)
		if gone := p.ring.Lost(ctx, w.view); len(gone) > 0 {
			w.lost = fmt.Errorf(lostRankFormat, slices.Index(w.all.positions, w.view.Rank(gone[0])))
		}
	})
	return lostError{w.lost}
}
