package launcher

import (
	"cmp"
	"os"
	"slices"
	"strconv"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/backoff"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
)

// The job's hosts and their slots (a slot is room for one worker). The event loop calls fill to start workers
// in vacant slots. The hosts change while the job runs: -hosts-from may add one, or remove one, whose workers
// are then drained; and a host may lose its agent, which is then restarted with backoff.

// A hostSlots is a host, with its agent and its slots.
type hostSlots struct {
	hosts.Host
	conn     *agent.Conn   // nil: there is no agent now
	dialing  bool          // an agent is being started, or a retry is scheduled
	failures backoff.Score // of its agents, and of attempts to start one
	slots    []*slot
	gone     bool   // removed from the list of -hosts-from
	trouble  string // the last connection error that was printed
	metrics  string // the last metrics address that was printed
	link

	formerSlots map[int]*slot   // by local rank; see slotAt
	results     []agent.Written // what its workers have written
}

// A slot is room on a host for one worker at a time. A replacement inherits the slot.
type slot struct {
	host     *hostSlots
	local    int  // its index on the host: LOCAL_RANK
	port     int  // where its worker listens, so that a replacement has the same address; 0: any
	taken    bool // by a running or scheduled worker, or held empty after many failures
	failures backoff.Score
	worker   *worker // the last one, which may only be scheduled; nil: none yet
	round    int     // is raised to void the timers that would replace that worker
}

func (h *hostSlots) add() *slot {
	s := &slot{host: h, local: len(h.slots)}
	h.slots = append(h.slots, s)
	return s
}

func (h *hostSlots) vacant() int {
	n := 0
	for _, s := range h.slots {
		if !s.taken {
			n++
		}
	}
	return n
}

// openHosts adds the hosts that the job begins with, and returns the slots of the first workers.
func (p *pool) openHosts() []*slot {
	for i, h := range p.opts.hosts {
		p.addHost(h).conn = p.conns[i]
	}
	all := make([]*slot, len(p.opts.place))
	for i, h := range p.opts.place {
		s := p.hosts[h].add()
		if p.opts.step != nil && p.opts.nodes == 0 { // the other tasks on this host have launchers of their own
			s.local, _ = strconv.Atoi(os.Getenv("SLURM_LOCALID"))
		}
		s.port = p.opts.portOf(s.local)
		if i == 0 {
			s.port = cmp.Or(p.opts.founderPort, s.port)
		}
		all[i] = s
	}
	for _, h := range p.opts.found { // slots that no worker has yet
		p.resize(h)
	}
	return all
}

// find returns a host that is still listed.
func (p *pool) find(name string) *hostSlots {
	for _, h := range p.hosts {
		if h.entry.Name == name && !h.gone {
			return h
		}
	}
	return nil
}

// resize sets a host's slots to the listed number, adding the host if it is new. It returns the removed slots.
func (p *pool) resize(listed hosts.Host) (lost []*slot) {
	h := p.find(listed.Name)
	if h == nil {
		h = p.addHost(listed)
	}
	for h.Slots = listed.Slots; len(h.slots) < h.Slots; {
		n := p.freeNumber(h)
		h.add().local = n
	}
	lost = h.slots[h.Slots:]
	h.slots = h.slots[:h.Slots]
	return lost
}

// freeNumber returns the smallest local index that is used neither by a slot of the host nor by a worker
// that still runs in a removed slot.
func (p *pool) freeNumber(h *hostSlots) int {
	used := map[int]bool{}
	for _, s := range h.slots {
		used[s.local] = true
	}
	for _, w := range p.workers {
		if w.slot.host == h && w.state == running {
			used[w.slot.local] = true
		}
	}
	n := 0
	for used[n] {
		n++
	}
	return n
}

// updateHosts applies a new list of hosts: new slots are filled, and workers in removed slots are drained.
func (j *job) updateHosts(all []hosts.Host) {
	if j.stopping() || j.over {
		return
	}
	for _, h := range j.hosts {
		if !h.gone && !slices.ContainsFunc(all, func(l hosts.Host) bool { return l.Name == h.entry.Name }) {
			h.gone = true
			j.drainSlots(h.slots, "host "+h.Name+" is no longer listed by -hosts-from")
			j.dismiss(h)
		}
	}
	for _, h := range all {
		if j.find(h.Name) == nil {
			j.out.Note("host %s is now listed by -hosts-from, with %s", h.Name, console.Count(h.Slots, "slot"))
		}
		j.drainSlots(j.resize(h), "host "+h.Name+" has fewer slots")
	}
	j.publishCharter()
	j.fill()
}

// drainSlots sends SIGTERM to the workers in the slots, and SIGKILL after the grace period.
func (j *job) drainSlots(from []*slot, why string) {
	var leave []int
	for i, w := range j.workers {
		switch {
		case !slices.Contains(from, w.slot):
		case w.state == due || w.state == waiting:
			w.state = dropped
		case w.state == running:
			w.ask(removed)
			leave = append(leave, i)
		}
	}
	if len(leave) == 0 {
		return
	}
	j.out.Note("%s: %s %s asked to leave", why, console.Workers(leave), console.Either(len(leave), "is", "are"))
	j.signal(syscall.SIGTERM, leave...)
	j.timers.after(j.grace(), func() { j.signal(syscall.SIGKILL, leave...) })
}

// dismiss closes the agent of a removed host, once its last worker has exited.
func (p *pool) dismiss(h *hostSlots) {
	if h.gone && h.conn != nil && !h.catchingUp && !slices.ContainsFunc(p.workers, func(w *worker) bool { return w.conn == h.conn && w.state == running }) {
		p.dropAgent(h.conn)
		h.conn = nil
	}
}

// dropAgent closes an agent that is lost or no longer needed.
func (p *pool) dropAgent(c *agent.Conn) {
	p.conns = slices.DeleteFunc(p.conns, func(other *agent.Conn) bool { return other == c })
	p.background.Go(c.Close)
}

// fill starts workers in vacant slots, up to the limit of the run, and agents on hosts that need one.
func (j *job) fill() {
	if !j.founded || j.stopping() || j.over || j.detached || j.fixed {
		return
	}
	if !j.isSettled() || j.isFollower() || time.Since(j.attachedAt) < attachPause {
		j.needsFill = true
		return
	}

	most := j.opts.n
	if j.opts.hostsFrom != "" || j.opts.sizes != nil {
		most = cmp.Or(j.opts.worker.Membership.Limit, hosts.MaxNodes)
	}
	room := most - j.count(waiting, due, running)
	for _, w := range j.workers {
		if j.isLeftOut(w) {
			room++
		}
	}

	for _, h := range j.hosts {
		switch {
		case h.gone, h.away, room <= 0, h.conn != nil && h.follows:
		case h.conn != nil:
			room -= j.occupy(h, room)
		case h.vacant() > 0:
			room -= h.vacant()
			if !h.dialing {
				h.dialing = true
				j.dial(h)
			}
		}
	}
}

// occupy starts at most room workers in the vacant slots of a host, and returns how many.
func (j *job) occupy(h *hostSlots, room int) (n int) {
	addrs := j.joinAddrs()
	for _, s := range h.slots {
		if s.taken || n >= room || len(addrs) == 0 {
			continue
		}
		for _, w := range j.workers { // lost with an earlier agent
			if w.slot == s && w.state == killed {
				w.replaced = true
			}
		}
		i := j.add(s)
		j.workers[i].newcomer = true
		j.start(i, addrs)
		n++
	}
	return n
}

// A newHost is the result of an attempt to start an agent.
type newHost struct {
	*hostSlots
	conn  *agent.Conn
	err   error
	began time.Time
}

// dial starts an agent in the background.
func (j *job) dial(h *hostSlots) {
	listed, entry := h.Host, h.entry
	began := time.Now()
	j.background.Go(func() {
		c, err := j.startAgent(j.ctx, listed, entry)
		select {
		case j.newAgents <- newHost{h, c, err, began}:
		case <-j.quit:
			if c != nil {
				c.Close()
			}
		}
	})
}

// agentArrived adds a newly started agent to the job, or schedules a retry. A listed host is retried for ever.
func (j *job) agentArrived(a newHost) {
	h := a.hostSlots
	h.dialing = false
	h.redialing = false
	if a.err != nil && h.away {
		j.redialFailed(h, a.began, a.err)
		return
	}
	if a.err != nil {
		wait := j.dialLater(h)
		if text := a.err.Error(); !h.gone && !j.stopping() && text != h.trouble {
			h.trouble = text
			j.out.Note("%s; retrying in %v, and for as long as the host is listed", text, console.Round(wait))
		}
		return
	}
	j.connected(h, a.conn)
}

// dialLater counts a failure of a host and schedules a retry. It returns the delay.
func (j *job) dialLater(h *hostSlots) time.Duration {
	now := time.Now()
	h.failures.Add(now)
	h.dialing = true
	wait := randomPause(h.failures.Count(now))
	j.timers.after(wait, func() {
		h.dialing = false
		j.fill()
	})
	return wait
}

// vacate removes an agent that is lost, and starts another later if its host is still needed.
func (j *job) vacate(h *hostSlots) {
	j.dropAgent(h.conn)
	h.conn = nil
	h.lasts = false
	for _, s := range h.slots {
		if s.awaitsReplacement() && s.worker.mayBeReplaced {
			s.taken = false
		}
	}

	if j.opts.restart > 0 && !h.gone && !j.stopping() && !j.over && j.founded && h.vacant() > 0 {
		j.out.Note("host %s: restarting its agent in %v", h.Name, console.Round(j.dialLater(h)))
	}
}
