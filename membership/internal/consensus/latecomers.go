package consensus

import (
	"maps"
	"slices"
)

// A latecomers is the set of newcomers that a large view has admitted, and that still send join
// requests because they have not received that view.
//
// A newcomer needs the whole view, whose size grows with the group. Answering each request would cost
// the member that all of them ask, usually the founder, bytes in proportion to the square of the
// group's size. Most requests need no answer, since the view is on its way down the tree. So a member
// collects the requests during a pause, and then sends the view once: to one latecomer, which passes
// it on to the others. Each pause is twice as long as the one before, in case the links are slow.
type latecomers struct {
	*member
	askedAt map[int]int // tick of the last request, by seat
	since   int         // tick at which the pause began
	rounds  int         // number of times that the view was sent
}

const (
	membersPerTick = 32 // the first pause has a tick for this many members
	mostDoublings  = 3  // limit on the number of times that the pause doubles
)

// begin clears the state for a new view.
func (l *latecomers) begin() {
	l.askedAt = nil
	l.since = l.now
	l.rounds = 0
}

// add records the join request of a member.
func (l *latecomers) add(id string) {
	if l.askedAt == nil {
		l.askedAt = make(map[int]int)
	}
	l.askedAt[l.view.seat(id)] = l.now
	l.serve()
}

// serve sends the view to the latecomers, if there are any and the pause is over.
func (l *latecomers) serve() {
	members := len(l.view.Peers) + len(l.view.Witnesses)
	pause := (1 + members/membersPerTick) << min(l.rounds, mostDoublings)
	if len(l.askedAt) == 0 || l.now-l.since < pause {
		return
	}

	// A newcomer that has stopped asking has received the view.
	maps.DeleteFunc(l.askedAt, func(_, at int) bool { return l.now-at > askAgain })
	seats := slices.Sorted(maps.Keys(l.askedAt))
	if len(seats) == 0 {
		return
	}

	// The rounds begin with different latecomers, since one may be unable to pass the view on.
	first := l.rounds % len(seats)
	to := l.view.Members()[seats[first]]
	others := spansOf(slices.Delete(seats, first, first+1))
	v := l.view
	l.send(to, Message{Kind: kindDecided, Epoch: v.Epoch, View: &v, Subtree: others, whole: true})

	l.askedAt = nil
	l.since = l.now
	l.rounds++
}
