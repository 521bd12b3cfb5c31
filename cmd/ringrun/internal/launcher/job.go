package launcher

import (
	"context"
	"fmt"
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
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
	startAgent func(context.Context, hosts.Host) (*agent.Conn, error)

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
	// untrained is set if worker 0 has exited with status 0 without calling elastic.Run.
	untrained bool
	// announcingEnd is set once announceEnd has begun to notify the workers that the run has ended.
	announcingEnd bool
}

// A connEvent is an agent's event, with the connection on which it arrived.
type connEvent struct {
	conn *agent.Conn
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
		addrs:  o.join,
	}
	if p.driver == nil {
		p.driver = noHooks{}
	}
	p.views = viewLog{
		founding: len(o.join) == 0 && max(o.n, o.seat.Size) > 1,
		single:   o.n == 1 && o.hostsFrom == "",
		index:    map[string]int{},
		finished: map[string]bool{},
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
	// Events refer to workers by number, so the workers must be recorded before the first event is read.
	for _, s := range j.openHosts() {
		j.add(s)
	}
	for _, c := range j.conns {
		j.listen(c)
	}
	defer j.readers.Wait()
	defer j.end()

	j.notices.hold = time.NewTimer(viewHold)
	j.startFirstWorkers()

	// Commands such as ringrun status and ringrun stop find the workers through this list.
	j.writeList(proc.Identify(os.Getpid()))

	for (j.remaining() > 0 || j.restartPending()) && !j.detached {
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
			j.updateHosts(all)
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
	return j.notices.conclude(j.verdict())
}

// startFirstWorkers starts the workers that need not wait for another worker.
func (j *job) startFirstWorkers() {
	// With -join the run exists already. All workers start at once, as a batch that one view admits.
	j.founded = len(j.opts.join) > 0
	if j.founded {
		for i, w := range j.workers {
			w.batch = len(j.workers)
			j.start(i, j.opts.join)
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

// listen starts the goroutines that read an agent's events and, if it is on another host, exchange heartbeats with it.
func (j *job) listen(c *agent.Conn) {
	j.readers.Go(func() { c.Read(func(e agent.Event) { j.forward(c, e) }) })
	if !c.Host.Local {
		j.readers.Go(func() { c.Beat(j.opts.lease, j.out.Note) })
	}
}

// forward prints an event if it is a worker's output, and otherwise sends it to the event loop. It runs in the
// goroutine that reads the agent's connection c.
func (j *job) forward(c *agent.Conn, e agent.Event) {
	j.workersMu.Lock()
	workers := j.workers
	j.workersMu.Unlock()
	if e.Worker < 0 || e.Worker >= len(workers) {
		panic(fmt.Sprintf("event of worker %d of %d", e.Worker, len(workers)))
	}

	switch {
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
		if e.Stderr {
			workers[e.Worker].stderr.add(string(e.Line))
		}
		return

	case e.Kind == agent.EvLost:
		// The workers of a lost agent will never complete their progress bars.
		for i, w := range workers {
			if w.conn == c {
				j.out.Undraw(i)
			}
		}

	case e.Kind == agent.EvReport:
		// A reported error must be recorded before this goroutine reads the line in which the worker prints it.
		j.notices.reasons.record(e.Line)
	}

	select {
	case j.events <- connEvent{c, e}:
	case <-j.quit:
	}
}

// handle acts on one event of an agent. It runs in the event loop.
func (j *job) handle(e connEvent) {
	w := j.workers[e.Worker]
	switch e.Kind {
	case agent.EvNote:
		j.out.Note("%s", e.Text)
	case agent.EvStarted:
		w.process = e.Process
		j.driver.Started(e.Worker, e.Process)
		j.listWorkers()
	case agent.EvRefused:
		j.startFailed(e)
	case agent.EvReport:
		j.report(e.Worker, e.Line)
	case agent.EvTorch:
		j.torchSeen(e.Worker, e.Torch)
	case agent.EvExited:
		j.exited(e.Worker, e.Event)
	case agent.EvWritten:
		j.notices.written.add(e.conn.Host.Name, e.Files)
	case agent.EvLeaving:
		j.hostLeaves(e.conn)
	case agent.EvLost:
		j.agentLost(e.conn, e.Text)
	}
}

// startFailed handles an agent's report that it could not start a worker.
func (j *job) startFailed(e connEvent) {
	w := j.workers[e.Worker]
	why := fmt.Sprintf("worker %d cannot start on host %s: %s", e.Worker, e.conn.Host.Name, e.Text)
	w.state = failed

	// A run that is under way can continue without a replacement or an added worker.
	if w.newcomer {
		j.out.Note("%s", why)
		j.scheduleRestart(e.Worker, "not started")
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
		if dir := runs.BoxesFor(j.cred.Run()); dir != "" {
			_ = e.End.Write(dir) // the run does not depend on it
		}
	}
	if w.forget != nil {
		w.forget()
	}

	how := describeExit(e)
	w.state = j.stateAfter(w, e)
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

	// A job with fixed ranks stops when it loses one. Any other job may replace the worker.
	j.checkRanks()
	if j.opts.restart > 0 && j.founded && !j.stopping() && w.replaceable(e.Signal) {
		j.scheduleRestart(i, how)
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

// agentLost handles the end of the connection to an agent; why is the reason, for the user. The agent's workers
// count as killed, because its guard process or the kernel kills them when the agent is gone.
func (j *job) agentLost(c *agent.Conn, why string) {
	// Free the slots of the agent's workers, so that they are filled again if the host comes back.
	var gone []int
	for i, w := range j.workers {
		if w.conn != c {
			continue
		}
		if c.Leaving && w.part == drained {
			w.slot.taken = false
		}
		if w.state == running || w.state == waiting {
			w.state = killed
			w.slot.taken = false
			gone = append(gone, i)
		}
	}

	// In the stage givenUp the launcher has killed the agent itself, which needs no message.
	if len(gone) > 0 && j.stage != givenUp {
		j.out.Note("lost the agent on host %s, and with it %s: %s", c.Host.Name, console.Workers(gone), why)
		j.notices.tellViews(false)
		if !j.founded && j.workers[0].state == killed {
			j.fail("worker 0, which starts the run, was lost before other workers could join it")
		}
	}

	// A job with fixed ranks stops now. Any other job stops waiting for these workers, and may restart the agent.
	j.checkRanks()
	j.lowerExpected()
	j.vacate(c)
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
