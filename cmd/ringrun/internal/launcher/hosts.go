package launcher

import (
	"cmp"
	"math/rand/v2"
	"os"
	"regexp"
	"slices"
	"strconv"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/life"
)

// The job's hosts and their slots (a slot is room for one worker). The event loop calls fill to start workers
// in vacant slots. The hosts change while the job runs: -hosts-from may add one, or remove one, whose workers
// are then drained; and a host may lose its agent, which is then restarted with backoff.

// A hostSlots is a host, with its agent and its slots.
type hostSlots struct {
	hosts.Host
	conn     *agent.Conn // nil: there is no agent now
	dialing  bool        // an agent is being started, or a retry is scheduled
	failures life.Score  // of its agents, and of attempts to start one
	slots    []*slot
	gone     bool     // removed from the list of -hosts-from
	troubles []string // the connection errors that were printed since it last answered
	metrics  string   // the last metrics address that was printed
	link

	formerSlots map[int]*slot   // by local rank; see slotAt
	results     []agent.Written // what its workers have written

	earlierResults []agent.Written // those of its earlier agents
}

// A slot is room on a host for one worker at a time. A replacement inherits the slot.
type slot struct {
	life.Slot
	host   *hostSlots
	local  int     // its index on the host: LOCAL_RANK
	port   int     // where its worker listens, so that a replacement has the same address; 0: any
	taken  bool    // by a running or scheduled worker, or held empty after many failures
	worker *worker // the last one, which may only be scheduled; nil: none yet
	round  int     // is raised to void the timers that would replace that worker
}

var numbers = regexp.MustCompile(`\d+`)

// noteTrouble records a connection error, and reports whether it is news. Other ports and times do not make it so.
func (h *hostSlots) noteTrouble(text string) (isNews bool) {
	text = numbers.ReplaceAllString(text, "")
	if slices.Contains(h.troubles, text) {
		return false
	}
	h.troubles = append(h.troubles, text)
	return true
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
		if w.slot.host == h && w.State == life.Running {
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
func (sc *scheduler) updateHosts(all []hosts.Host) {
	if sc.stopping() || sc.run.Over {
		return
	}
	for _, h := range sc.hosts {
		if !h.gone && !slices.ContainsFunc(all, func(l hosts.Host) bool { return l.Name == h.entry.Name }) {
			h.gone = true
			sc.drainSlots(h.slots, "host "+h.Name+" is no longer listed by -hosts-from")
			sc.dismiss(h)
		}
	}
	for _, h := range all {
		if sc.find(h.Name) == nil {
			sc.out.Note("host %s is now listed by -hosts-from, with %s", h.Name, console.Count(h.Slots, "slot"))
		}
		sc.drainSlots(sc.resize(h), "host "+h.Name+" has fewer slots")
	}
	sc.publishCharter()
	sc.fill()
}

// drainSlots sends SIGTERM to the workers in the slots, and SIGKILL after the grace period.
func (sc *scheduler) drainSlots(from []*slot, why string) {
	var leave []int
	for i, w := range sc.workers {
		switch {
		case !slices.Contains(from, w.slot):
		case w.State == life.Due || w.State == life.Waiting:
			w.State = life.Dropped
		case w.State == life.Running:
			w.Ask(life.Removed)
			leave = append(leave, i)
		}
	}
	if len(leave) == 0 {
		return
	}
	sc.out.Note("%s: %s %s asked to leave", why, console.Workers(leave), console.Either(len(leave), "is", "are"))
	sc.signal(syscall.SIGTERM, leave...)

	// If no peer stays, only a checkpoint keeps the steps.
	grace := sc.grace()
	if !slices.ContainsFunc(sc.workers, func(w *worker) bool { return w.State == life.Running && !slices.Contains(from, w.slot) }) {
		grace = sc.timeToSave()
	}
	sc.timers.after(grace, func() { sc.signal(syscall.SIGKILL, leave...) })
}

// dismiss closes the agent of a removed host, once its last worker has exited.
func (p *pool) dismiss(h *hostSlots) {
	if h.gone && h.conn != nil && !h.catchingUp && !slices.ContainsFunc(p.workers, func(w *worker) bool { return w.conn == h.conn && w.State == life.Running }) {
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
func (sc *scheduler) fill() {
	if !sc.run.TakesNewcomers() || sc.detached {
		return
	}
	if !sc.isSettled() || sc.isFollower() || time.Since(sc.attachedAt) < attachPause {
		sc.needsFill = true
		return
	}

	most := sc.opts.n
	if sc.opts.hostsFrom != "" || sc.opts.sizes != nil {
		most = cmp.Or(sc.opts.worker.Membership.Limit, hosts.MaxNodes)
	}
	room := most - sc.count(life.Waiting, life.Due, life.Running)
	for _, w := range sc.workers {
		if sc.isLeftOut(w) {
			room++
		}
	}

	for _, h := range sc.hosts {
		switch {
		case h.gone, h.away, room <= 0, h.conn != nil && h.follows:
		case h.conn != nil:
			room -= sc.occupy(h, room)
		case h.vacant() > 0:
			room -= h.vacant()
			if !h.dialing {
				h.dialing = true
				sc.dial(h)
			}
		}
	}
}

// occupy starts at most room workers in the vacant slots of a host, and returns how many.
func (sc *scheduler) occupy(h *hostSlots, room int) (n int) {
	addrs := sc.joinAddrs()
	for _, s := range h.slots {
		if s.taken || n >= room || len(addrs) == 0 {
			continue
		}
		for _, w := range sc.workers { // lost with an earlier agent
			if w.slot == s && w.State == life.Killed {
				w.replaced = true
			}
		}
		i := sc.add(s)
		sc.workers[i].Newcomer = true
		sc.starter.start(i, addrs)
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

	// running has the addresses that the measurement has found for hosts that were in the run already.
	running []lateChoice
}

// dial starts an agent in the background.
func (sc *scheduler) dial(h *hostSlots) {
	listed, entry := h.Host, h.entry
	began := time.Now()
	others := sc.runningHosts()
	sc.background.Go(func() {
		c, err := sc.startAgent(sc.ctx, listed, entry)
		var running []lateChoice
		if err == nil {
			running = sc.chooseLateAddress(c, entry, others)
		}
		select {
		case sc.newAgents <- newHost{h, c, err, began, running}:
		case <-sc.ctx.Done():
			if c != nil {
				c.Close()
			}
		}
	})
}

// dialLater counts a failure of a host and schedules a retry. It returns the delay.
func (sc *scheduler) dialLater(h *hostSlots) time.Duration {
	now := time.Now()
	h.failures.Add(now)
	h.dialing = true
	wait := life.Pause(h.failures.Count(now), rand.Float64())
	sc.timers.after(wait, func() {
		h.dialing = false
		sc.followRival()
		sc.fill()
	})
	return wait
}

// followRival counts the hosts that have lost their agent as away, if another launcher leads. That one starts workers
// there, of which this one must hear.
func (sc *scheduler) followRival() {
	if sc.term == 0 || !sc.isFollower() {
		return
	}

	for _, h := range sc.hosts {
		if h.conn == nil && !h.away && !h.dialing && !h.gone && h.entry.Machine != "" {
			h.away = true
			h.lasts = true
			h.triedAt = time.Time{}
		}
	}
}

// vacate removes an agent that is lost, and starts another later if its host is still needed.
func (sc *scheduler) vacate(h *hostSlots) {
	sc.dropAgent(h.conn)
	h.conn = nil
	h.lasts = false
	for _, s := range h.slots {
		if s.awaitsReplacement() && s.worker.MayBeReplaced() {
			s.taken = false
		}
	}

	if sc.opts.restart > 0 && !h.gone && !sc.stopping() && !sc.run.Over && sc.run.Founded && !sc.hasGivenUp() && h.vacant() > 0 {
		sc.out.Note("host %s: restarting its agent in %v", h.Name, console.Round(sc.dialLater(h)))
	}
}

// agentLost handles the end of a connection with which the agent ends too; why is the reason, for the user.
func (sc *scheduler) agentLost(h *hostSlots, why string) {
	sc.loseWorkers(h, why, true)
	sc.vacate(h)
}

// agentBegan handles EvBegan. The guard process or the kernel has killed the workers of the host's earlier agents.
func (sc *scheduler) agentBegan(h *hostSlots) {
	sc.loseWorkers(h, cmp.Or(h.lostWhy, "the agent was killed, or its host was restarted"), false)
	h.conn.Leaving = false
	for _, w := range sc.workers {
		if w.slot.host == h {
			w.exited = w.started
		}
	}
}

// loseWorkers counts the workers that a host has started as killed, and with all set also those that it was to start.
func (sc *scheduler) loseWorkers(h *hostSlots, why string, all bool) {
	// Free their slots, so that they are filled again if the host comes back.
	var gone []int
	for i, w := range sc.workers {
		if w.slot.host != h {
			continue
		}
		if w.Reason == life.Evicted && w.State > life.Running && w.slot.worker == w {
			w.slot.taken = false
		}
		if (w.State == life.Running || w.State == life.Waiting) && (w.started || all) {
			w.State = life.Killed
			w.slot.taken = false
			gone = append(gone, i)
		}
	}
	if len(gone) == 0 {
		return
	}

	h.lostWorkers = true
	sc.out.Note("lost the agent on host %s, and with it %s: %s", h.Name, console.Workers(gone), why)
	sc.notices.tellViews(false)
	if !sc.run.Founded && sc.workers[0].State == life.Killed {
		sc.shutdown.fail("worker 0, which starts the run, was lost before other workers could join it")
	}

	// A job with fixed ranks stops now. Any other job stops waiting for these workers.
	sc.shutdown.checkRanks()
	sc.starter.lowerExpected()
}
