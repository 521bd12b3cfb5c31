package launcher

import (
	"cmp"
	"errors"
	"slices"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/jobs"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
)

// What others have decided: workers that an agent or another launcher has started, and a stop or a verdict of another
// launcher. They are in the agents' journals like all other events.

// inherited is the job's state in this respect.
type inherited struct {
	isStopInherited bool // another launcher has begun the shutdown
	wasStopped      bool // it did so before this launcher came
	recorded        *int // the exit status of an earlier launcher; nil if none has seen the end
}

// started handles EvStarted.
func (j *job) started(h *hostSlots, e agent.Event) {
	i, isOurs := j.requested(e.ID)
	if !isOurs {
		i = j.adopt(h, e)
	}

	w := j.workers[i]
	w.started = true
	w.process = e.Process
	j.workersMu.Lock()
	if h.numbers == nil {
		h.numbers = map[int]int{}
	}
	h.numbers[e.Worker] = i
	j.workersMu.Unlock()

	j.driver.Started(i, e.Process)
	j.listWorkers()
}

// requested returns the worker with an ID, if this launcher waits for its start.
func (p *pool) requested(id string) (i int, ok bool) {
	i, ok = p.views.index[id]
	return i, ok && p.workers[i].state == running && !p.workers[i].started
}

// declined handles a start that the agent has not allowed.
func (j *job) declined(h *hostSlots, id string) {
	i, ok := j.requested(id)
	if !ok {
		return
	}

	j.workers[i].withdraw()
	if s := j.workers[i].slot; s.awaitsReplacement() {
		j.decideRestart(j.number(s.worker))
	}
	j.needsFill = j.needsFill || !h.follows
}

// adopt records a worker that this launcher has not started, and returns its index.
func (j *job) adopt(h *hostSlots, e agent.Event) int {
	s := h.slotAt(e.Place)
	s.round++
	if last := s.worker; last != nil && !last.started && last.state <= running {
		last.withdraw()
	}

	w := &worker{
		id: e.ID, number: e.Worker, slot: s, conn: h.conn, began: time.UnixMilli(e.Time),
		state: running, newcomer: e.IsNew,
	}
	if last := s.worker; last != nil && (last.state == failed || last.state == killed || last.state == dropped) {
		w.after = last
		last.replaced = true
	}
	s.worker = w
	s.taken = true

	i := j.insert(w)
	if e.ByAgent {
		j.out.Note("worker %d was started again by the agent on host %s", i, h.Name)
	}
	if j.opts.startWait > 0 {
		j.timers.after(j.opts.startWait, func() { j.giveUp(w) })
	}
	return i
}

// slotAt returns the slot with a local rank. A slot that the host no longer has is not added to it.
func (h *hostSlots) slotAt(place int) *slot {
	if i := slices.IndexFunc(h.slots, func(s *slot) bool { return s.local == place }); i >= 0 {
		return h.slots[i]
	}

	if h.formerSlots == nil {
		h.formerSlots = map[int]*slot{}
	}
	if h.formerSlots[place] == nil {
		h.formerSlots[place] = &slot{host: h, local: place}
	}
	return h.formerSlots[place]
}

// insert adds an adopted worker, under its own number unless launchers on two sides of a partition have both used that.
func (p *pool) insert(w *worker) int {
	i := w.number
	if i < 0 || i > len(p.workers)+hosts.MaxWorkers {
		i = len(p.workers)
	}
	p.reserve(i + 1)
	if old := p.workers[i]; !old.isUnknown && !(old.slot == w.slot && old.replaced) {
		i = len(p.workers)
		p.reserve(i + 1)
	}

	// Other hosts may still report views with the worker that had this index.
	for id, at := range p.views.index {
		if at == i && p.views.former[id] == nil && id != w.id {
			p.views.former[id] = p.workers[i]
		}
	}

	p.workersMu.Lock()
	p.workers[i] = w
	p.workersMu.Unlock()
	p.views.index[w.id] = i
	return i
}

// reserve adds placeholders until there are n workers.
func (p *pool) reserve(n int) {
	p.workersMu.Lock()
	defer p.workersMu.Unlock()
	for len(p.workers) < n {
		p.workers = append(p.workers, &worker{isUnknown: true, state: dropped, replaced: true, slot: &slot{host: p.hosts[0]}})
	}
}

// redirect sends the join addresses to the workers that may have been started ahead and never got them.
func (j *job) redirect() {
	addrs := j.bestJoinAddrs()
	if j.opts.script == nil || len(addrs) == 0 {
		return
	}

	for i, w := range j.workers {
		if i > 0 && w.state == running && !w.newcomer && !w.ahead && !w.called && w.addr == "" {
			s := j.describe(i, addrs)
			w.conn.Send(agent.Request{Direct: &s})
		}
	}
}

// stopped handles EvStopped, which is news only if another launcher has stopped the job.
func (j *job) stopped(h *hostSlots, e agent.Event) {
	h.toldStop = true
	if j.stopping() {
		return
	}

	j.isStopInherited = true
	j.wasStopped = h.catchingUp
	j.stage = terminating
	j.stoppedAt = time.Now()
	j.dropUnstarted()
	if e.Signal != 0 {
		j.stopSignal, j.stopSignalAt = e.Signal, time.Now()
		j.out.Note("another launcher has stopped the run after %s", signalName(e.Signal))
	} else {
		j.broken = true
		j.failure = e.Text
		j.out.Note("another launcher has ended the run: %s", e.Text)
	}
}

// spreadStop stops the workers of which this launcher has learnt only after the shutdown began.
func (j *job) spreadStop() {
	if !j.stopping() {
		return
	}

	for _, w := range j.workers {
		if w.state != running || w.isAway() || w.stoppedVia == w.conn {
			continue
		}
		w.stoppedVia = w.conn
		why := agent.Stop{Signal: j.stopSignal, Failure: j.failure, IsRepeated: true}
		w.conn.Send(agent.Request{Signal: cmp.Or(j.stopSignal, syscall.SIGTERM), Stop: &why})
		j.stage = terminating
		j.deadline.Reset(j.grace())
	}
}

// outcome returns the job's result, taking into account what other launchers have seen and which hosts are missing.
func (j *job) outcome() error {
	if j.detached {
		return nil
	}
	hasHeardAll := j.leaveHosts()
	j.isOutcomeKnown = hasHeardAll || j.hasFinished() || j.recorded != nil

	// A stop that has reached only a minority did not end the run.
	wasCutShort := func(w *worker) bool { return w.part == complete && w.slot.host.toldStop }
	if j.isStopInherited && j.stopSignal != 0 && j.hasFinished() && !slices.ContainsFunc(j.workers, wasCutShort) {
		j.stopSignal = 0
		j.wasStopped = false
	}

	switch {
	case !j.isOutcomeKnown && j.stopSignal != 0:
		return proc.Interrupted(j.stopSignal)
	case !j.isOutcomeKnown:
		j.out.Note("the outcome of the run is unknown")
		return console.ExitStatus(1)
	}

	err := j.verdict()
	if err == nil && j.lostLastPeers() {
		j.out.Note("the job failed: its last peers were lost with their agents")
		err = console.ExitStatus(1)
	}
	if j.recorded != nil && *j.recorded != statusOf(err) {
		j.out.Note("the launcher that saw the end of the run has exited with status %d, and so does this one", *j.recorded)
		err = nil
		if *j.recorded != 0 {
			err = console.ExitStatus(*j.recorded)
		}
	}

	// A signal that has stopped no worker says nothing about the run.
	hasStopped := slices.ContainsFunc(j.hosts, func(h *hostSlots) bool { return h.toldStop })
	if hasHeardAll && (hasStopped || !j.wasSignalled) {
		j.sendAll(agent.Request{Verdict: new(statusOf(err))})
		j.charter.Mark(jobs.Collected)
	}
	return err
}

// lostLastPeers reports whether the run has ended because its agents did, as after a killed launcher. A worker that
// was drained long before must not make that look like an orderly stop.
func (j *job) lostLastPeers() bool {
	isNotLost := func(id string) bool {
		i, isOurs := j.views.index[id]
		return !isOurs || j.workers[i].state != killed || !j.workers[i].slot.host.lostWorkers
	}
	last := j.views.newest()
	return !j.isComplete() && len(last) > 0 && !slices.ContainsFunc(last, isNotLost)
}

// statusOf returns the exit status for a result of verdict.
func statusOf(err error) int {
	if signal, ok := errors.AsType[proc.Interrupted](err); ok {
		return 128 + int(signal)
	}
	status, _ := errors.AsType[console.ExitStatus](err)
	return int(status)
}
