package launcher

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/life"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/ownfiles"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"golang.org/x/sys/unix"
)

// A job is the launcher's event loop. It lasts from the moment all agents, the processes that run the workers on each
// host, are ready until the exit status is known. It hands each event to the parts that have a duty in it. These share the
// pool, and each calls only parts that stand above it in the list.
//
// The goroutine that calls loop owns all of them. The connection to each agent has its own goroutine, which prints the
// output of workers and sends all other events to the loop.
type job struct {
	*pool
	notices   *notices
	announcer *announcer
	joined    *joinedRun
	shutdown  *shutdown
	measurer  *measurer
	starter   *starter
	scheduler *scheduler
	links     *links
	watchdog  *watchdog
	judge     *judge

	// cancel ends the pool's context, and with it the background goroutines.
	cancel context.CancelFunc
	// audit is the file of -audit.
	audit auditFile
	// trace records the timeline of -trace. It is nil if this launcher records none.
	trace *runs.Recorder
	// comeback keeps the record with which this command finds the run again after a restart of the host.
	comeback comeback
	// collector fetches the results at the end. It is nil if they stay on their hosts.
	collector *collector
	// leavesAtHangUp is set if this launcher has attached to a detached job.
	leavesAtHangUp bool
}

// newJob returns a job without agents or workers. The caller sets the connections to the agents, and then calls loop.
func newJob(o options, cred runs.Credential, recs runs.Records, out *console.Printer) *job {
	o.code = cmp.Or(o.code, newRunCode())
	p := &pool{
		opts:   o,
		system: thisSystem,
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

	j := &job{pool: p}
	p.ctx, j.cancel = context.WithCancel(context.Background())

	j.notices = &notices{pool: p, said: map[string]bool{}}
	j.announcer = &announcer{pool: p}
	j.joined = newJoinedRun(p, j.notices)
	j.shutdown = &shutdown{pool: p, notices: j.notices, deadline: stoppedTimer()}
	j.measurer = &measurer{pool: p, shutdown: j.shutdown}
	j.starter = &starter{pool: p, notices: j.notices, shutdown: j.shutdown}
	j.scheduler = &scheduler{pool: p, notices: j.notices, shutdown: j.shutdown, starter: j.starter, newAgents: make(chan newHost)}
	j.links = &links{
		pool: p, notices: j.notices, shutdown: j.shutdown, starter: j.starter, scheduler: j.scheduler,
		events: make(chan connEvent), hostLists: make(chan []hosts.Host),
	}
	j.watchdog = &watchdog{pool: p, notices: j.notices}
	j.judge = &judge{pool: p, notices: j.notices, shutdown: j.shutdown}
	return j
}

// loop starts the workers, and handles events until no worker is left or the launcher has detached. signals carries
// the signals that ringrun receives. The result determines ringrun's exit status.
func (j *job) loop(signals <-chan syscall.Signal) error {
	defer j.links.readers.Wait()
	defer j.end()
	j.notices.hold = time.NewTimer(viewHold)
	j.begin()
	j.timers.after(linkTick, j.links.tendLinks)
	j.timers.after(watchTick, j.watchdog.watch)

	// Commands such as ringrun status and ringrun stop find the workers through this list.
	j.writeList(proc.Identify(os.Getpid()))

	for j.goesOn() {
		select {
		case e := <-j.links.events:
			j.handle(e)
			if j.opts.detach && !j.stopping() {
				j.tryDetach()
			}
		case s := <-signals:
			j.signalled(s, signals)
		case <-j.shutdown.deadline.C:
			j.shutdown.deadlinePassed()
		case <-j.notices.hold.C:
			j.notices.tellViews(true)
		case <-j.timers.timer.C:
			j.timers.due()
		case a := <-j.scheduler.newAgents:
			j.links.agentArrived(a)
		case all := <-j.links.hostLists:
			j.links.hostList = append([]hosts.Host{}, all...) // an empty list counts too
			j.links.settle()
		case a := <-j.joined.answers:
			j.joined.answered(a)
		case why := <-j.opts.recalls:
			j.shutdown.recall(why)
		case n := <-j.opts.sizes: // ringrun chaos changes the number of workers
			j.scheduler.updateHosts([]hosts.Host{{Name: "localhost", Slots: n, Local: true}})
		}
	}

	// Print the messages that were held back, so that the summary comes after them.
	j.out.Merger.Flush()
	j.notices.written.tell(j.out)
	j.comeback.jobEnds(j)
	outcome := j.judge.outcome()
	if err := j.collectResults(signals); err != nil {
		if !errors.As(err, new(proc.Interrupted)) {
			j.out.Note("%v", err)
			err = console.ExitStatus(1)
		}
		outcome = cmp.Or(outcome, err)
	}
	return j.notices.conclude(outcome)
}

func (j *job) goesOn() bool {
	if j.detached || j.withdrawal != stays || j.shutdown.stage == givenUp {
		return false
	}
	return j.scheduler.hasWork() || j.links.awaitsHosts()
}

// begin connects to the agents, and unless this launcher attaches starts the first workers.
func (j *job) begin() {
	if j.attached {
		j.run.Founded = true
		j.links.followCharter()
		j.reserve(j.opts.n)
		return
	}

	for _, s := range j.openHosts() {
		j.add(s)
	}
	j.reviseCharter()
	for _, h := range j.hosts {
		if h.conn != nil {
			j.links.listen(h)
		}
	}
	j.starter.startFirstWorkers()
	j.joined.pollRun()
}

// handle acts on one event of an agent. It runs in the event loop.
func (j *job) handle(e connEvent) {
	h := e.host
	if e.conn == nil || e.conn != h.conn {
		return // the connection has been dropped
	}
	j.noteDeath(e.Event)

	switch e.Kind {
	case agent.EvNote:
		j.out.Note("%s", e.Text)
		j.judge.hasOtherCode = j.judge.hasOtherCode || e.Status != 0
	case agent.EvStarted:
		j.scheduler.started(h, e.Event)
	case agent.EvDeclined:
		j.scheduler.declined(h, e.ID)
	case agent.EvRefused:
		j.scheduler.startFailed(h, e.Event)
	case agent.EvReport, agent.EvTorch, agent.EvExited:
		j.handleWorker(e)
	case agent.EvSource:
		j.opts.code.learn(h.Name, e.Event)
	case agent.EvWritten:
		j.notices.written.add(h.Name, e.Files)
		h.addResults(e.Files)

	case agent.EvOpened:
		j.links.opened(h, e.Event)
	case agent.EvRole:
		h.hasCompany = e.HasCompany
		j.links.roleChanged(h, e.Role)
	case agent.EvBegan:
		h.earlierResults = h.results
		j.scheduler.agentBegan(h)
	case agent.EvAbandoned:
		j.scheduler.follow(h)
		j.scheduler.loseWorkers(h, e.Text, false)
	case agent.EvLeaving:
		j.shutdown.hostLeaves(h, e.Event)
	case agent.EvLost:
		j.links.linkLost(h, e.Text)

	case agent.EvStopped:
		j.shutdown.stopped(h, e.Event)
	case agent.EvVerdict:
		j.recorded = cmp.Or(j.recorded, &e.Status)
	case agent.EvCharter:
		if e.Charter != nil && e.Charter.Check() == nil && j.charter.Update(*e.Charter) {
			j.links.followCharter()
		}
	}
}

// handleWorker acts on an event about a worker that has started.
func (j *job) handleWorker(e connEvent) {
	w := e.worker
	if w != nil && e.Kind == agent.EvExited {
		w.exited = true
		w.exitedAt = time.UnixMilli(e.Time)
	}

	switch {
	case w == nil, w.State != life.Running:
		j.strayReport(e.Line)
	case e.Kind == agent.EvReport:
		j.report(e.Worker, e.Line, time.UnixMilli(e.Time))
	case e.Kind == agent.EvTorch:
		j.starter.torchSeen(e.Worker, e.Torch)
	default:
		j.exited(e.Worker, e.Event)
	}
}

// exited records that the process of worker i has exited, prints how, and schedules a replacement if one is needed.
func (j *job) exited(i int, e agent.Event) {
	w := j.workers[i]
	j.driver.Ended(i, e)

	// Update the files that other commands read: the list of workers, the exit record that ringrun autopsy needs
	// of a worker on another host, and the record of the worker's address.
	j.listWorkers()
	if e.End != nil && !w.conn.Host.Local {
		runs.KeepEnd(j.charter.Run, *e.End)
	}
	if w.forget != nil {
		w.forget()
	}

	how := DescribeExit(e)
	wasStopping := j.stopping()
	j.run.Exit(&w.Worker, e.Status, e.Signal)
	j.excuseUntrained(w)
	w.WasCutOff = w.WasCutOff || e.Unattended || len(j.unreached()) > 0
	if w.State == life.Finished {
		j.views.finished[w.id] = true
	}

	// Report the exit. If worker 0 has exited before it created the run, no worker can join, so the job ends.
	switch {
	case j.stopping() || w.State == life.Dropped:
	// The exit was expected, and needs no message.
	case j.run.Founded || i > 0:
		j.notices.exited(i, e, how)
	case w.State == life.Finished && j.opts.step == nil:
		j.starter.endUntrained()
	case j.opts.isElastic() && j.notices.reasons.shown(refusalIn(w.stderr.String())):
		j.shutdown.fail("the run cannot start, because of the error above")
	default:
		j.shutdown.fail("worker 0, which starts the run, ended before other workers could join it (%s)%s", how, w.lastError())
	}

	if j.opts.isMeasured() {
		j.measurer.measuredExit(i, how)
	}
	if !wasStopping {
		j.checkFiles(w)
	}

	// A job with fixed ranks stops when it loses one. Any other job may replace the worker.
	j.shutdown.checkRanks()
	if j.run.Founded && !j.stopping() {
		j.scheduler.scheduleRestart(i, how, time.UnixMilli(e.Time))
	}

	// A newcomer that may just not have reached the run does not make the job fail.
	if w.State == life.Failed && w.Newcomer && !w.Joined && w.WasCutOff {
		w.State = life.Dropped
	}

	// Worker 0 may still be waiting for this worker to join. And with -join, this worker may have been the
	// launcher's last source of reports about the run.
	j.starter.lowerExpected()
	j.joined.pollRun()

	// If the worker's host or slot was removed, its agent may no longer be needed, and the run has room for a
	// worker in another slot.
	j.dismiss(w.slot.host)
	if w.Reason == life.Removed {
		j.scheduler.fill()
	}

	// The message about a view without this worker may have been held back until its fate was known.
	j.notices.tellViews(false)
}

// DescribeExit returns how a process has exited, such as "with status 1" or "killed by SIGKILL".
func DescribeExit(e agent.Event) string {
	switch {
	case e.End != nil && e.End.OOM:
		return "killed for lack of memory"
	case e.Signal != 0:
		return "killed by " + unix.SignalName(e.Signal)
	}
	return fmt.Sprintf("with status %d", e.Status)
}

// end stops the background goroutines and, unless the job is detached, closes the agents and removes the
// files through which other commands find the run.
func (j *job) end() {
	j.cancel()
	j.background.Wait()
	if j.detached {
		return
	}

	// Closing a connection waits for its agent, so all are closed concurrently.
	var closing sync.WaitGroup
	for _, h := range j.hosts {
		if h.conn != nil {
			closing.Go(func() { j.leaveAgent(h) })
		}
	}
	closing.Wait()

	j.removeRecords()
	if j.listFile != "" {
		ownfiles.Remove(j.listFile)
	}
}
