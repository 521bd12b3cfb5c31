package allreduce

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"github.com/ringrun/ringrun/ring"
)

// groups is the part of a Comm that creates Comms for subsets of its peers (Group, Split). The peers
// gather each other's requests, agree on a group number, and open a new ring for each group. Ways, at
// the end of this file, measures the link of each pair of peers through a group of two.
type groups struct {
	comm      *Comm
	parent    *Comm          // the Comm of which this one is a group, or nil
	root      *Comm          // the topmost ancestor
	grouping  chan struct{}  // a mutex (capacity 1); the root's is held while a group is created
	lastGroup int            // of the root: number of the last group; guarded by grouping
	making    atomic.Int32   // 1 while this peer creates a group of this Comm or of a descendant
	members   map[*Comm]bool // groups that are not closed; guarded by the engine's lock
}

var (
	// ErrGroup reports that peers disagree about the members of a group. All peers
	// get it, and the Comm remains usable.
	ErrGroup = errors.New("allreduce: the peers disagree about which ranks form a subgroup")
	// ErrNotMember reports that this peer is in none of the groups that were made.
	ErrNotMember = errors.New("allreduce: this peer belongs to none of the new subgroups")
)

// Group returns a Comm for a subset of the peers: ranks[i] of c becomes rank i of the
// group. Every peer of c must call Group at the same point in its sequence of collectives,
// member or not. The members of a group pass the same ranks, and one call can create
// several disjoint groups. A peer that is not in the ranks it passes gets ErrNotMember.
//
// The group has its own links and sequence numbers, so its collectives may run concurrently
// with those of c. A failure of either Comm breaks the other, on all peers. Closing c closes
// the group; closing the group does not affect c. A peer that creates groups of several Comms
// must do so one at a time, in the same order as all other peers that share those Comms.
//
// It costs a Gather and the time to open links. If ctx ends first the ring breaks.
func (f *groups) Group(ctx context.Context, ranks []int) (*Comm, error) {
	return f.group(ctx, ranks, (*ring.Ring).Group)
}

// An opener opens the ring of a group.
type opener func(r *ring.Ring, ctx context.Context, ranks []int, number int) (*ring.Ring, error)

func (f *groups) group(ctx context.Context, ranks []int, open opener) (*Comm, error) {
	c := f.comm
	for i, rank := range ranks {
		if err := c.checkRank("group with", rank); err != nil {
			return nil, err
		}
		if slices.Contains(ranks[:i], rank) {
			return nil, fmt.Errorf("%w: rank %d appears twice in the group %v", ErrRank, rank, ranks)
		}
	}
	return f.makeGroup(ctx, ranks, open, func(all [][]int) ([]int, error) {
		return ranks, f.checkGroups(all)
	})
}

// Split is Group for peers that know only their own colour, like MPI_Comm_split: peers
// of the same colour form a group, ordered by key and then by rank. A peer that passes
// a negative colour gets ErrNotMember.
func (f *groups) Split(ctx context.Context, color, key int) (*Comm, error) {
	c := f.comm
	return f.makeGroup(ctx, []int{color, key}, (*ring.Ring).Group, func(all [][]int) ([]int, error) {
		var ranks []int
		for rank, of := range all {
			if len(of) != 2 {
				return nil, fmt.Errorf("%w: %s defines the group by ranks, but %s by a colour", ErrGroup, c.peers[rank], c.peers[c.rank])
			}
			if of[0] == color && color >= 0 {
				ranks = append(ranks, rank)
			}
		}
		slices.SortStableFunc(ranks, func(a, b int) int { return cmp.Compare(all[a][1], all[b][1]) })
		return ranks, nil
	})
}

// makeGroup gathers the requests of all peers, calls members to derive the ranks of this peer's
// group from them, and opens its ring.
func (f *groups) makeGroup(ctx context.Context, mine []int, open opener, members func(all [][]int) ([]int, error)) (*Comm, error) {
	c := f.comm
	select {
	case f.root.grouping <- struct{}{}:
		defer func() { <-f.root.grouping }()
	case <-ctx.Done():
		c.fail(codeCanceled, fmt.Errorf("opening a group was canceled: %w", context.Cause(ctx))) // the others wait for our request
		return nil, c.Err()
	}
	f.countMaking(1)
	defer f.countMaking(-1)
	number, all, err := f.agreeGroup(ctx, mine)
	if err != nil {
		return nil, err
	}
	ranks, err := members(all)
	switch {
	case err != nil:
		return nil, err
	case !slices.Contains(ranks, c.rank):
		return nil, fmt.Errorf("%w: %v, this is rank %d", ErrNotMember, ranks, c.rank)
	case number > ring.MaxGroup:
		return nil, fmt.Errorf("%w: more than %d groups in epoch %d", ErrGroup, ring.MaxGroup, c.Epoch())
	}
	r, err := open(c.ring, ctx, ranks, number)
	if err != nil {
		return nil, restoreMismatch(err)
	}
	return f.adopt(r), nil
}

// countMaking adds n to the count of groups being made, in this Comm and all its ancestors.
func (f *groups) countMaking(n int32) {
	for c := f.comm; c != nil; c = c.parent {
		c.making.Add(n)
	}
}

// agreeGroup gathers the requests of all peers, and a group number that none of them has
// used. Two groups of the same peers must have different numbers, whatever their parents.
func (f *groups) agreeGroup(ctx context.Context, mine []int) (number int, all [][]int, err error) {
	c := f.comm
	blob := binary.LittleEndian.AppendUint64(nil, uint64(f.root.lastGroup+1))
	for _, x := range mine {
		blob = binary.LittleEndian.AppendUint64(blob, uint64(x))
	}
	blobs, err := c.Gather(ctx, blob)
	if err != nil {
		return 0, nil, err
	}
	for rank, b := range blobs {
		var words []int
		for ; len(b) >= 8; b = b[8:] {
			words = append(words, int(binary.LittleEndian.Uint64(b)))
		}
		if len(words) == 0 || len(b) > 0 {
			return 0, nil, fmt.Errorf("%w: the group request of %s is malformed in its last %d bytes", ErrGroup, c.peers[rank], len(b))
		}
		number = max(number, words[0])
		all = append(all, words[1:])
	}
	f.root.lastGroup = min(number, ring.MaxGroup)
	return number, all, nil
}

// checkGroups returns an error if the members of a group have asked for different ranks.
func (f *groups) checkGroups(all [][]int) error {
	c := f.comm
	for rank, ranks := range all {
		if !slices.Contains(ranks, rank) {
			continue
		}
		for _, other := range ranks {
			if other < 0 || other >= c.size || !slices.Equal(all[other], ranks) {
				return fmt.Errorf("%w: %s requests ranks %v, but rank %d does not", ErrGroup, c.peers[rank], ranks, other)
			}
		}
	}
	return nil
}

// adopt returns the Comm over the ring of a group.
func (f *groups) adopt(r *ring.Ring) *Comm {
	c, cfg := f.comm, f.comm.config
	cfg.Trace = nil
	g := New(r, cfg)
	g.parent, g.root = c, f.root
	c.mu.Lock()
	defer c.mu.Unlock()
	g.costs = c.costs
	if f.members == nil {
		f.members = make(map[*Comm]bool)
	}
	f.members[g] = true
	return g
}

// closeGroups closes the groups made of this Comm, and removes it from its parent.
func (f *groups) closeGroups() {
	f.comm.mu.Lock()
	all := slices.Collect(maps.Keys(f.members))
	f.comm.mu.Unlock()
	for _, g := range all {
		g.Close()
	}
	if p := f.parent; p != nil {
		p.mu.Lock()
		delete(p.members, f.comm)
		p.mu.Unlock()
	}
}

// Ways measures the bandwidth and latency between each pair of the given ranks, for
// example as input to ring.Order. All peers get the same result. Every peer must call it
// with the same ranks, at the same point in its sequence of collectives. Each pair in turn
// opens a link of its own for some tens of milliseconds, so links that the ring lacks are
// measured too. Rates are measured with traffic in both directions at once, as in a ring.
func (c *Comm) Ways(ctx context.Context, among []int) ([][]ring.Way, error) {
	n := len(among)
	ways := make([][]ring.Way, n)
	for i := range ways {
		ways[i] = make([]ring.Way, n)
	}
	var mine []byte // results of the pairs in which this peer is the first
	for i := range n {
		for j := i + 1; j < n; j++ {
			way, err := measureWay(ctx, c, among[i], among[j])
			if err != nil {
				return nil, err
			}
			if among[i] == c.rank {
				for _, x := range []float64{float64(i), float64(j), way.Rate, way.Latency} {
					mine = binary.LittleEndian.AppendUint64(mine, math.Float64bits(x))
				}
			}
		}
	}
	all, err := c.Gather(ctx, mine)
	if err != nil {
		return nil, err
	}
	for b := slices.Concat(all...); len(b) >= 32; b = b[32:] {
		var x [4]float64
		for k := range x {
			x[k] = math.Float64frombits(binary.LittleEndian.Uint64(b[8*k:]))
		}
		i, j := int(x[0]), int(x[1])
		if i < 0 || j < 0 || i >= n || j >= n {
			return nil, fmt.Errorf("%w: received a measurement from peer %d to peer %d, but only %d peers were measured", ErrGroup, i, j, n)
		}
		ways[i][j] = ring.Way{Rate: x[2], Latency: x[3]}
		ways[j][i] = ways[i][j]
	}
	return ways, nil
}

// measureWay measures one pair. The others take part in making its group.
func measureWay(ctx context.Context, c *Comm, a, b int) (ring.Way, error) {
	pair, err := c.Group(ctx, []int{a, b})
	if errors.Is(err, ErrNotMember) {
		return ring.Way{}, nil
	}
	if err != nil {
		return ring.Way{}, err
	}
	defer pair.Close()
	return measurePair(ctx, pair)
}

const (
	firstWay = 64 << 10 // bytes per direction of the first measurement
	mostWay  = 8 << 20
	wayTime  = 30 * time.Millisecond
)

// measurePair measures the link between two peers. A first measurement sizes the
// second, so that a transfer takes about wayTime.
func measurePair(ctx context.Context, c *Comm) (way ring.Way, err error) {
	tiny, err := swapTime(ctx, c, 4, 9)
	if err != nil {
		return way, err
	}
	first, err := swapTime(ctx, c, firstWay, 3)
	if err != nil {
		return way, err
	}
	size := []int32{int32(max(firstWay, min(mostWay, firstWay*float64(wayTime)/float64(first))))}
	if err := c.Broadcast(ctx, Of(size), 0); err != nil {
		return way, err
	}
	took, err := swapTime(ctx, c, int(size[0]), 3)
	if err != nil {
		return way, err
	}
	return ring.Way{Rate: float64(size[0]) / took.Seconds(), Latency: tiny.Seconds()}, nil
}

// swapTime returns the typical time in which two peers send so many bytes to each other.
func swapTime(ctx context.Context, c *Comm, bytes, times int) (time.Duration, error) {
	x := over(Of(noise(2 * bytes)).Bytes()[:2*bytes], Uint8, 2*bytes)
	var all []time.Duration
	for range times + 1 {
		begin := time.Now()
		w, err := newAllGather(c, x, nil)
		if err == nil {
			w.algorithm = Auto // use the link even if the peers share memory
		}
		if err := c.runIf(ctx, w, err); err != nil {
			return 0, err
		}
		all = append(all, time.Since(begin))
	}
	return max(typical(all[1:]), 1), nil // the first includes the wait for the other peer
}

// typical returns the median of the means of consecutive pairs of times. Pairs are averaged because
// a peer that is out of step with the other alternately measures too short and too long.
func typical(all []time.Duration) time.Duration {
	var means []time.Duration
	for i := range all[1:] {
		means = append(means, (all[i]+all[i+1])/2)
	}
	slices.Sort(means)
	return means[len(means)/2]
}
