package launcher

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/jobs"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"golang.org/x/sys/unix"
)

// A job is the launcher's event loop. It decides which workers to start and to stop, and sends these decisions to
// the agents, the processes that run the workers on each host. It lasts from the moment all agents are ready until
// the exit status is known.
//
// Worker 0, the founder, starts first and creates the run; the other workers join it. With -join, all workers join
// the run of another launcher instead.
//
// The goroutine that calls run owns all fields. The connection to each agent has its own goroutine, which prints
// the output of workers and sends all other events to the loop.
type job struct {
	// pool holds the options, the hosts and the workers.
	*pool
	// notices prints the messages about the run.
	notices notices
	// events carries the events of all agents to the loop.
	events chan connEvent
	// quit is closed when the loop no longer reads from its channels.
	quit chan struct{}
	// cancel ends the pool's context, and with it the background goroutines.
	cancel context.CancelFunc
	// readers counts the goroutines that serve the connections to agents.
	readers sync.WaitGroup
	// audit is the file of -audit.
	audit auditFile
	// trace records the timeline of -trace. It is nil if this launcher records none.
	trace *runs.Recorder

	// Changes of hosts; see hosts.go.

	// hostLists carries each new list of hosts that the script of -hosts-from prints.
	hostLists chan []hosts.Host
	// newAgents carries the result of each call of startAgent.
	newAgents chan newHost
	// startAgent starts an agent on a host that was added, or that has lost its agent.
	startAgent func(context.Context, hosts.Host, jobs.Host) (*agent.Conn, error)

	// Hosts that are away, and other launchers; see links.go, adopt.go and attach.go.

	contacts
	inherited
	// attachedAt is when this launcher attached to the job. It is zero if it has started the job.
	attachedAt time.Time
	// inBackground is attachment.inBackground.
	inBackground bool
	// leavesAtHangUp is set if this launcher has attached to a detached job.
	leavesAtHangUp bool

	// Starting and replacing workers; see startup.go and restart.go.

	// nextBatch holds the replacements that will start together next. It is nil if none is scheduled.
	nextBatch *joinBatch
	// undecidedRestarts counts the dead workers whose replacement is not decided yet.
	undecidedRestarts int
	// lastListening is the most recent time at which a worker began to listen.
	lastListening time.Time

	// The run of another launcher, joined with -join; see join.go.

	// joinedRun queries the peers of that run. It is nil if this launcher starts the run itself.
	joinedRun *runs.Client
	// polling is set while a poll of the joined run's status is under way or scheduled.
	polling bool
	// answers carries the results of these polls and of awaitEnd.
	answers chan answer
	// awaited holds the IDs of the peers to which awaitEnd has sent a request.
	awaited map[string]bool
	// joinedRunOver is set when the joined run has ended, or none of its peers is left.
	joinedRunOver bool
	// joinedRunDone is set when the joined run has completed all its steps.
	joinedRunDone bool

	// comeback keeps the record with which this command finds the run again after a restart of the host.
	comeback comeback

	// Shutdown; see stop.go.

	// deadline fires when the current stage of the shutdown has taken too long.
	deadline *time.Timer
	// stopSignal is the signal that began the shutdown, or 0. stopSignalAt is when it arrived.
	stopSignal   syscall.Signal
	stopSignalAt time.Time
	// broken is set when the job as a whole has failed, and the reason has been printed.
	broken bool
	// failure is that reason.
	failure string
	// wasSignalled is set once this launcher itself has received a signal.
	wasSignalled bool
	// isHurried is set by a second one.
	isHurried bool
	// stoppedAt is when the shutdown began.
	stoppedAt time.Time
	// isOutcomeKnown is set at the end, unless hosts that cannot be reached may still be training.
	isOutcomeKnown bool
	// untrained is set if worker 0 has exited with status 0 without calling elastic.Run.
	untrained bool
	// announcingEnd is set once announceEnd has begun to notify the workers that the run has ended.
	announcingEnd bool
}

// A connEvent is an agent's event, with the connection on which it arrived.
type connEvent struct {
	host   *hostSlots
	conn   *agent.Conn
	worker *worker // see resolve
	agent.Event
}

// newJob returns a job without agents or workers. The caller sets the connections to the agents, and then calls run.
func newJob(o options, cred runs.Credential, recs runs.Records, out *console.Printer) *job {
	p := &pool{
		opts:   o,
		cred:   cred,
		out:    out,
		driver: o.driver,
		timers: newTimers(),
		recs:   recs,
		addrs:  slices.Concat(o.join, o.addrsThere),
		term:   uint64(time.Now().UnixNano()),
	}
	if p.driver == nil {
		p.driver = noHooks{}
	}
	p.views = viewLog{
		founding: len(o.join) == 0 && max(o.n, o.seat.Size) > 1,
		single:   o.n == 1 && o.hostsFrom == "",
		index:    map[string]int{},
		finished: map[string]bool{},
		former:   map[string]*worker{},
	}

	j := &job{
		pool:      p,
		notices:   notices{pool: p, said: map[string]bool{}},
		events:    make(chan connEvent),
		quit:      make(chan struct{}),
		hostLists: make(chan []hosts.Host),
		newAgents: make(chan newHost),
		answers:   make(chan answer),
		awaited:   map[string]bool{},
		deadline:  stoppedTimer(),
	}
	p.ctx, j.cancel = context.WithCancel(context.Background())
	if len(o.join) > 0 {
		j.joinedRun = runs.ClientOf(cred)
	}
	return j
}

// run starts the workers, and handles events until no worker is left or the launcher has detached. signals carries
// the signals that ringrun receives. The result determines ringrun's exit status.
func (j *job) run(signals <-chan syscall.Signal) error {
	defer j.readers.Wait()
	defer j.end()
	j.notices.hold = time.NewTimer(viewHold)
	j.begin()
	j.timers.after(linkTick, j.tendLinks)

	// Commands such as ringrun status and ringrun stop find the workers through this list.
	j.writeList(proc.Identify(os.Getpid()))

	for !j.detached && j.stage != givenUp && (j.hasWork() || j.awaitsHosts()) {
		select {
		case e := <-j.events:
			j.handle(e)
			if j.opts.detach && !j.stopping() {
				j.tryDetach()
			}
		case s := <-signals:
			j.interrupt(s)
		case <-j.deadline.C:
			j.deadlinePassed()
		case <-j.notices.hold.C:
			j.notices.tellViews(true)
		case <-j.timers.timer.C:
			j.timers.due()
		case a := <-j.newAgents:
			j.agentArrived(a)
		case all := <-j.hostLists:
			j.hostList = append([]hosts.Host{}, all...) // an empty list counts too
			j.settle()
		case a := <-j.answers:
			j.answered(a)
		case n := <-j.opts.sizes: // ringrun chaos changes the number of workers
			j.updateHosts([]hosts.Host{{Name: "localhost", Slots: n, Local: true}})
		}
	}

	// Print the messages that were held back, so that the summary comes after them.
	j.out.Merger.Flush()
	j.notices.written.tell(j.out)
	j.comeback.jobEnds(j)
	return j.notices.conclude(j.outcome())
}

// begin connects to the agents, and unless this launcher attaches starts the first workers.
func (j *job) begin() {
	if j.attached {
		j.founded = true
		j.followCharter()
		j.reserve(j.opts.n)
		return
	}

	for _, s := range j.openHosts() {
		j.add(s)
	}
	j.reviseCharter()
	for _, h := range j.hosts {
		if h.conn != nil {
			j.listen(h)
		}
	}
	j.startFirstWorkers()
}

// startFirstWorkers starts the workers that need not wait for another worker.
func (j *job) startFirstWorkers() {
	// With -join the run exists already. All workers start at once, as a batch that one view admits.
	j.founded = len(j.opts.join) > 0
	if j.founded {
		for i, w := range j.workers {
			w.batch = len(j.workers)
			j.start(i, j.firstJoinAddrs())
		}
		j.pollRun()
		return
	}

	// The other workers need the address of worker 0, so founderListens starts them later. Only Python scripts,
	// which load slowly, start now and receive the address afterwards.
	j.start(0, nil)
	if j.opts.script != nil && j.opts.script.Trains() {
		j.startAhead()
	}
}

// forward prints an event if it is a worker's output, and otherwise sends it to the event loop. It runs in the
// goroutine that reads the connection c of a host.
func (j *job) forward(h *hostSlots, c *agent.Conn, e agent.Event) {
	w := j.resolve(h, &e)

	switch {
	case e.Kind == agent.EvOutput && j.inBackground:
		return // the agents write it to the workers' logs

	case e.Kind == agent.EvOutput && e.Live:
		// The worker keeps redrawing this line, as it does with a progress bar.
		j.out.Draw(e.Worker, e.Stderr, e.Line)
		return

	case e.Kind == agent.EvOutput:
		// Workers often fail with the same error. Unless the output is JSON, only the first worker's line is printed.
		if !e.Stderr || j.out.Objects != nil || !j.notices.reasons.repeats(e.Worker, e.Line) {
			j.out.Line(e.Worker, e.Stderr, e.Line)
		}
		// If the worker exits without reporting a reason, its stderr has the best explanation.
		if e.Stderr && w != nil {
			w.stderr.add(string(e.Line))
		}
		return

	case e.Kind == agent.EvReport:
		// A reported error must be recorded before this goroutine reads the line in which the worker prints it.
		j.notices.reasons.record(e.Line)
	}

	j.post(connEvent{h, c, w, e})
	if e.Kind == agent.EvStarted {
		j.post(connEvent{host: h}) // once the loop takes this, it knows the worker
	}
}

func (j *job) post(e connEvent) {
	select {
	case j.events <- e:
	case <-j.quit:
	}
}

// resolve advances the host's cursor. If the event is about a worker that has started, it returns that worker, and puts
// its index in place of the agent's number.
func (j *job) resolve(h *hostSlots, e *agent.Event) (w *worker) {
	j.workersMu.Lock()
	isFirstGap := e.Number > h.cursor+1 && e.Kind != agent.EvBegan && !h.toldGap
	h.toldGap = h.toldGap || isFirstGap
	h.cursor = max(h.cursor, e.Number)

	e.Worker = max(e.Worker, 0)
	if i, isKnown := h.numbers[e.Worker]; isKnown && e.Kind != agent.EvStarted {
		e.Worker, w = i, j.workers[i]
	}
	j.workersMu.Unlock()

	if isFirstGap {
		j.out.Note("host %s no longer has all that this launcher has missed: its oldest output, or its oldest records for -audit, are left out", h.Name)
	}
	return w
}

// handle acts on one event of an agent. It runs in the event loop.
func (j *job) handle(e connEvent) {
	h := e.host
	if e.conn == nil || e.conn != h.conn {
		return // the connection has been dropped
	}

	switch e.Kind {
	case agent.EvNote:
		j.out.Note("%s", e.Text)
	case agent.EvStarted:
		j.started(h, e.Event)
	case agent.EvDeclined:
		j.declined(h, e.ID)
	case agent.EvRefused:
		j.startFailed(h, e.Event)
	case agent.EvReport, agent.EvTorch, agent.EvExited:
		j.handleWorker(e)
	case agent.EvWritten:
		j.notices.written.add(h.Name, e.Files)
		h.results = e.Files

	case agent.EvOpened:
		j.opened(h, e.Event)
	case agent.EvRole:
		j.roleChanged(h, e.Role)
	case agent.EvBegan:
		j.agentBegan(h)
	case agent.EvAbandoned:
		j.follow(h)
		j.loseWorkers(h, e.Text, false)
	case agent.EvLeaving:
		j.hostLeaves(h)
	case agent.EvLost:
		j.linkLost(h, e.Text)

	case agent.EvStopped:
		j.stopped(h, e.Event)
	case agent.EvVerdict:
		j.recorded = cmp.Or(j.recorded, &e.Status)
	case agent.EvCharter:
		if e.Charter != nil && e.Charter.Check() == nil && j.charter.Update(*e.Charter) {
			j.followCharter()
		}
	}
}

// handleWorker acts on an event about a worker that has started.
func (j *job) handleWorker(e connEvent) {
	w := e.worker
	if w != nil && e.Kind == agent.EvExited {
		w.exited = true
	}

	switch {
	case w == nil, w.state != running:
		j.strayReport(e.Line)
	case e.Kind == agent.EvReport:
		j.report(e.Worker, e.Line)
	case e.Kind == agent.EvTorch:
		j.torchSeen(e.Worker, e.Torch)
	default:
		j.exited(e.Worker, e.Event)
	}
}

// startFailed handles an agent's report that it could not start a worker.
func (j *job) startFailed(h *hostSlots, e agent.Event) {
	why := fmt.Sprintf("worker %d cannot start on host %s: %s", e.Worker, h.Name, e.Text)
	i, isKnown := j.views.index[e.ID]
	if !isKnown || j.workers[i].state != running {
		j.out.Note("%s", why)
		return
	}
	w := j.workers[i]
	w.state = failed

	// A run that is under way can continue without a replacement or an added worker.
	if w.newcomer {
		j.out.Note("%s", why)
		j.scheduleRestart(i, "not started", time.Now())
		return
	}
	j.fail("%s", why)
}

// exited records that the process of worker i has exited, prints how, and schedules a replacement if one is needed.
func (j *job) exited(i int, e agent.Event) {
	w := j.workers[i]
	j.driver.Ended(i, e)

	// Update the files that other commands read: the list of workers, the exit record that ringrun autopsy needs
	// of a worker on another host, and the record of the worker's address.
	j.listWorkers()
	if e.End != nil && !w.conn.Host.Local {
		if dir := runs.BoxesFor(j.charter.Run); dir != "" {
			_ = e.End.Write(dir) // the run does not depend on it
		}
	}
	if w.forget != nil {
		w.forget()
	}

	how := describeExit(e)
	wasStopping := j.stopping()
	w.state = j.stateAfter(w, e)
	w.wasCutOff = w.wasCutOff || e.Unattended || len(j.unreached()) > 0
	if w.state == finished {
		j.views.finished[w.id] = true
	}

	// Report the exit. If worker 0 has exited before it created the run, no worker can join, so the job ends.
	switch {
	case j.stopping() || w.state == dropped:
	// The exit was expected, and needs no message.
	case j.founded || i > 0:
		j.notices.exited(i, e, how)
	case w.state == finished && j.opts.step == nil:
		j.endUntrained()
	default:
		j.fail("worker 0, which starts the run, ended before other workers could join it (%s)%s", how, w.lastError())
	}

	if j.opts.isMeasured() {
		j.measuredExit(i, how)
	}
	if !wasStopping {
		j.checkFiles(w)
	}

	// A job with fixed ranks stops when it loses one. Any other job may replace the worker.
	j.checkRanks()
	if j.opts.restart > 0 && j.founded && !j.stopping() && w.replaceable(e.Signal) {
		j.scheduleRestart(i, how, time.UnixMilli(e.Time))
	}

	// A newcomer that may just not have reached the run does not make the job fail.
	if w.state == failed && w.newcomer && !w.joined && w.wasCutOff {
		w.state = dropped
	}

	// Worker 0 may still be waiting for this worker to join. And with -join, this worker may have been the
	// launcher's last source of reports about the run.
	j.lowerExpected()
	j.pollRun()

	// If the worker's host or slot was removed, its agent may no longer be needed, and the run has room for a
	// worker in another slot.
	j.dismiss(w.slot.host)
	if w.exitReason == removed {
		j.fill()
	}

	// The message about a view without this worker may have been held back until its fate was known.
	j.notices.tellViews(false)
}

// describeExit returns how a process has exited, such as "with status 1" or "killed by SIGKILL".
func describeExit(e agent.Event) string {
	switch {
	case e.End != nil && e.End.OOM:
		return "killed for lack of memory"
	case e.Signal != 0:
		return "killed by " + unix.SignalName(e.Signal)
	}
	return fmt.Sprintf("with status %d", e.Status)
}

// stateAfter returns the final state of a worker, from its exit event e and the progress that it last reported.
func (p *pool) stateAfter(w *worker, e agent.Event) state {
	switch {
	case e.Signal == syscall.SIGTERM && w.part == drained:
		// The peer left the run cleanly; SIGTERM killed only its wrapper script.
		return finished
	case e.Signal != 0:
		return killed

	case e.Status == 0 && w.part == outlived:
		// The worker found that the run had ended without it.
		return missed
	case e.Status == 0 && p.shouldBeTraining(w):
		return deserted
	case e.Status == 0:
		return finished

	case w.newcomer && !w.joined && p.over:
		// The worker failed only because the run had ended before it could join.
		return dropped
	case w.exitReason >= late && !p.stopping():
		// The worker was excluded or asked to leave, so its error does not make the job fail.
		return killed
	}
	return failed
}

// shouldBeTraining reports whether a worker has no reason to exit: the run is under way, and the worker has neither
// reported its last step nor been asked to leave.
func (p *pool) shouldBeTraining(w *worker) bool {
	// A script with fixed ranks decides for itself when it is done.
	if p.fixed && w.joined {
		return false
	}
	return w.part == training && w.exitReason < asked && !p.stopping() && p.founded
}

// endUntrained ends the job when worker 0 has exited with status 0 without calling elastic.Run, for example
// after printing its usage.
func (j *job) endUntrained() {
	j.untrained = true

	// Workers that are already running wait for the address of worker 0. An empty list means that there is no run.
	othersStarted := j.count(running) > 0
	j.direct(nil)
	if othersStarted {
		j.out.Note("worker 0 exited with status 0 without calling %s: there was nothing to train", j.opts.entry())
	}

	unstarted := j.dropUnstarted()
	if unstarted > 0 {
		j.out.Note("worker 0 exited with status 0 without calling %s: there was nothing to train, and %s not started", j.opts.entry(),
			console.Either(unstarted, "worker 1 was", "the other workers were"))
	}
}

// agentLost handles the end of a connection with which the agent ends too; why is the reason, for the user.
func (j *job) agentLost(h *hostSlots, why string) {
	j.loseWorkers(h, why, true)
	j.vacate(h)
}

// agentBegan handles EvBegan. The guard process or the kernel has killed the workers of the host's earlier agents.
func (j *job) agentBegan(h *hostSlots) {
	j.loseWorkers(h, cmp.Or(h.lostWhy, "the agent was killed, or its host was restarted"), false)
	h.conn.Leaving = false
	for _, w := range j.workers {
		if w.slot.host == h {
			w.exited = w.started
		}
	}
}

// loseWorkers counts the workers that a host has started as killed, and with all set also those that it was to start.
func (j *job) loseWorkers(h *hostSlots, why string, all bool) {
	// Free their slots, so that they are filled again if the host comes back.
	var gone []int
	for i, w := range j.workers {
		if w.slot.host != h {
			continue
		}
		if h.conn != nil && h.conn.Leaving && w.part == drained && w.slot.worker == w {
			w.slot.taken = false
		}
		if (w.state == running || w.state == waiting) && (w.started || all) {
			w.state = killed
			w.slot.taken = false
			gone = append(gone, i)
		}
	}
	if len(gone) == 0 {
		return
	}

	h.lostWorkers = true
	j.out.Note("lost the agent on host %s, and with it %s: %s", h.Name, console.Workers(gone), why)
	j.notices.tellViews(false)
	if !j.founded && j.workers[0].state == killed {
		j.fail("worker 0, which starts the run, was lost before other workers could join it")
	}

	// A job with fixed ranks stops now. Any other job stops waiting for these workers.
	j.checkRanks()
	j.lowerExpected()
}

// end stops the background goroutines and, unless the job is detached, closes the agents and removes the
// files through which other commands find the run.
func (j *job) end() {
	close(j.quit)
	j.cancel()
	j.background.Wait()
	if j.detached {
		return
	}

	// Closing a connection waits for its agent, so all are closed concurrently.
	var closing sync.WaitGroup
	for _, c := range j.conns {
		closing.Go(c.Close)
	}
	closing.Wait()

	j.removeRecords()
	if j.listFile != "" {
		os.Remove(j.listFile)
	}
}
