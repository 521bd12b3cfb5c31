package consensus

import (
	"fmt"
	"testing"
)

// Each part of an Agreement can be tried by itself: all that it needs is a member.
func seated(names string, seat int) *member {
	all := peers(names)
	return &member{self: all[seat], few: maxDirect, view: View{Epoch: 2, Group: "g", Peers: all}, dead: ids{}, leaving: ids{}}
}

// said returns what a member has sent since the last time, and to whom.
func (a *member) said() (all []string) {
	for _, m := range a.out {
		all = append(all, fmt.Sprint(m.Kind, " ", m.To))
	}
	a.out = nil
	return all
}

func TestArrivals(t *testing.T) {
	for _, tt := range []struct {
		name string
		set  func(c *joinQueue)
		when int // tick from which the newcomer may come in
	}{
		{"at once, but for others who come now", func(*joinQueue) {}, settle},
		{"after a quarantine", func(c *joinQueue) { c.quarantineEnd = 50 }, 50},
		{"with its party", func(c *joinQueue) { c.party = 2 }, partyTime},
		{"when the ring stands", func(c *joinQueue) { c.rings = true }, formTime},
		{"never, where there is no room", func(c *joinQueue) { c.view.Limit = 2 }, -1},
	} {
		c := &joinQueue{member: seated("a b", 0), newcomers: map[string]newcomer{}}
		c.add(Peer{ID: "c"}, 1)
		tt.set(c)
		got := -1
		for ; c.now <= formTime && got < 0; c.now++ {
			if c.admits() {
				got = c.now
			}
		}
		if got != tt.when {
			t.Errorf("%s: tick %d, want %d", tt.name, got, tt.when)
		}
	}
}

// Who has accepted a view and hears no more asks the proposer, and then others.
func TestAcceptorInquires(t *testing.T) {
	v := &acceptor{member: seated("a b c d e", 1)}
	v.accept(Ballot{1, 0}, &View{Epoch: 3})
	var asked []string
	for ; v.now < 4*undecided; v.now++ {
		v.inquire()
		asked = append(asked, v.said()...)
	}
	if got := fmt.Sprint(asked); got != "[ask a ask c ask d]" {
		t.Errorf("it asks %s", got)
	}
}

// Of three the last may call a last stand, unless it was cut off.
func TestMourner(t *testing.T) {
	for _, stopped := range []bool{false, true} {
		m := &quorumLoss{member: seated("a b c", 2)}
		m.reset()
		if stopped {
			m.now += maxProofAge + 1
			m.expire(maxProofAge + 1)
		}
		m.dead = ids{"a": true}
		if m.countDead(); m.lostQuorum >= 0 {
			t.Fatal("two of three are a quorum")
		}
		m.dead["b"] = true
		m.countDead()
		at := m.now
		for m.now < at+3*listenTime && !m.mayStand() {
			m.now++
		}
		if got := m.now - at; stopped != m.pauses() || !stopped && got != listenTime {
			t.Errorf("stopped %t: it pauses %t, and stands after %d ticks", stopped, m.pauses(), got)
		}
	}
}

// TestDelegateKeepsItsParent checks that a retransmission through another member does not keep the
// answers from the first sender.
func TestDelegateKeepsItsParent(t *testing.T) {
	d := &fanout{member: seated("a b c d", 1)}
	promise := Message{Kind: kindPromise, From: "c", Ballot: Ballot{1, 0}}
	for _, parent := range []string{"a", "d"} {
		d.respond(Message{Kind: kindPrepare, From: parent, Ballot: promise.Ballot, Subtree: []span{{2, 3}}}, promise)
	}
	d.said()

	d.gather(promise)
	if got := fmt.Sprint(d.said()); got != "[promise a promise d]" {
		t.Errorf("it sends %s, want a promise to both", got)
	}
}

// A delegate answers for those in its charge when it has heard of all of them.
func TestDelegate(t *testing.T) {
	d := &fanout{member: seated("a b c d", 1)}
	word := Message{Kind: kindPrepare, From: "a", Ballot: Ballot{1, 0}, Subtree: []span{{2, 4}}}
	d.respond(word, Message{Kind: kindPromise, Ballot: word.Ballot})
	if got := fmt.Sprint(d.said()); got != "[prepare c prepare d]" {
		t.Errorf("it says %s", got)
	}
	d.gather(Message{Kind: kindPromise, From: "c", Ballot: word.Ballot})
	if got := d.said(); got != nil {
		t.Errorf("it says %s before it has heard of d", got)
	}
	d.dead["d"] = true
	d.died("d")
	if len(d.out) != 1 || d.out[0].To != "a" || fmt.Sprint(d.out[0].Also, d.out[0].Dead) != "[[2 3]] [d]" {
		t.Errorf("it says %+v, want that c has promised and d is dead", d.out)
	}
}
