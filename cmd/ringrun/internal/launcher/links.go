package launcher

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/jobs"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/life"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/slurm"
)

// The links to the agents. An agent outlives its connection, so a host that falls silent is only "away": its workers may
// be training. The launcher dials it again, and reads from its journal what has happened meanwhile. A launcher that
// attaches simply begins with all hosts away.
//
//	current ── connection ends ──▶ away ── dialed ──▶ catching up ── EvRole ──▶ current
//
// With -lease, or if the host cannot keep a journal, the workers end with the connection; see scheduler.agentLost.

// A link is the state of one host in this respect. Its zero value is that of a current host that this launcher leads.
type link struct {
	entry jobs.Host // in the charter

	away       bool
	catchingUp bool
	follows    bool // the agent, or another launcher, replaces the workers
	hasRival   bool // another launcher does
	hasCompany bool // another launcher is connected to it, in any role

	redialing bool      // an attempt to reconnect is under way
	dialedAt  time.Time // when the last one began
	attempts  int       // since the host was last current
	triedAt   time.Time // when the last attempt began that has failed; zero if none has since the connection ended
	lostWhy   string    // how the last connection has ended

	noJournal   string // why the host keeps no files for the job; "" if it does
	lasts       bool   // the agent outlives this connection
	isNewAgent  bool   // it was started by this connection
	lostWorkers bool   // its predecessor has died with workers
	toldStop    bool   // it knows that the job is being stopped

	// pool.workersMu guards these.
	cursor  uint64      // the number of the last event that was read
	numbers map[int]int // the index in pool.workers for the agent's number of each worker
	toldGap bool
}

// links keeps the connections to the agents.
type links struct {
	*pool
	notices   *notices
	shutdown  *shutdown
	starter   *starter
	scheduler *scheduler

	events  chan connEvent // from all agents to the event loop
	readers sync.WaitGroup // the goroutines that serve the connections

	hostLists chan []hosts.Host // each new list that the script of -hosts-from prints
	hostList  []hosts.Host      // the last one, if it is not applied yet
}

const (
	linkTick           = 500 * time.Millisecond
	redialPause        = 2 * time.Second
	longestRedialPause = 15 * time.Second

	// slowDial is for how long decisions wait for an attempt to reconnect. srun may wait minutes for a dead node.
	slowDial = 20 * time.Second

	// farewellTime is how long a job that has finished or is being stopped tries to reach a host that was training.
	farewellTime = 30 * time.Second

	defaultGiveUp = "10m"
)

// listen opens the connection to a host's agent, and starts the goroutines that read its events and send heartbeats.
func (l *links) listen(h *hostSlots) {
	c := h.conn
	h.lostWorkers = false
	c.Open(l.opening(h))
	l.readers.Go(func() { c.Read(func(e agent.Event) { l.forward(h, c, e) }) })
	l.readers.Go(func() { c.Beat(l.opts.lease, l.out.Note) })
}

func (l *links) opening(h *hostSlots) agent.Open {
	l.workersMu.Lock()
	defer l.workersMu.Unlock()
	return agent.Open{Charter: l.charter, Label: h.entry.Label, After: h.cursor, Term: l.term, IsLocal: h.Local}
}

// opened handles the first event of a connection.
func (l *links) opened(h *hostSlots, e agent.Event) {
	h.isNewAgent = e.IsNew
	h.noJournal = e.Text
	h.lasts = e.Lasts && l.opening(h).LeaseOf(e.Lasts) == 0
	if !e.Lasts && l.charter.ID != "" && !h.Local && l.opts.lease == 0 && !l.opts.detach {
		l.notices.once("no journal "+h.Name, "host %s cannot keep files for the run, so its workers end if they lose this launcher for %v: %s",
			h.Name, agent.DefaultLease, e.Text)
	}
}

// linkLost handles the end of a host's connection.
func (l *links) linkLost(h *hostSlots, why string) {
	c := h.conn
	for i, w := range l.workers {
		if w.conn == c {
			l.out.Undraw(i) // its progress bar may never be completed
			w.WasCutOff = w.WasCutOff || w.State == life.Running
		}
	}
	l.scheduler.follow(h)

	// A connection that ends before its first event says nothing about the agent.
	wasCatchingUp := h.catchingUp
	h.catchingUp = false
	if !h.lasts || (c.Leaving && !wasCatchingUp) {
		l.scheduler.agentLost(h, why)
		return
	}

	h.away = true
	h.conn = nil
	l.dropAgent(c)
	if wasCatchingUp {
		l.redialFailed(h, time.Now(), errors.New(why))
		return
	}

	h.lostWhy = why
	h.triedAt = time.Time{}
	if c.IsSilent() {
		h.noteTrouble(why)
		l.out.Note("lost the connection to host %s: %s. If its workers live, they continue; ringrun keeps trying to reconnect", h.Name, why)
	}
	l.redial(h)
}

func (l *links) redial(h *hostSlots) {
	h.redialing = true
	h.dialedAt = time.Now()
	h.attempts++
	l.scheduler.dial(h)
}

func (l *links) redialFailed(h *hostSlots, began time.Time, err error) {
	h.triedAt = began
	if !h.gone && h.noteTrouble(err.Error()) {
		l.out.Note("cannot connect to the agent on host %s, and will keep trying: %v", h.Name, err)
	}

	// The agent of a removed host gives up by itself, if it lives.
	if h.gone && !l.mayTrainOn(h) {
		h.away = false
		l.scheduler.loseWorkers(h, err.Error(), true)
	}
}

// connected makes a new connection that of a host.
func (l *links) connected(h *hostSlots, c *agent.Conn) {
	if h.away {
		l.reconnectedAt = time.Now()
		l.waited = 0
		if len(h.troubles) > 0 {
			l.out.Note("host %s answers again", h.Name)
		}
	}
	if h.entry.Machine != "" {
		c.IsOrigin = h.entry.IsOrigin
		if !c.At.IP.IsValid() {
			c.At, c.Own = h.entry.At, h.entry.Own
		}
	}

	h.conn = c
	h.troubles = nil
	h.away = false
	h.catchingUp = true
	h.follows = true
	l.conns = append(l.conns, c)
	for _, w := range l.workers {
		if w.slot.host == h {
			w.conn = c
		}
	}
	l.listen(h)
}

// roleChanged handles EvRole.
func (l *links) roleChanged(h *hostSlots, role agent.Role) {
	hasCaughtUp := h.catchingUp
	h.catchingUp = false
	h.hasRival = role == agent.Follows && l.term > 0
	if hasCaughtUp {
		h.attempts = 0
		l.repeatRequests(h)
	}

	switch {
	case hasCaughtUp && h.isNewAgent && h.lostWorkers && !l.attached && !l.isFollower():
		l.scheduler.vacate(h) // an agent that keeps dying is restarted with backoff
	case role != agent.Leads:
		l.scheduler.follow(h)
	case h.follows:
		l.scheduler.lead(h)
	}
	if h.hasRival {
		l.notices.once("rival", "another launcher has attached to the run, and takes over the replacement of workers; this one still follows the run")
	}
	l.dismiss(h)
	l.settle()
}

// repeatRequests makes up for the requests that may have been lost with a host's last connection.
func (l *links) repeatRequests(h *hostSlots) {
	for i, w := range l.workers {
		switch {
		case w.slot.host != h:
		case w.State == life.Killed && w.started && !w.exited:
			h.conn.Send(agent.Request{Signal: syscall.SIGKILL, Only: []int{w.number}}) // it was counted as lost
		case w.State != life.Running:
		case !w.started && (w.Newcomer || l.stopping() || l.run.Over):
			w.withdraw()
		case !w.started && l.run.Founded && len(l.joinAddrs()) == 0:
			w.withdraw() // without addresses it would found a second run
			l.scheduler.needsFill = true
		case !w.started && l.run.Founded:
			l.starter.start(i, l.bestJoinAddrs())
		case !w.started:
			l.starter.start(i, nil)
		case w.Reason == life.Removed:
			l.scheduler.drainSlots([]*slot{w.slot}, "host "+h.Name+" is back, but no longer has this slot")
		}
	}
}

// tendLinks runs at each linkTick.
func (l *links) tendLinks() {
	l.timers.after(linkTick, l.tendLinks)
	l.scheduler.followRival()

	for _, h := range l.hosts {
		switch {
		case !h.away:
		case !h.redialing && time.Since(h.dialedAt) > l.pauseFor(h):
			l.redial(h)
		case h.redialing && time.Since(h.dialedAt) > slowDial:
			h.triedAt = time.Now()
		}
	}
	l.checkAbsentRanks()
	l.abandonHosts()
	l.reportDeaths()
	l.settle()

	// Ticks are counted, so that the time in which this host sleeps is not.
	l.waited += linkTick
	if l.scheduler.hasWork() {
		l.waited = 0
	}
	if names := l.unreached(); l.waited > 0 && len(names) > 0 && l.isSettled() {
		l.notices.tellWaits(names)
	}
}

// pauseFor returns the time between two attempts to reach a host. It grows, unless there is a reason to hurry.
func (l *links) pauseFor(h *hostSlots) time.Duration {
	switch {
	case l.stopping(), h.triedAt.Before(l.reconnectedAt):
		return redialPause
	case h.Via == hosts.ViaSlurm: // each attempt is a request to the controller
		return life.Pause(h.attempts, 0.5)
	}
	return min(redialPause+time.Duration(h.attempts)*linkTick, longestRedialPause)
}

// tellWaits explains why the launcher does not exit yet.
func (n *notices) tellWaits(names []string) {
	limit := ""
	if patience := n.patience(); patience > 0 {
		limit = fmt.Sprintf(" up to %v", patience)
	}
	n.once("waits"+limit, "waiting%s for a connection to %s, where workers may still be running", limit, console.Few(names))
}

// settle makes the decisions that need the news of all hosts, if these have arrived.
func (l *links) settle() {
	if slices.ContainsFunc(l.hosts, func(h *hostSlots) bool { return h.catchingUp }) {
		return
	}
	l.shutdown.spreadStop()
	if !l.isSettled() || l.isFollower() {
		return
	}

	if list := l.hostList; list != nil {
		l.hostList = nil
		l.scheduler.updateHosts(list)
	}
	if l.scheduler.needsFill && time.Since(l.attachedAt) > attachPause {
		l.scheduler.needsFill = false
		l.starter.redirect()
		l.scheduler.fill()
	}
	l.publishCharter()
}

// isSettled reports whether each host has been heard, or has been tried in vain. When one host comes back, it may be
// this launcher's network that has, so the others are tried once more.
func (p *pool) isSettled() bool {
	return !slices.ContainsFunc(p.hosts, func(h *hostSlots) bool {
		return h.catchingUp || (h.away && !h.triedAt.After(p.reconnectedAt))
	})
}

// isFollower reports whether this launcher leaves the hosts and their slots to another.
func (p *pool) isFollower() bool {
	return (p.attached && p.term == 0) || slices.ContainsFunc(p.hosts, func(h *hostSlots) bool { return h.conn != nil && h.hasRival })
}

// awaitsHosts reports whether a job without work still waits for news from a host.
func (l *links) awaitsHosts() bool {
	switch {
	case slices.ContainsFunc(l.hosts, func(h *hostSlots) bool { return h.catchingUp }):
		return true
	case len(l.unreached()) == 0:
		return !l.isSettled() && (!l.stopping() || l.shutdown.isStopInherited)
	}
	return l.patience() == 0 || l.waited < l.patience()
}

// patience returns how long a job without work waits for hosts that may be training; 0 is for ever.
func (p *pool) patience() time.Duration {
	if p.hasGivenUp() {
		return linkTick
	}

	isEnding := p.stopping() || p.wasEnded() || p.recorded != nil || (p.hasFinished() && len(p.conns) > 0)
	if isEnding || slurm.InJob() { // a Slurm job holds its nodes meanwhile
		return farewellTime
	}
	return p.opts.giveUp
}

// hasFinished reports whether a worker has completed the training, and exited.
func (p *pool) hasFinished() bool {
	return p.run.IsComplete() && slices.ContainsFunc(p.workers, func(w *worker) bool { return w.State == life.Finished && w.Part == life.Complete })
}

// unreached names the hosts that do not answer, and that may be training.
func (p *pool) unreached() (names []string) {
	for _, h := range p.hosts {
		if h.isCutOff() && !h.toldStop && p.mayTrainOn(h) {
			names = append(names, h.Name)
		}
	}
	return names
}

// isCutOff reports whether a host does not answer, while its workers may live.
func (h *hostSlots) isCutOff() bool { return h.away || (h.lasts && h.conn != nil && h.conn.IsSilent()) }

// mayTrainOn reports whether the newest known view may have a live peer on a host.
func (p *pool) mayTrainOn(h *hostSlots) bool {
	if p.addrsOf <= 1 {
		return !h.gone // the group has not formed yet
	}
	return slices.ContainsFunc(p.views.newest(), func(id string) bool {
		i, isKnown := p.views.index[id]
		return !isKnown || (p.workers[i].slot.host == h && p.workers[i].State == life.Running)
	})
}

// isLeftOut reports whether a worker is away, and the run has gone on without it.
func (p *pool) isLeftOut(w *worker) bool {
	return w.State == life.Running && w.isAway() && !p.views.has(w.id)
}

// checkAbsentRanks counts fixed ranks as lost when their host is away, and the other ranks miss them too.
func (l *links) checkAbsentRanks() {
	if !l.run.Fixed || l.stopping() || !l.isSettled() {
		return
	}

	isPaused := slices.ContainsFunc(l.workers, func(w *worker) bool { return w.State == life.Running && w.IsPaused() && !w.isAway() })
	for _, h := range l.hosts {
		if h.away && (isPaused || !l.mayTrainOn(h)) {
			l.scheduler.loseWorkers(h, cmp.Or(h.lostWhy, "it does not answer"), true)
		}
	}
}

// agentArrived adds a newly started agent to the job, or schedules a retry. A listed host is retried for ever.
func (l *links) agentArrived(a newHost) {
	h := a.hostSlots
	h.dialing = false
	h.redialing = false
	if a.err != nil && h.away {
		l.redialFailed(h, a.began, a.err)
		return
	}
	if a.err != nil {
		wait := l.scheduler.dialLater(h)
		if text := a.err.Error(); !h.gone && !l.stopping() && h.noteTrouble(text) {
			l.out.Note("%s; retrying in %v, and for as long as the host is listed", text, console.Round(wait))
		}
		return
	}
	l.scheduler.readdress(a.running)
	l.connected(h, a.conn)
}
