package relay

import (
	"cmp"
	"hash/fnv"
	"io"
	"slices"
	"time"
)

// A selector chooses the relays of a peer behind a NAT: the members to which it keeps connections,
// and which forward its traffic. It picks up to three, on different hosts if possible, and backs off
// from unreachable ones. It does no I/O: the pool (pool.go), which owns the connections, calls next
// with the elapsed time, and reports the outcomes with opened and lost. A neighbour, a peer behind the
// same NAT, may be one of the three; but it reaches no other site, so it is no substitute for a relay.
type selector struct {
	self    string
	members map[string]*candidate
}

const (
	// wantedConns is the number of relays to keep, so that losing one causes no interruption.
	wantedConns = 3
	maxDials    = 8 // concurrent dials while there is no relay

	firstBackoff  = 250 * time.Millisecond // after a failed dial; doubles each time
	urgentBackoff = time.Second            // at most, while there is no relay
	maxBackoff    = 30 * time.Second       // at most
)

// A candidate is a member that can be dialed.
type candidate struct {
	id, host string
	order    uint64 // breaks ties, differently for each peer
	known    bool   // it was among the last candidates
	near     bool   // it is a neighbour
	state    state
	misses   int           // failed dials in a row
	lostAt   time.Duration // time of the last failure or disconnect
	backoff  time.Duration // delay from then until the next attempt
}

// A state is that of the connection to a candidate.
type state int

const (
	none state = iota
	opening
	open
	closing // it is one too many
)

func newSelector(self string) *selector {
	return &selector{self: self, members: make(map[string]*candidate)}
}

// setCandidates sets the dialable members, as a map from ID to host, and which are neighbours. Any
// other member is forgotten when its connection ends.
func (s *selector) setCandidates(hosts map[string]string, near map[string]bool) {
	for id, m := range s.members {
		if m.known = hosts[id] != ""; !m.known && m.state == none {
			delete(s.members, id)
		}
	}
	for id, host := range hosts {
		m := s.members[id]
		if m == nil {
			h := fnv.New64a()
			io.WriteString(h, s.self+"\x00"+id)
			m = &candidate{id: id, order: h.Sum64()}
			s.members[id] = m
		}
		m.host, m.near, m.known = host, near[id], true
	}
}

// next returns the IDs of the members to dial now, and of those to disconnect.
func (s *selector) next(now time.Duration) (dial, drop []string) {
	hosts := make(map[string]int) // connections to each
	all, steady := 0, 0
	for _, m := range s.members {
		if m.state == opening || m.state == open {
			hosts[m.host]++
			all++
		}
		if m.state == open {
			steady++
		}
	}
	relays := s.relays()
	for _, m := range s.idle(now, relays) {
		fresh := hosts[m.host] == 0
		// Dial m in any of these three cases.
		switch {
		case relays == 0 && !m.near && all < maxDials: // no relay yet: race several, and keep the first to answer
		case all < wantedConns && (fresh || !s.otherHostIdle(now, relays, hosts)): // too few: prefer a new host
		case all == wantedConns && fresh && len(hosts) < wantedConns: // add a host: members of one die together
		default:
			continue
		}
		m.state = opening
		hosts[m.host]++
		all++
		dial = append(dial, m.id)
	}
	for ; steady > wantedConns; steady-- {
		m := s.surplus(hosts)
		m.state = closing
		hosts[m.host]--
		drop = append(drop, m.id)
	}
	return dial, drop
}

// relays counts the open connections to members that are not neighbours.
func (s *selector) relays() (n int) {
	for _, m := range s.members {
		if m.state == open && !m.near {
			n++
		}
	}
	return n
}

// idle returns the unconnected members whose backoff has passed, those with the fewest failures first.
func (s *selector) idle(now time.Duration, relays int) (all []*candidate) {
	for _, m := range s.members {
		if m.known && m.state == none && now >= m.due(relays) {
			all = append(all, m)
		}
	}
	slices.SortFunc(all, func(a, b *candidate) int { return cmp.Or(a.misses-b.misses, cmp.Compare(a.order, b.order)) })
	return all
}

// due returns when a member may be tried again: soon, if it could be the only relay.
func (m *candidate) due(relays int) time.Duration {
	if relays == 0 && !m.near {
		return m.lostAt + min(m.backoff, urgentBackoff)
	}
	return m.lostAt + m.backoff
}

// otherHostIdle reports whether an idle member is on a host to which there is no connection.
func (s *selector) otherHostIdle(now time.Duration, relays int, hosts map[string]int) bool {
	return slices.ContainsFunc(s.idle(now, relays), func(m *candidate) bool { return hosts[m.host] == 0 })
}

// surplus returns the connection to close first: one to the host that has the most, and never
// that to the only relay.
func (s *selector) surplus(hosts map[string]int) (least *candidate) {
	for _, m := range s.members {
		if m.state != open || !m.near && s.relays() == 1 {
			continue
		}
		if least == nil || cmp.Or(hosts[m.host]-hosts[least.host], cmp.Compare(m.order, least.order)) > 0 {
			least = m
		}
	}
	return least
}

// opened records that a connection is open. It is idempotent.
func (s *selector) opened(id string) {
	if m := s.members[id]; m != nil && m.state != closing {
		m.state, m.misses, m.backoff = open, 0, 0
	}
}

// lost records that a connection has ended, or that a dial has failed.
func (s *selector) lost(id string, now time.Duration) {
	m := s.members[id]
	if m == nil {
		return
	}
	switch m.state {
	case opening:
		m.backoff = min(firstBackoff<<min(m.misses, 10), maxBackoff)
		m.misses++
	case closing:
		m.backoff = maxBackoff
	}
	m.lostAt = now
	m.state = none
	if !m.known {
		delete(s.members, id)
	}
}
