package consensus

import (
	"cmp"
	"maps"
	"slices"
)

// Links that do not open. Votes need only a majority, but a ring needs all of its links. Where one is broken, both ends
// go on voting, and no ring of theirs ever opens. So each promise names the peers that its sender could not reach, and the
// proposer leaves out one end of each such link.
//
// This only changes which view is proposed, so it cannot lead to two groups.

// A link is a pair of peers, of which From reports that it cannot reach To.
type link struct {
	From, To string
}

// reportLinks adds this peer's broken links to its promise, and whether it lacks the group's state.
func (p *proposer) reportLinks(promise *Message) {
	if p.unreached == nil {
		return
	}

	others, hasState := p.unreached(p.view.Epoch)
	for _, id := range others {
		promise.Broken = append(promise.Broken, link{p.self.ID, id})
	}
	if !hasState {
		promise.Stateless = []string{p.self.ID}
	}
}

// hasState reports whether this peer has the group's state, as far as the caller says.
func (p *proposer) hasState() bool {
	if p.unreached == nil {
		return true
	}
	_, hasState := p.unreached(p.view.Epoch)
	return hasState
}

// stateless returns the members that have promised, and lack the state.
func (p *proposer) stateless() ids {
	all := ids{}
	for _, m := range p.proposal.promises {
		for _, id := range m.Stateless {
			all[id] = true
		}
	}
	return all
}

// mayLoseState reports whether only newcomers have promised, while a peer that may have the state is merely silent. A view
// without that peer could only fail.
func (p *proposer) mayLoseState() bool {
	our := p.proposal
	stateless := p.stateless()
	isSilent := func(m Peer) bool { return !m.Witness && !p.gaveUp[m.ID] }
	keepsState := func(m Peer) bool { return our.have[m.ID] && !stateless[m.ID] && !p.dead[m.ID] }
	return !slices.ContainsFunc(p.view.Peers, keepsState) && slices.ContainsFunc(p.awaited(our.have), isSilent)
}

// joinLinks returns the links of both lists, each once.
func joinLinks(a, b []link) []link {
	if len(b) == 0 {
		return a
	}
	all := slices.Concat(a, b)
	slices.SortFunc(all, func(k, l link) int { return cmp.Or(cmp.Compare(k.From, l.From), cmp.Compare(k.To, l.To)) })
	return slices.Compact(all)
}

// avoidBrokenLinks removes peers from stay until no broken link has both ends in it.
//
// A peer with the state never makes room for one without it. So the state survives, and a peer that tries in vain to
// return displaces nobody.
func (p *proposer) avoidBrokenLinks(stay ids) {
	var broken []link
	for _, m := range p.proposal.promises {
		broken = joinLinks(broken, m.Broken)
	}
	if len(broken) == 0 {
		return
	}

	hosts := map[string]string{}
	for _, peer := range p.view.Peers {
		hosts[peer.ID] = peer.ID
		if p.near != nil {
			hosts[peer.ID] = cmp.Or(p.near(peer.Meta), peer.ID)
		}
	}
	c := cover{view: p.view, hosts: hosts, stay: stay}

	stateless := p.stateless()
	hasStatelessEnd := func(l link) bool { return stateless[l.From] || stateless[l.To] }
	c.leaveOutFewest(slices.DeleteFunc(slices.Clone(broken), hasStatelessEnd))
	for _, l := range c.remaining(broken) {
		switch {
		case !stateless[l.From]:
			delete(stay, l.To)
		case !stateless[l.To]:
			delete(stay, l.From)
		}
	}
	c.leaveOutFewest(broken)
}

// A cover chooses the ends of broken links that are left out.
type cover struct {
	view  View
	hosts map[string]string // by the ID of a peer
	stay  ids
}

// remaining returns the links between peers of two hosts that both stay.
func (c cover) remaining(links []link) []link {
	return slices.DeleteFunc(slices.Clone(links), func(l link) bool {
		from, to := c.hosts[l.From], c.hosts[l.To]
		return !c.stay[l.From] || !c.stay[l.To] || from == "" || to == "" || from == to
	})
}

// leaveOutFewest repeatedly takes the host that removes the most links for each peer that it loses, and leaves out its
// ends. Networks fail between hosts, so ends that were chosen one by one would only meet again in the next ring.
func (c cover) leaveOutFewest(links []link) {
	for links = c.remaining(links); len(links) > 0; links = c.remaining(links) {
		choices := map[string]*choice{}
		for _, l := range links {
			for _, id := range []string{l.From, l.To} {
				host := c.hosts[id]
				if choices[host] == nil {
					choices[host] = &choice{ends: ids{}}
				}
				choices[host].add(id, c.view.seat(id))
			}
		}

		best := slices.MaxFunc(slices.Collect(maps.Values(choices)), compareChoices)
		for id := range best.ends {
			delete(c.stay, id)
		}
	}
}

// A choice is the ends of broken links on one host.
type choice struct {
	ends     ids
	links    int
	lastSeat int
}

func (c *choice) add(id string, seat int) {
	c.ends[id] = true
	c.links++
	c.lastSeat = max(c.lastSeat, seat)
}

// compareChoices compares the links for each end. Of equal choices the later one in the ring is the greater.
func compareChoices(a, b *choice) int {
	return cmp.Or(cmp.Compare(a.links*len(b.ends), b.links*len(a.ends)), cmp.Compare(a.lastSeat, b.lastSeat))
}
