package launcher

import (
	"net/url"
	"slices"
	"sync"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/life"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
)

// Half of a view continues only with proof that the other half is dead. Peers get that from a refused connection, but
// nothing refuses at an address that a host has lost. So the launcher passes on what the agents have proven. A worker
// that it merely counts as lost may be alive, and is never reported.

// deaths is the launcher's state for that. Its zero value is ready for use.
type deaths struct {
	proven map[*worker]bool
	client *runs.Client
	// pending has the addresses to which a request is under way.
	pending sync.Map
}

// noteDeath records the death that an agent's event proves, if any.
func (p *pool) noteDeath(e agent.Event) {
	var dead *worker
	switch {
	case e.Kind == agent.EvDied:
		dead = p.workerOfPeer(e.ID)
	case e.Kind == agent.EvExited && e.End != nil:
		dead = p.workerOfPeer(e.End.ID)
	}
	if dead == nil {
		return
	}

	if p.deaths.proven == nil {
		p.deaths.proven = map[*worker]bool{}
	}
	p.deaths.proven[dead] = true
}

// reportDeaths sends the proofs to the peers that may be waiting for them. It must be called regularly.
func (p *pool) reportDeaths() {
	addrs := p.pausedAddrs()
	if len(addrs) == 0 {
		return
	}
	dead := p.deadMembers()
	if len(dead) == 0 {
		return
	}

	d := &p.deaths
	if d.client == nil {
		d.client = p.system.peers(p.cred)
	}
	path := "/dead?" + url.Values{"id": dead}.Encode()
	for _, addr := range addrs {
		if _, isPending := d.pending.LoadOrStore(addr, true); !isPending {
			p.background.Go(func() {
				defer d.pending.Delete(addr)
				_ = d.client.Post(p.ctx, addr, path) // the next call tries again
			})
		}
	}
}

// pausedAddrs returns the addresses of the paused peers of the newest view. If no worker is left in that view to report
// a pause, it returns some peers of other launchers.
func (p *pool) pausedAddrs() (addrs []string) {
	hasMember := false
	for _, id := range p.views.newest() {
		if w := p.workerOfPeer(id); w != nil && w.State == life.Running {
			hasMember = true
			if w.IsPaused() {
				addrs = append(addrs, w.Addr)
			}
		}
	}

	if !hasMember && p.views.others() {
		return sampleAddrs(p.joinAddrs())
	}
	return addrs
}

// deadMembers returns the IDs of the dead peers that may still be in the group. A newcomer may be in a view that no
// worker has reported.
func (p *pool) deadMembers() (ids []string) {
	for id := range p.views.index {
		if w := p.workerOfPeer(id); p.deaths.proven[w] && (p.views.has(id) || !w.Joined) {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}
