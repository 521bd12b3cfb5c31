package launcher

import (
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
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"golang.org/x/sys/unix"
)

// A job is the launcher's event loop: it lasts from the moment all agents are ready to the exit status, and
// decides which workers to start and to stop. Worker 0, the founder, starts first and creates the run; the
// others join it. With -join all workers join the run of another launcher instead.
//
// The goroutine that calls run owns all fields. Each agent's connection has another
// goroutine, which prints the output of workers and sends all other events to the loop.
type job struct {
	*pool
	notices notices
	events  chan connEvent
	quit    chan struct{} // closed when the loop no longer reads events
	cancel  context.CancelFunc
	readers sync.WaitGroup
	audit   auditFile
	trace   *runs.Recorder // nil: none

	// Changes of hosts; see hosts.go.
	lists      chan []hosts.Host
	arrivals   chan newHost
	startAgent func(context.Context, hosts.Host) (*agent.Conn, error)

	// Replacements; see restart.go.
	batch     *joinBatch // the next ones to start
	undecided int        // dead workers whose replacement is not decided yet
	lastCame  time.Time  // when the latest worker began to listen

	// The run of another launcher, with -join; see join.go.
	others     *runs.Client // nil: this launcher founds the run
	polling    bool         // a poll of its status is under way or scheduled
	answers    chan answer
	awaited    map[string]bool // peers that hold a request of awaitEnd
	othersOver bool            // that run has ended, or none of its peers is left
	othersDone bool            // that run has completed all its steps

	comeback comeback

	// Shutdown; see stop.go.
	deadline  *time.Timer    // of the current stage
	sig       syscall.Signal // the first signal that ringrun received
	sigAt     time.Time      // when it came
	broken    bool           // the job has failed, and the reason was printed
	untrained bool           // the founder exited with 0 without calling elastic.Run
	announced bool           // announceEnd has started
}

type connEvent struct {
	conn *agent.Conn
	agent.Event
}

func newJob(o options, cred runs.Credential, recs runs.Records, out *console.Printer) *job {
	p := &pool{opts: o, cred: cred, out: out, driver: o.driver, timers: newTimers(), recs: recs, addrs: o.join}
	if p.driver == nil {
		p.driver = noHooks{}
	}
	p.views = viewLog{
		founding: len(o.join) == 0 && max(o.n, o.seat.Size) > 1, single: o.n == 1 && o.hostsFrom == "",
		index: map[string]int{}, finished: map[string]bool{},
	}
	j := &job{
		pool: p, notices: notices{pool: p, said: map[string]bool{}},
		events: make(chan connEvent), quit: make(chan struct{}), lists: make(chan []hosts.Host), arrivals: make(chan newHost),
		answers: make(chan answer), awaited: map[string]bool{}, deadline: time.NewTimer(time.Hour),
	}
	j.deadline.Stop()
	p.ctx, j.cancel = context.WithCancel(context.Background())
	if len(o.join) > 0 {
		j.others = runs.ClientOf(cred)
	}
	return j
}

// run starts the workers and returns when none is left.
func (j *job) run(signals <-chan syscall.Signal) error {
	for _, s := range j.openHosts() {
		j.add(s)
	}
	for _, c := range j.conns {
		j.listen(c)
	}
	defer j.readers.Wait()
	defer j.end()
	j.notices.hold = time.NewTimer(viewHold)
	j.founded = len(j.opts.join) > 0
	if j.founded {
		for i, w := range j.workers {
			w.batch = len(j.workers)
			j.start(i, j.opts.join)
		}
		j.pollRun()
	} else {
		j.start(0, nil) // the others start when it listens; see founderListens
		j.startAhead()
	}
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
		case a := <-j.arrivals:
			j.agentArrived(a)
		case all := <-j.lists:
			j.updateHosts(all)
		case a := <-j.answers:
			j.answered(a)
		case n := <-j.opts.sizes:
			j.updateHosts([]hosts.Host{{Name: "localhost", Slots: n, Local: true}})
		}
	}
	j.out.Merger.Flush()
	j.notices.written.tell(j.out)
	j.comeback.jobEnds(j)
	return j.notices.conclude(j.verdict())
}

// listen starts the goroutines that read an agent's events and exchange heartbeats with it.
func (j *job) listen(c *agent.Conn) {
	j.readers.Go(func() { c.Read(func(e agent.Event) { j.forward(c, e) }) })
	if !c.Host.Local {
		j.readers.Go(func() { c.Beat(j.opts.lease, j.out.Note) })
	}
}

// forward prints output, and sends other events to the loop. It runs in the goroutine of a connection.
func (j *job) forward(c *agent.Conn, e agent.Event) {
	j.workersMu.Lock()
	workers := j.workers
	j.workersMu.Unlock()
	if e.Worker < 0 || e.Worker >= len(workers) {
		panic(fmt.Sprintf("event of worker %d of %d", e.Worker, len(workers)))
	}
	switch {
	case e.Kind == agent.EvOutput && e.Live:
		j.out.Draw(e.Worker, e.Stderr, e.Line)
		return
	case e.Kind == agent.EvOutput:
		if !e.Stderr || j.out.Objects != nil || !j.notices.reasons.repeats(e.Worker, e.Line) {
			j.out.Line(e.Worker, e.Stderr, e.Line)
		}
		if e.Stderr {
			text := string(e.Line)
			workers[e.Worker].lastStderr.Store(&text)
		}
		return
	case e.Kind == agent.EvLost:
		for i, w := range workers {
			if w.conn == c {
				j.out.Undraw(i)
			}
		}
	case e.Kind == agent.EvReport:
		j.notices.reasons.record(e.Line)
	}
	select {
	case j.events <- connEvent{c, e}:
	case <-j.quit:
	}
}

// handle acts on one event of an agent.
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
		why := fmt.Sprintf("worker %d cannot start on host %s: %s", e.Worker, e.conn.Host.Name, e.Text)
		if w.state = failed; w.newcomer {
			j.out.Note("%s", why)
			j.scheduleRestart(e.Worker, "not started")
			return
		}
		j.fail("%s", why)
	case agent.EvReport:
		j.report(e.Worker, e.Line)
	case agent.EvExited:
		j.exited(e.Worker, e.Event)
	case agent.EvWritten:
		j.notices.written.add(e.conn.Host.Name, e.Files)
	case agent.EvLeaving:
		j.hostLeaves(e.conn)
	case agent.EvLost:
		j.lost(e.conn, e.Text)
	}
}

// exited records a worker's exit, prints it, and schedules a replacement if one is needed.
func (j *job) exited(i int, e agent.Event) {
	w := j.workers[i]
	j.driver.Ended(i, e)
	j.listWorkers()
	if e.End != nil && !w.conn.Host.Local {
		if dir := runs.BoxesFor(j.cred.Run()); dir != "" {
			_ = e.End.Write(dir) // for an autopsy here; the run does not depend on it
		}
	}
	if w.forget != nil {
		w.forget()
	}
	how := fmt.Sprintf("with status %d", e.Status)
	switch {
	case e.End != nil && e.End.OOM:
		how = "killed for lack of memory"
	case e.Signal != 0:
		how = "killed by " + unix.SignalName(e.Signal)
	}
	if w.state = j.stateAfter(w, e); w.state == finished {
		j.views.finished[w.id] = true
	}
	switch {
	case j.stopping() || w.state == dropped:
	case j.founded || i > 0:
		j.notices.exited(i, e, how)
	case w.state == finished && j.opts.step == nil:
		j.endUntrained()
	default:
		j.fail("worker 0, which starts the run, ended before other workers could join it (%s)%s", how, w.lastError())
	}
	j.checkRanks()
	if j.opts.restart > 0 && j.founded && !j.stopping() && w.replaceable(e.Signal) {
		j.scheduleRestart(i, how)
	}
	j.lowerExpected()
	j.pollRun()
	j.dismiss(w.slot.host)
	if w.exitReason == removed {
		j.fill() // there is room for another
	}
	j.notices.tellViews(false)
}

// stateAfter returns the state of a worker that has ended.
func (p *pool) stateAfter(w *worker, e agent.Event) state {
	switch {
	case e.Signal == syscall.SIGTERM && w.part == drained: // SIGTERM killed its wrapper script
		return finished
	case e.Signal != 0:
		return killed
	case e.Status == 0 && w.part == outlived:
		return missed
	case e.Status == 0 && w.part == training && w.exitReason < asked && !p.stopping() && p.founded && !(p.fixed && w.joined):
		return deserted
	case e.Status == 0:
		return finished
	case w.newcomer && !w.joined && p.over: // the run had ended before it could join
		return dropped
	case w.exitReason >= late && !p.stopping(): // the others do not need it
		return killed
	}
	return failed
}

// endUntrained ends the job when the founder has exited with 0 without calling elastic.Run, for example
// after printing its usage. The other workers are not started, or are told so.
func (j *job) endUntrained() {
	j.untrained = true
	ahead := j.count(running) > 0
	j.direct(nil)
	if ahead {
		j.out.Note("worker 0 exited with status 0 without calling %s: there was nothing to train", j.opts.entry())
	}
	if others := j.dropUnstarted(); others > 0 {
		j.out.Note("worker 0 exited with status 0 without calling %s: there was nothing to train, and %s not started", j.opts.entry(), console.Either(others, "worker 1 was", "the other workers were"))
	}
}

// lost accounts for the workers of an agent that is gone. Its guard, or the
// kernel, has killed them.
func (j *job) lost(c *agent.Conn, why string) {
	var gone []int
	for i, w := range j.workers {
		if w.conn == c && c.Leaving && w.part == drained { // the host may come back
			w.slot.taken = false
		}
		if w.conn == c && (w.state == running || w.state == waiting) {
			w.state, w.slot.taken = killed, false
			gone = append(gone, i)
		}
	}
	if len(gone) > 0 && j.stage != givenUp {
		j.out.Note("lost the agent on host %s, and with it %s: %s", c.Host.Name, console.Workers(gone), why)
		j.notices.tellViews(false)
		if !j.founded && j.workers[0].state == killed {
			j.fail("worker 0, which starts the run, was lost before other workers could join it")
		}
	}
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
	var all sync.WaitGroup
	for _, c := range j.conns {
		all.Go(c.Close)
	}
	all.Wait()
	j.removeRecords()
	if j.listFile != "" {
		os.Remove(j.listFile)
	}
}

// timers holds functions that the event loop must call later. The loop calls due whenever timer fires.
type timers struct {
	timer *time.Timer
	tasks []task // by time
}

type task struct {
	at time.Time
	do func()
}

func newTimers() *timers {
	t := &timers{timer: time.NewTimer(time.Hour)}
	t.timer.Stop()
	return t
}

func (t *timers) after(d time.Duration, do func()) {
	t.tasks = append(t.tasks, task{time.Now().Add(d), do})
	slices.SortStableFunc(t.tasks, func(a, b task) int { return a.at.Compare(b.at) })
	t.reset()
}

// afterBeats calls do after n consecutive waits of one beat. A suspension of this host uses up only one of
// them, so the events that piled up meanwhile are handled before do is called.
func (t *timers) afterBeats(n int, beat time.Duration, do func()) {
	if n == 0 {
		do()
		return
	}
	t.after(beat, func() { t.afterBeats(n-1, beat, do) })
}

// due calls the functions whose time has come.
func (t *timers) due() {
	for len(t.tasks) > 0 && time.Until(t.tasks[0].at) <= 0 {
		do := t.tasks[0].do
		t.tasks = t.tasks[1:]
		do()
	}
	t.reset()
}

func (t *timers) reset() {
	if len(t.tasks) > 0 {
		t.timer.Reset(time.Until(t.tasks[0].at))
	}
}
