package launcher

import (
	"errors"
	"fmt"
	"slices"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/backoff"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/jobs"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/slurm"
)

// The links to the agents. An agent outlives its connection, so a host that falls silent is only "away": its workers may
// be training. The launcher dials it again, and reads from its journal what has happened meanwhile. A launcher that
// attaches simply begins with all hosts away.
//
//	current ── connection ends ──▶ away ── dialed ──▶ catching up ── EvRole ──▶ current
//
// With -lease, or if the host cannot keep a journal, the workers end with the connection; see job.agentLost.

// A link is the state of one host in this respect. Its zero value is that of a current host that this launcher leads.
type link struct {
	entry jobs.Host // in the charter

	away       bool
	catchingUp bool
	follows    bool // the agent, or another launcher, replaces the workers
	hasRival   bool // another launcher does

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

// contacts is the state of the job as a whole in this respect.
type contacts struct {
	reconnectedAt time.Time     // when a host last came back
	waited        time.Duration // for how long only hosts that are away have kept the job from ending
	needsFill     bool          // fill is due once all hosts have been heard
	hostList      []hosts.Host  // from -hosts-from, and not applied yet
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
func (j *job) listen(h *hostSlots) {
	c := h.conn
	h.lostWorkers = false
	c.Open(j.opening(h))
	j.readers.Go(func() { c.Read(func(e agent.Event) { j.forward(h, c, e) }) })
	j.readers.Go(func() { c.Beat(j.opts.lease, j.out.Note) })
}

func (j *job) opening(h *hostSlots) agent.Open {
	j.workersMu.Lock()
	defer j.workersMu.Unlock()
	return agent.Open{Charter: j.charter, Label: h.entry.Label, After: h.cursor, Term: j.term, IsLocal: h.Local}
}

// opened handles the first event of a connection.
func (j *job) opened(h *hostSlots, e agent.Event) {
	h.isNewAgent = e.IsNew
	h.noJournal = e.Text
	h.lasts = e.Lasts && j.opening(h).LeaseOf(e.Lasts) == 0
	if !e.Lasts && j.charter.ID != "" && !h.Local && j.opts.lease == 0 && !j.opts.detach {
		j.notices.once("no journal "+h.Name, "host %s cannot keep files for the run, so its workers end if they lose this launcher for %v: %s",
			h.Name, agent.DefaultLease, e.Text)
	}
}

// linkLost handles the end of a host's connection.
func (j *job) linkLost(h *hostSlots, why string) {
	c := h.conn
	for i, w := range j.workers {
		if w.conn == c {
			j.out.Undraw(i) // its progress bar may never be completed
			w.wasCutOff = w.wasCutOff || w.state == running
		}
	}
	j.follow(h)

	// A connection that ends before its first event says nothing about the agent.
	wasCatchingUp := h.catchingUp
	h.catchingUp = false
	if !h.lasts || (c.Leaving && !wasCatchingUp) {
		j.agentLost(h, why)
		return
	}

	h.away = true
	h.conn = nil
	j.dropAgent(c)
	if wasCatchingUp {
		j.redialFailed(h, time.Now(), errors.New(why))
		return
	}

	h.lostWhy = why
	h.triedAt = time.Time{}
	if c.IsSilent() {
		h.trouble = why
		j.out.Note("lost the connection to host %s: %s. If its workers live, they continue; ringrun keeps trying to reconnect", h.Name, why)
	}
	j.redial(h)
}

func (j *job) redial(h *hostSlots) {
	h.redialing = true
	h.dialedAt = time.Now()
	h.attempts++
	j.dial(h)
}

func (j *job) redialFailed(h *hostSlots, began time.Time, err error) {
	h.triedAt = began
	if h.trouble == "" && !h.gone {
		h.trouble = err.Error()
		j.out.Note("cannot connect to the agent on host %s, and will keep trying: %v", h.Name, err)
	}

	// The agent of a removed host gives up by itself, if it lives.
	if h.gone && !j.mayTrainOn(h) {
		h.away = false
		j.loseWorkers(h, err.Error(), true)
	}
}

// connected makes a new connection that of a host.
func (j *job) connected(h *hostSlots, c *agent.Conn) {
	if h.away {
		j.reconnectedAt = time.Now()
		j.waited = 0
		if h.trouble != "" {
			j.out.Note("host %s answers again", h.Name)
		}
	}
	if h.entry.Machine != "" {
		c.IsOrigin = h.entry.IsOrigin
		if !c.At.IP.IsValid() {
			c.At, c.Own = h.entry.At, h.entry.Own
		}
	}

	h.conn = c
	h.trouble = ""
	h.away = false
	h.catchingUp = true
	h.follows = true
	j.conns = append(j.conns, c)
	for _, w := range j.workers {
		if w.slot.host == h {
			w.conn = c
		}
	}
	j.listen(h)
}

// roleChanged handles EvRole.
func (j *job) roleChanged(h *hostSlots, role agent.Role) {
	hasCaughtUp := h.catchingUp
	h.catchingUp = false
	h.hasRival = role == agent.Follows && j.term > 0
	if hasCaughtUp {
		h.attempts = 0
		j.repeatRequests(h)
	}

	switch {
	case hasCaughtUp && h.isNewAgent && h.lostWorkers && !j.attached && !j.isFollower():
		j.vacate(h) // an agent that keeps dying is restarted with backoff
	case role != agent.Leads:
		j.follow(h)
	case h.follows:
		j.lead(h)
	}
	if h.hasRival {
		j.notices.once("rival", "another launcher has attached to the run, and takes over the replacement of workers; this one still follows the run")
	}
	j.dismiss(h)
	j.settle()
}

// follow withdraws the replacements that this launcher has planned for a host.
func (j *job) follow(h *hostSlots) {
	h.follows = true
	for _, s := range h.slots {
		s.round++
		if s.worker != nil && s.worker.state == due {
			s.worker.withdraw()
		}
	}
}

// lead takes over the replacement of a host's workers.
func (j *job) lead(h *hostSlots) {
	h.follows = false
	h.conn.Send(agent.Request{Charter: &j.charter})
	for _, s := range h.slots {
		if s.awaitsReplacement() {
			j.decideRestart(j.number(s.worker))
		}
	}
	j.needsFill = j.needsFill || j.opts.restart > 0 || !h.lostWorkers
}

// repeatRequests makes up for the requests that may have been lost with a host's last connection.
func (j *job) repeatRequests(h *hostSlots) {
	for i, w := range j.workers {
		switch {
		case w.slot.host != h:
		case w.state == killed && w.started && !w.exited:
			h.conn.Send(agent.Request{Signal: syscall.SIGKILL, Only: []int{w.number}}) // it was counted as lost
		case w.state != running:
		case !w.started && (w.newcomer || j.stopping() || j.over):
			w.withdraw()
		case !w.started && j.founded:
			j.start(i, j.bestJoinAddrs())
		case !w.started:
			j.start(i, nil)
		case w.exitReason == removed:
			j.drainSlots([]*slot{w.slot}, "host "+h.Name+" is back, but no longer has this slot")
		}
	}
}

// tendLinks runs at each linkTick.
func (j *job) tendLinks() {
	j.timers.after(linkTick, j.tendLinks)

	for _, h := range j.hosts {
		switch {
		case !h.away:
		case !h.redialing && time.Since(h.dialedAt) > j.pauseFor(h):
			j.redial(h)
		case h.redialing && time.Since(h.dialedAt) > slowDial:
			h.triedAt = time.Now()
		}
	}
	j.checkAbsentRanks()
	j.settle()

	// Ticks are counted, so that the time in which this host sleeps is not.
	j.waited += linkTick
	if j.hasWork() {
		j.waited = 0
	}
	if names := j.unreached(); j.waited > 0 && len(names) > 0 && j.isSettled() {
		j.tellWaits(names)
	}
}

// pauseFor returns the time between two attempts to reach a host. It grows, unless there is a reason to hurry.
func (j *job) pauseFor(h *hostSlots) time.Duration {
	switch {
	case j.stopping(), h.triedAt.Before(j.reconnectedAt):
		return redialPause
	case h.Via == hosts.ViaSlurm: // each attempt is a request to the controller
		return backoff.Pause(h.attempts, 0.5)
	}
	return min(redialPause+time.Duration(h.attempts)*linkTick, longestRedialPause)
}

// tellWaits explains why the launcher does not exit yet.
func (j *job) tellWaits(names []string) {
	limit := ""
	if patience := j.patience(); patience > 0 {
		limit = fmt.Sprintf(" up to %v", patience)
	}
	j.notices.once("waits"+limit, "waiting%s for a connection to %s, where workers may still be running", limit, console.Few(names))
}

// settle makes the decisions that need the news of all hosts, if these have arrived.
func (j *job) settle() {
	if slices.ContainsFunc(j.hosts, func(h *hostSlots) bool { return h.catchingUp }) {
		return
	}
	j.spreadStop()
	if !j.isSettled() || j.isFollower() {
		return
	}

	if list := j.hostList; list != nil {
		j.hostList = nil
		j.updateHosts(list)
	}
	if j.needsFill && time.Since(j.attachedAt) > attachPause {
		j.needsFill = false
		j.redirect()
		j.fill()
	}
	j.publishCharter()
}

// isSettled reports whether each host has been heard, or has been tried in vain. When one host comes back, it may be
// this launcher's network that has, so the others are tried once more.
func (j *job) isSettled() bool {
	return !slices.ContainsFunc(j.hosts, func(h *hostSlots) bool {
		return h.catchingUp || (h.away && !h.triedAt.After(j.reconnectedAt))
	})
}

// isFollower reports whether this launcher leaves the hosts and their slots to another.
func (j *job) isFollower() bool {
	return (j.attached && j.term == 0) || slices.ContainsFunc(j.hosts, func(h *hostSlots) bool { return h.conn != nil && h.hasRival })
}

// hasWork reports whether the job waits for a worker on a host that it can reach.
func (j *job) hasWork() bool {
	return j.restartPending() || slices.ContainsFunc(j.workers, func(w *worker) bool {
		return (w.state == waiting || w.state == running) && !w.isAway()
	})
}

// awaitsHosts reports whether a job without work still waits for news from a host.
func (j *job) awaitsHosts() bool {
	switch {
	case slices.ContainsFunc(j.hosts, func(h *hostSlots) bool { return h.catchingUp }):
		return true
	case len(j.unreached()) == 0:
		return !j.isSettled() && (!j.stopping() || j.isStopInherited)
	}
	return j.patience() == 0 || j.waited < j.patience()
}

// patience returns how long a job without work waits for hosts that may be training; 0 is for ever.
func (j *job) patience() time.Duration {
	isEnding := j.stopping() || j.comeback.ended || j.recorded != nil || (j.hasFinished() && len(j.conns) > 0)
	if isEnding || slurm.InJob() { // a Slurm job holds its nodes meanwhile
		return farewellTime
	}
	return j.opts.giveUp
}

// hasFinished reports whether a worker has completed the training, and exited.
func (j *job) hasFinished() bool {
	return j.isComplete() && slices.ContainsFunc(j.workers, func(w *worker) bool { return w.state == finished && w.part == complete })
}

// unreached names the hosts that do not answer, and that may be training.
func (j *job) unreached() (names []string) {
	for _, h := range j.hosts {
		if h.isCutOff() && !h.toldStop && j.mayTrainOn(h) {
			names = append(names, h.Name)
		}
	}
	return names
}

// isCutOff reports whether a host does not answer, while its workers may live.
func (h *hostSlots) isCutOff() bool { return h.away || (h.lasts && h.conn != nil && h.conn.IsSilent()) }

// mayTrainOn reports whether the newest known view may have a live peer on a host.
func (j *job) mayTrainOn(h *hostSlots) bool {
	if j.addrsOf <= 1 {
		return !h.gone // the group has not formed yet
	}
	return slices.ContainsFunc(j.views.newest(), func(id string) bool {
		i, isKnown := j.views.index[id]
		return !isKnown || (j.workers[i].slot.host == h && j.workers[i].state == running)
	})
}

// isLeftOut reports whether a worker is away, and the run has gone on without it.
func (p *pool) isLeftOut(w *worker) bool {
	return w.state == running && w.isAway() && !p.views.has(w.id)
}

// checkAbsentRanks counts fixed ranks as lost when their host is away, and the other ranks miss them too.
func (j *job) checkAbsentRanks() {
	if !j.fixed || j.stopping() || !j.isSettled() {
		return
	}

	isPaused := slices.ContainsFunc(j.workers, func(w *worker) bool { return w.state == running && w.paused && !w.isAway() })
	for _, h := range j.hosts {
		if h.away && (isPaused || !j.mayTrainOn(h)) {
			j.loseWorkers(h, h.trouble, true)
		}
	}
}

// leaveHosts gives up the hosts that are still away at the end. It returns false if one of them may be training.
func (j *job) leaveHosts() (hasHeardAll bool) {
	unreached := j.unreached()
	for _, w := range j.workers {
		if w.state == running || w.state == waiting {
			w.state = killed
		}
	}
	if len(unreached) == 0 {
		return true
	}

	which := console.Either(len(unreached), "host ", "hosts ") + console.Few(unreached)
	j.out.Note("%s cannot be reached, and workers there may still be running: ringrun attach %s connects to them again", which, j.charter.Run)
	return false
}
