package agent

import (
	"slices"
	"time"
)

// A leadership decides who replaces the workers of one host, and whether a connection that ends takes them along.
// It has no clock and does no I/O.
//
// Any number of launchers may follow an agent. Of those that it hears, the one with the greatest term leads, and only that
// one may start newcomers. If none leads, the agent's keeper does. Since the agent alone decides this, the hosts need no
// agreement, and launchers on both sides of a partition never fill the same slot.
type leadership struct {
	contacts []*contact
	unheard  time.Duration // for how long all launchers have been silent or absent
	isLeased bool          // see jobs.Rules.Lease

	// barred is the term of a launcher that counts as silent, whatever it sends; see batchJob.
	barred uint64
}

// A contact is one connection to a launcher.
type contact struct {
	term    uint64 // greater for a later launcher; 0 for one that never leads
	isLocal bool   // no network lies between
	fresh   bool   // it was heard since the last beat
	silence time.Duration
}

// aloneAfter is the silence after which a launcher no longer leads.
const aloneAfter = 5 * time.Second

// join adds a connection. It returns the same launcher's earlier connection, if that has not ended.
func (l *leadership) join(c *contact) (earlier *contact) {
	for _, other := range l.contacts {
		if other.term == c.term && c.term > 0 {
			earlier = other
		}
	}
	l.contacts = append(l.contacts, c)
	l.heard(c)
	return earlier
}

// heard notes a request.
func (l *leadership) heard(c *contact) {
	c.fresh = true
	c.silence = 0
	l.unheard = 0
}

// beat notes that some time has passed in which the agent was running.
func (l *leadership) beat(d time.Duration) {
	l.unheard += d
	for _, c := range l.contacts {
		if c.fresh {
			l.unheard = 0
		} else {
			c.silence += d
		}
		c.fresh = false
	}
}

// leave removes a connection. It reports whether the last launcher has thereby ended, and not merely lost its network.
// isGone is set if the launcher has sent Request.Gone, or its mourner has. Without that, the connection may have been
// closed by anything on its way, such as a jump host.
func (l *leadership) leave(c *contact, isGone bool) (hasEnded bool) {
	l.contacts = slices.DeleteFunc(l.contacts, func(other *contact) bool { return other == c })

	switch {
	case slices.ContainsFunc(l.contacts, l.hears):
		return false
	case isGone, c.isLocal:
		return true
	case l.isBarred(c):
		return false
	}
	return l.isLeased
}

// leader returns the connection of the launcher that leads, or nil.
func (l *leadership) leader() (leader *contact) {
	for _, c := range l.contacts {
		if l.hears(c) && c.term > 0 && (leader == nil || c.term >= leader.term) {
			leader = c
		}
	}
	return leader
}

// hearsOther reports whether another launcher than this one is there, and could lead.
func (l *leadership) hearsOther(c *contact) bool {
	return slices.ContainsFunc(l.contacts, func(other *contact) bool { return other != c && other.term > 0 && l.hears(other) })
}

func (l *leadership) hears(c *contact) bool { return c.silence < aloneAfter && !l.isBarred(c) }

func (l *leadership) isBarred(c *contact) bool { return l.barred > 0 && c.term == l.barred }
