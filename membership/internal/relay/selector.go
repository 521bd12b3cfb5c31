package relay

import (
	"cmp"
	"hash/fnv"
	"io"
	"slices"
	"time"
)

// A selector decides for the pool which members are the relays of this peer: up to three, on
// different hosts if possible, and with a backoff for those that could not be reached. It has no
// clock and no socket: it is told the time since some beginning, and what became of each
// connection.
type selector struct {
	self    string
	members map[string]*candidate
}

const (
	// wantedConns is to how many members a peer keeps connections, if there are so many: the loss of
	// one costs nothing then.
	wantedConns = 3
	maxDials    = 8 // whom it tries at a time while it has no connection

	firstBackoff  = 250 * time.Millisecond // after a member could not be reached, twice as long each time
	urgentBackoff = time.Second            // at most, while there is no connection
	maxBackoff    = 30 * time.Second       // at most
)

// A candidate is a member that can be dialed.
type candidate struct {
	id, host string
	order    uint64 // breaks ties, differently for each peer
	known    bool   // it was among the last candidates
	state    state
	misses   int           // failures since it was reached last
	lostAt   time.Duration // when it was given up last…
	backoff  time.Duration // …and for how long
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

// setCandidates says which members can be dialed, as hosts by ID. Any other is not tried again when
// its connection ends.
func (s *selector) setCandidates(hosts map[string]string) {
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
		m.host, m.known = host, true
	}
}

// next returns to whom connections are to be opened now, and whose are to be closed.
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
	for _, m := range s.idle(now, steady) {
		fresh := hosts[m.host] == 0
		switch {
		case steady == 0 && all < maxDials: // the first to answer is the best
		case all < wantedConns && (fresh || !s.elsewhere(now, steady, hosts)):
		case all == wantedConns && fresh && len(hosts) < wantedConns: // members of one host die together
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

// idle returns the members without a connection that may be tried, the likeliest first.
func (s *selector) idle(now time.Duration, steady int) (all []*candidate) {
	for _, m := range s.members {
		if m.known && m.state == none && now >= m.due(steady) {
			all = append(all, m)
		}
	}
	slices.SortFunc(all, func(a, b *candidate) int { return cmp.Or(a.misses-b.misses, cmp.Compare(a.order, b.order)) })
	return all
}

// due returns when a member may be tried again: soon, if there is no connection at all.
func (m *candidate) due(steady int) time.Duration {
	if steady == 0 {
		return m.lostAt + min(m.backoff, urgentBackoff)
	}
	return m.lostAt + m.backoff
}

// elsewhere reports whether a member of a host without a connection may be tried.
func (s *selector) elsewhere(now time.Duration, steady int, hosts map[string]int) bool {
	return slices.ContainsFunc(s.idle(now, steady), func(m *candidate) bool { return hosts[m.host] == 0 })
}

// surplus returns the member whose connection is missed least: of the host that has most.
func (s *selector) surplus(hosts map[string]int) (least *candidate) {
	for _, m := range s.members {
		if m.state != open {
			continue
		}
		if least == nil || cmp.Or(hosts[m.host]-hosts[least.host], cmp.Compare(m.order, least.order)) > 0 {
			least = m
		}
	}
	return least
}

// opened says that there is a connection. It may be said more than once.
func (s *selector) opened(id string) {
	if m := s.members[id]; m != nil && m.state != closing {
		m.state, m.misses, m.backoff = open, 0, 0
	}
}

// lost says that a connection has ended, or that there was no getting through.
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
