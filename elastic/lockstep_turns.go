package elastic

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/ring"
)

// A ring can break when some peers of a Lockstep have finished an exchange, and others have not. Those that have cannot
// go back, since their programs have moved on, and no State can be taken in the middle of a step. So the peers of the next
// ring take turns until all stand between the same two steps:
//
//	exchange statuses ─▶ are all at one place between steps? ─ yes ─▶ make the states equal, admit newcomers
//	       ▲                          │ no
//	       └── those at the earliest place go on to their next one, and the others wait
//
// Peers at the same exchange divide it among themselves. Their sums round differently from those that a peer ahead has
// got, and the last stage removes that difference. No peer leaves out a step or takes one twice.

// A Turn is the permission to go on from a Place.
type Turn struct {
	// Comm has the peers that go on together, and no codec. It is nil if this peer goes on by itself after a broken ring.
	Comm *allreduce.Comm
	// Rank is this peer's among them.
	Rank int
	// Shares are the weights by which they divide the work.
	Shares []int

	// IsRepeated is set from a broken ring until all peers have the same State again.
	IsRepeated bool
	// IsOutdated is set if the run has gone on without this peer, whose step therefore counts for nothing.
	IsOutdated bool
	// HasOtherLeft is set if another peer has left this call in an earlier step; see Place.
	HasOtherLeft bool
}

// turns is what a peer remembers for taking them.
type turns struct {
	// waiting is the place at which this peer waits for its turn, or nil.
	waiting *Place
	// granted is the Turn that errOwnTurn announces.
	granted Turn

	// ranks have had the last turn with several peers on the ring of gen. comm is theirs, or nil on other peers.
	gen   *generation
	ranks []int
	comm  *allreduce.Comm

	// exact is the communicator of exactOf, without its codec.
	exact, exactOf *allreduce.Comm
}

// errOwnTurn ends awaitGeneration on a peer that is to go on before the states are made equal.
var errOwnTurn = errors.New("elastic: this peer has a turn")

func (t *turns) standing(ofState Place) *standing {
	if t.waiting != nil {
		return &standing{Place: *t.waiting, CanGoOn: true}
	}
	return &standing{Place: ofState}
}

// exactComm returns the same communicator throughout a generation, since adapters recognize a ring by it.
func (t *turns) exactComm(gen *generation) *allreduce.Comm {
	if t.exactOf != gen.comm {
		t.exactOf, t.exact = gen.comm, gen.comm.With(nil)
	}
	return t.exact
}

func (l *lockstep) awaitTurn(ctx context.Context, at Place) (Turn, error) {
	m := l.m
	l.turns.waiting = &at
	defer func() { l.turns.waiting = nil }()
	defer m.setPhase(m.setPhase(Waiting))

	gen, err := m.awaitGeneration(ctx)
	if errors.Is(err, errOwnTurn) {
		return l.turns.granted, nil
	}
	if err != nil {
		return Turn{}, err
	}
	return Turn{Comm: l.turns.exactComm(gen), Rank: gen.rank, Shares: m.sampler.Shares(len(gen.view.Peers))}, nil
}

// afterStatuses gives a turn to the peers that must go on before the states can be made equal.
func (l *lockstep) afterStatuses(ctx context.Context, gen *generation, all []status) error {
	if err := l.judgeEnd(ctx, gen, all); err != nil {
		return err
	}
	ranks := nextTurn(all)
	if ranks == nil {
		return nil
	}
	if err := l.judgePlaces(ctx, gen, all); err != nil {
		return err
	}

	// Nothing would scale down a bad gradient in such a turn, so a run that needs that does not divide it.
	mine := all[gen.rank]
	isBounded := l.m.cfg.boundsOwners() || slices.ContainsFunc(all, func(s status) bool { return s.guest })
	turn := Turn{Shares: []int{1}, IsRepeated: true, IsOutdated: !mine.WasShared}
	if first := all[ranks[0]]; len(ranks) > 1 && first.InStep && first.WasShared && !isBounded {
		comm, err := l.commOfTurn(ctx, gen, ranks)
		if err != nil {
			return err
		}
		turn.Comm, turn.Rank, turn.Shares = comm, slices.Index(ranks, gen.rank), sharesOfTurn(all, ranks)
	}
	if !slices.Contains(ranks, gen.rank) {
		return errNotYet
	}

	turn.HasOtherLeft = slices.ContainsFunc(all, func(s status) bool {
		return s.WasShared && s.Standing != nil && s.Standing.HasLeft && s.Standing.Call == mine.Standing.Call && s.Standing.LeftIn < mine.Standing.Batch
	})
	l.turns.granted = turn
	return errOwnTurn
}

// nextTurn returns the ranks that go on next, or nil if the peers can make their states equal.
func nextTurn(all []status) (ranks []int) {
	// A peer that the others have excluded ends its step by itself, and then joins like a newcomer.
	var members []int
	for rank, s := range all {
		switch {
		case s.Standing == nil:
		case s.WasShared:
			members = append(members, rank)
		case s.InStep:
			ranks = append(ranks, rank)
		}
	}
	if ranks != nil {
		return ranks
	}

	// Others may have got the state, and begun a step. A peer with weights of its own must not take part in that.
	members = slices.DeleteFunc(members, func(rank int) bool { return all[rank].Standing.LacksState })
	mobile := slices.DeleteFunc(slices.Clone(members), func(rank int) bool { return !all[rank].Standing.CanGoOn })
	if len(mobile) == 0 {
		return nil
	}
	earliest := all[slices.MinFunc(mobile, func(a, b int) int { return all[a].Standing.compare(all[b].Standing.Place) })].Standing
	isFurther := func(rank int) bool { return all[rank].Standing.compare(earliest.Place) > 0 }
	if earliest.Exchange == 0 && !slices.ContainsFunc(members, isFurther) {
		return nil
	}
	return slices.DeleteFunc(mobile, func(rank int) bool { return isFurther(rank) || all[rank].Standing.Kind != earliest.Kind })
}

// sharesOfTurn divides a repeated exchange evenly. A peer that has only just joined gets nothing, since the others have yet
// to see that it computes the same inputs.
func sharesOfTurn(all []status, ranks []int) []int {
	shares := make([]int, len(ranks))
	for i, rank := range ranks {
		if all[rank].Joined < all[rank].Steps {
			shares[i] = 1
		}
	}
	if !slices.Contains(shares, 1) {
		return slices.Repeat([]int{1}, len(ranks))
	}
	return shares
}

// commOfTurn returns the communicator of some ranks, and nil on the others. All peers call it.
func (l *lockstep) commOfTurn(ctx context.Context, gen *generation, ranks []int) (*allreduce.Comm, error) {
	t := &l.turns
	if len(ranks) == len(gen.view.Peers) {
		return t.exactComm(gen), nil
	}
	if t.gen == gen && slices.Equal(t.ranks, ranks) {
		return t.comm, nil
	}

	comm, err := l.openGroup(ctx, gen, ranks)
	if err != nil {
		return nil, err
	}
	t.gen, t.ranks, t.comm = gen, ranks, comm
	return comm, nil
}

// errOtherExchanges is the error of peers whose programs have called different collectives.
var errOtherExchanges = errors.New("elastic: the peers do not run the same passes for a batch. A condition in the loop must have the same result on all peers: " +
	"it must not depend on the rank or the clock, and a counter that it follows must be in the state (Ring.Keep)")

// judgePlaces makes the peers leave whose programs differ, if that is why the last ring has broken.
func (l *lockstep) judgePlaces(ctx context.Context, gen *generation, all []status) error {
	m := l.m
	m.mismatch.Store(nil) // the turns resolve it, if it is no fault

	isMember := func(s status) bool { return s.WasShared && s.Standing != nil }
	mayDiffer := func(s status) bool { return isMember(s) && s.Standing.IsOptional }
	members := slices.DeleteFunc(slices.Clone(all), func(s status) bool { return !isMember(s) })
	if !slices.ContainsFunc(members, func(s status) bool { return s.Clash != "" }) || slices.ContainsFunc(all, mayDiffer) {
		return nil
	}

	// The peers have parted at the earliest place. Those beyond it have all left that exchange out.
	parted := slices.MinFunc(members, func(a, b status) int { return a.Standing.compare(b.Standing.Place) }).Standing.Place
	kinds := kindsOf(all, isMember, func(a, b status) bool {
		isBeyondA, isBeyondB := a.Standing.compare(parted) > 0, b.Standing.compare(parted) > 0
		return isBeyondA == isBeyondB && (isBeyondA || a.Standing.Kind == b.Standing.Kind)
	})

	m.standings = standingsOf(all, gen.rank)
	verdict := m.standings.judge(kinds)
	if verdict.prevailing >= 0 && len(verdict.leavers) == 0 {
		return nil
	}

	cause := fmt.Errorf("%w. They have parted in batch %d of call %d", errOtherExchanges, parted.Batch, parted.Call)
	var err error = incompatible{cause}
	if verdict.prevailing >= 0 {
		err = m.enforce(verdict, func(int) error { return cause })
	}
	return endJudged(ctx, gen, err)
}

// errGoesOn is the error of a process that has missed the reason to stop.
var errGoesOn = errors.New("elastic: a peer that has joined later goes on training where the others have stopped. " +
	"The variables by which a program stops early, such as the best loss and the patience, must be in the state (Ring.Keep)")

// judgeEnd makes the peers leave that have begun a call which the senior peers do not make. They would otherwise count as the
// furthest, and the run would follow them.
func (l *lockstep) judgeEnd(ctx context.Context, gen *generation, all []status) error {
	isMember := func(s status) bool { return s.WasShared && s.Standing != nil }
	hasClash := slices.ContainsFunc(all, func(s status) bool { return isMember(s) && s.Clash != "" })
	ranked := standingsOf(all, gen.rank)
	seniors := ranked.seniors(kindsOf(all, isMember, func(_, _ status) bool { return true }))

	last := 0
	for _, rank := range seniors {
		if s := all[rank]; !s.Stopped && !(s.Summing && hasClash) {
			return nil
		}
		last = max(last, all[rank].Standing.Call)
	}

	verdict := ranked.judge(kindsOf(all, isMember, func(a, b status) bool { return (a.Standing.Call > last) == (b.Standing.Call > last) }))
	if len(verdict.leavers) == 0 {
		return nil
	}
	l.m.standings = ranked
	l.m.mismatch.Store(nil)
	return endJudged(ctx, gen, l.m.enforce(verdict, func(int) error { return errGoesOn }))
}

// endJudged lets all peers reach the same verdict, and ends the ring of those that go on.
func endJudged(ctx context.Context, gen *generation, err error) error {
	lastBarrier(ctx, gen.comm)
	if errors.Is(err, ring.ErrBroken) {
		gen.comm.Close()
	}
	return err
}
