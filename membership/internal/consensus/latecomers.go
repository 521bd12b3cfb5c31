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
// it on to the others.
type latecomers struct {
	*member
	askedAt  map[int]int // tick of the last request, by seat
	interval int         // ticks between two requests of a latecomer; see crowd.go
	since    int         // tick at which the pause began
	counted  int         // number of latecomers at that tick; at first, of members
	pauses   int         // number of pauses that have ended with latecomers
}

const (
	membersPerTick = 32 // a pause has a tick for this many members
	fewLatecomers  = 64 // up to so many get the view after every pause
	slowPauses     = 16 // pauses that the view may take to reach half of the members
)

// begin clears the state for a new view. Its newcomers were told that so many of them wait.
func (l *latecomers) begin(crowd int) {
	*l = latecomers{member: l.member, interval: askAgain * slowdownFor(crowd), since: l.now, counted: l.view.size()}
}

// pause returns the length of a pause in ticks. In a crowd it is long enough for nearly all latecomers to ask.
func (l *latecomers) pause() int {
	return max(l.view.size()/membersPerTick, l.interval-askAgain)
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
	if len(l.askedAt) == 0 || l.now-l.since <= l.pause() {
		return
	}

	// A newcomer that has stopped asking has received the view.
	maps.DeleteFunc(l.askedAt, func(_, at int) bool { return l.now-at > l.interval })
	seats := slices.Sorted(maps.Keys(l.askedAt))
	if len(seats) == 0 {
		return
	}

	l.pauses++
	underWay := l.viewIsUnderWay(len(seats))
	l.since = l.now
	l.counted = len(seats)
	if underWay {
		return
	}

	// Each time another latecomer comes first, since one may be unable to pass the view on.
	first := l.pauses % len(seats)
	to := l.view.Members()[seats[first]]
	others := spansOf(slices.Delete(seats, first, first+1))
	v := l.view
	l.send(to, Message{Kind: kindDecided, Epoch: v.Epoch, View: &v, Subtree: others, whole: true})
	l.askedAt = nil
}

// viewIsUnderWay reports whether so many latecomers are more likely behind slow links than behind a lost
// message. A second copy would then only add to the load of those links.
func (l *latecomers) viewIsUnderWay(latecomers int) bool {
	switch {
	case latecomers <= fewLatecomers:
		return false
	case 2*latecomers > l.view.size(): // most members are leaves of the tree, which it reaches last
		return l.pauses%slowPauses != 0
	}
	return latecomers < l.counted-l.counted/8 // their number is still falling
}
