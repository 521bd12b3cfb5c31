package launcher

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/jobs"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/life"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/network"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/paths"
)

// The address of a host that is added while the job runs. The agents of the running hosts take part in its measurement.

// A lateChoice is the result of that measurement for one of the running hosts.
type lateChoice struct {
	network.Choice
	conn    *agent.Conn
	allowed []paths.Address
}

// runningHosts returns the hosts that can measure. One for which no address was chosen is measured too: a run that
// began on one host had no other to measure against.
func (sc *scheduler) runningHosts() (all []network.Host) {
	for _, h := range sc.hosts {
		if h.conn == nil || h.gone || h.catchingUp {
			continue
		}

		running := network.Host{Conn: h.conn, InUse: h.conn.At.IP}
		isUsersChoice := h.conn.IsOrigin && sc.opts.own != ownAddress{}
		if !running.InUse.IsValid() && !isUsersChoice {
			running.Addresses, _ = network.Allowed(h.conn, nil, sc.opts.network) // after an error there are none
		}
		all = append(all, running)
	}
	return all
}

// chooseLateAddress chooses the address of a new connection, outside the event loop. entry is the host's in the charter,
// and others come from runningHosts. It returns the choices for those of them that were measured too.
func (sc *scheduler) chooseLateAddress(c *agent.Conn, entry jobs.Host, others []network.Host) (running []lateChoice) {
	allowed, _ := network.Allowed(c, nil, sc.opts.network) // lateHost has reported an error
	hasOldAddress := slices.ContainsFunc(allowed, func(a paths.Address) bool { return a.IP == entry.At.IP })
	if entry.Machine != "" && (hasOldAddress || !entry.At.IP.IsValid()) {
		return nil // it has only reconnected, and its workers may still listen there
	}

	// Without a choice, the agent takes the address that routes to the other hosts, which -network may not allow.
	if !sc.opts.network.Empty() && len(allowed) > 0 {
		c.Use(allowed[0], allowed)
	}
	if len(allowed) < 2 || len(others) == 0 {
		return nil
	}

	all := append(others, network.Host{Conn: c, Addresses: allowed, Port: sc.opts.port})
	sc.measuring.Lock()
	choices := network.Choose(sc.ctx, all)
	sc.measuring.Unlock()
	if sc.ctx.Err() != nil {
		return nil
	}

	for i, choice := range choices {
		switch {
		case choice.Err != nil:
			sc.out.Note("measuring the network to host %s: %v", c.Host.Name, choice.Err)
		case all[i].Conn != c:
			running = append(running, lateChoice{choice, all[i].Conn, all[i].Addresses})
		case choice.IsReached():
			c.Use(choice.Address, allowed)
			tellFaults(sc.out, choice)
			sc.out.Note("host %s is reached at %s", c.Host.Name, choice)
		default:
			sc.out.Note("no other host reaches host %s, so its networks are not measured: %s", c.Host.Name, choice.Failures())
		}
	}
	return running
}

// readdress gives running hosts the addresses that were chosen for them. Their running workers follow in moveWorkers.
func (sc *scheduler) readdress(choices []lateChoice) {
	for _, choice := range choices {
		c := choice.conn
		present := sc.listensAt(c)
		i := slices.IndexFunc(choice.allowed, func(a paths.Address) bool { return a.IP == present })
		switch {
		case c.At.IP.IsValid(), !choice.IsReached(), i < 0:
		case choice.Beats(present):
			c.Use(choice.Address, choice.allowed)
			sc.planMove(choice, choice.allowed[i])
		default:
			c.Use(choice.allowed[i], choice.allowed)
		}
	}
}

// planMove notes that the running workers of a host are to move, unless they are ranks of a script for torchrun: those
// cannot leave and return.
func (sc *scheduler) planMove(choice lateChoice, from paths.Address) {
	began := fmt.Sprintf("the workers of host %s started before the networks could be measured", choice.conn.Host.Name)
	if sc.run.Fixed || sc.run.Resizes {
		sc.out.Note("%s, and stay at %s; its later workers use the better %s. -network avoids this", began, from, choice.Choice)
		return
	}

	sc.out.Note("%s; they move from %s to the better %s", began, from, choice.Choice)
	sc.moving = append(sc.moving, choice.conn)
}

// moveWorkers asks the workers at a worse address to join again at their host's new one. It is called when all peers of
// the newest view have the state, and waits until those of other hosts can carry the run meanwhile.
func (sc *scheduler) moveWorkers() {
	var moving []*worker
	staying := 0
	for _, id := range sc.views.newest() {
		if w := sc.workerOfPeer(id); w != nil && slices.Contains(sc.moving, w.conn) {
			moving = append(moving, w)
		} else {
			staying++
		}
	}
	if len(moving) == 0 || staying < max(sc.opts.worker.MinSize, 1) {
		return
	}

	sc.moving = nil
	for _, w := range moving {
		if at, _ := netip.ParseAddrPort(w.Addr); at.Addr() != w.conn.At.IP { // otherwise it has started since
			w.conn.Send(agent.Request{Move: &agent.Move{Worker: sc.number(w), From: w.Addr, To: w.conn.At.IP}})
		}
	}
}

// listensAt returns the address at which the workers of a connection listen. It is invalid if none does.
func (p *pool) listensAt(c *agent.Conn) netip.Addr {
	for _, w := range p.workers {
		if at, err := netip.ParseAddrPort(w.Addr); err == nil && w.conn == c && w.State == life.Running {
			return at.Addr()
		}
	}
	return netip.Addr{}
}
