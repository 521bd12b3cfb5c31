package elastic

import (
	"context"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/ring"
)

// This file decides which peers leave when programs differ in a way that a copy of the state would not repair.
//
// The senior peers define the run: the owner's before guests, and among these the ones that joined first. If more than half
// of them agree, all peers that differ from that majority leave. Otherwise all peers fail. So a program that computes
// something else on each peer is refused, and no number of newcomers can outvote a single earlier peer.

// standings has the peers of the last status exchange, by rank.
type standings struct {
	ids         []string
	seniorities []seniority
	// rank is that of this peer.
	rank int

	architectures []architecture
	// needsState marks the ranks that lacked the group's state. It is nil until the peers have a plan.
	needsState []bool
}

func standingsOf(all []status, rank int) standings {
	s := standings{rank: rank}
	for _, each := range all {
		// Verified is left out: newcomers that agree with each other can take that mark from an earlier peer.
		standing := seniority{Joined: each.Joined, guest: each.guest}
		if !each.HasState {
			standing.Joined = math.MaxUint64
		}
		s.ids = append(s.ids, each.ID)
		s.seniorities = append(s.seniorities, standing)
		s.architectures = append(s.architectures, each.architecture())
	}
	return s
}

// A ruling is the result of comparing the peers.
type ruling struct {
	// prevailing is the rank of a senior peer that stays, or -1 if the senior peers have no majority.
	prevailing int
	// leavers are the ranks that differ from that peer.
	leavers []int
	// outcome names both, for messages. It is empty without leavers.
	outcome string
}

// These kinds are for peers that cannot be compared. They never leave.
const (
	// abstains is the kind of a peer that has nothing to compare.
	abstains = -1
	// undecided is the kind of a peer whose value is not known yet. It keeps its vote, so its juniors cannot prevail.
	undecided = math.MinInt
)

// judge returns the ruling on peers of these kinds; see Guide.Judge.
func (s standings) judge(kinds []int) ruling {
	v := ruling{prevailing: -1}
	seniors := s.seniors(kinds)
	votes := map[int]int{}
	for _, rank := range seniors {
		votes[kinds[rank]]++
	}
	first := slices.IndexFunc(seniors, func(rank int) bool { return kinds[rank] >= 0 && 2*votes[kinds[rank]] > len(seniors) })
	if first < 0 {
		return v
	}

	v.prevailing = seniors[first]
	var names []string
	for rank, kind := range kinds {
		if kind >= 0 && kind != kinds[v.prevailing] {
			v.leavers = append(v.leavers, rank)
			names = append(names, s.ids[rank])
		}
	}
	if len(names) > 0 {
		v.outcome = fmt.Sprintf("The run continues without %s, which must have the same program, options and data as %s", strings.Join(names, ", "), s.ids[v.prevailing])
	}
	return v
}

// seniors returns the ranks that have a vote, and that no other such rank outranks.
func (s standings) seniors(kinds []int) (ranks []int) {
	for rank, kind := range kinds {
		own := &s.seniorities[rank]
		switch {
		case kind < 0 && kind != undecided:
		case len(ranks) == 0 || own.outranks(&s.seniorities[ranks[0]]):
			ranks = []int{rank}
		case !s.seniorities[ranks[0]].outranks(own):
			ranks = append(ranks, rank)
		}
	}
	return ranks
}

// kindsAgainstState returns the kinds for a peer that disagrees with the state that it has received. The peers that had
// that state agree with it, and the others abstain.
func (s standings) kindsAgainstState() []int {
	kinds := make([]int, len(s.ids))
	for rank, needs := range s.needsState {
		if needs {
			kinds[rank] = abstains
		}
	}
	kinds[s.rank] = 1
	return kinds
}

// kindsOf returns a kind for each value. Values for which counts is false abstain.
func kindsOf[T any](values []T, counts func(T) bool, alike func(a, b T) bool) []int {
	kinds := slices.Repeat([]int{abstains}, len(values))
	var examples []T
	for rank, value := range values {
		if !counts(value) {
			continue
		}

		kinds[rank] = slices.IndexFunc(examples, func(example T) bool { return alike(example, value) })
		if kinds[rank] < 0 {
			kinds[rank] = len(examples)
			examples = append(examples, value)
		}
	}
	return kinds
}

// kindsOfTexts is kindsOf for texts that must be equal. An empty text abstains.
func kindsOfTexts(texts []string) []int {
	return kindsOf(texts, func(text string) bool { return text != "" }, func(a, b string) bool { return a == b })
}

// dismissUnlike makes the peers leave whose description of a subject differs from that of the run. On the others it returns
// an error that wraps ring.ErrBroken. It returns nil if no peer differs, or none prevails.
func (m *member) dismissUnlike(ctx context.Context, gen *generation, subject string, descriptions []string) error {
	s := m.standings
	v := s.judge(kindsOfTexts(descriptions))
	if len(v.leavers) == 0 {
		return nil
	}

	lastBarrier(ctx, gen.comm)
	defer gen.comm.Close()
	return m.enforce(v, func(rank int) error {
		return fmt.Errorf("elastic: %s %s on %s, but %s on %s", subject, descriptions[rank], s.ids[rank], descriptions[v.prevailing], s.ids[v.prevailing])
	})
}

// enforce returns this peer's error for a ruling with leavers. difference describes how one of these differs.
func (m *member) enforce(v ruling, difference func(rank int) error) error {
	rank := m.standings.rank
	if slices.Contains(v.leavers, rank) {
		return incompatible{fmt.Errorf("%w. %s", difference(rank), v.outcome)}
	}

	text := fmt.Sprintf("%v. %s", difference(v.leavers[0]), v.outcome)
	if rank == v.prevailing {
		m.cfg.Logger.Warn(text)
	}
	return fmt.Errorf("%w: %s", ring.ErrBroken, text)
}
