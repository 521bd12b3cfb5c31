package launcher

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
)

// Starting a worker, and watching that its program calls elastic.Run in time. A worker that runs but has not
// called it is "absent": the launcher warns after absentAfter, and gives up after -start-timeout.

// start asks the agent to start worker i, which joins the run at some of addrs, or creates it if there are none.
func (j *job) start(i int, addrs []string) {
	w := j.workers[i]
	w.conn = cmp.Or(w.slot.host.conn, w.conn) // a host that is away gets the request later
	w.state = running
	s := j.describe(i, addrs)
	if err := j.driver.Starts(&s); err != nil {
		w.state = failed
		j.fail("worker %d: %v", i, err)
		return
	}
	w.conn.Send(agent.Request{Start: &s})
	if !w.ahead {
		j.watchStartup(w)
	}
}

// startAhead starts the other workers of a script together with the founder, since a script takes long to load.
func (j *job) startAhead() {
	if j.opts.driver != nil {
		return
	}
	for i, w := range j.workers {
		if w.state == waiting {
			w.ahead = true
			j.start(i, nil)
		}
	}
}

// torchSeen handles what an agent has found out about a worker that has loaded torch, and is not in the run yet.
//
// A missing hook alone is not a failure: the process may only prepare data, or import a ringrun that pip has installed.
func (j *job) torchSeen(i int, torch agent.Torch) {
	w := j.workers[i]
	if j.stopping() || w.called {
		return
	}
	w.noHook = torch.NoHook

	othersWait := !j.founded && slices.ContainsFunc(j.workers, func(w *worker) bool { return w.state == waiting })
	switch {
	case torch.NoHook == "" && torch.HasStore && othersWait:
		j.startAhead() // the script waits for the other ranks before it calls init_process_group
	case torch.NoHook == "":
	case torch.AtMasterPort && othersWait:
		j.fail("%s", j.missingHook(i))
	case torch.HasStore || w.toldAbsent:
		j.out.Note("%s", j.missingHook(i))
	}
}

// missingHook explains why the Python of one of these workers cannot find the run. It returns "" if no cause is known.
func (p *pool) missingHook(workers ...int) string {
	for _, i := range workers {
		if why := p.workers[i].noHook; why != "" {
			return fmt.Sprintf("torch.distributed in worker %d cannot join the run, because %s", i, why)
		}
	}
	return ""
}

// direct sends these workers the addresses at which they join; none if there will be no run.
func (j *job) direct(addrs []string) {
	for i, w := range j.workers {
		switch {
		case !w.ahead:
		case w.state == running:
			s := j.describe(i, addrs)
			w.conn.Send(agent.Request{Direct: &s})
			j.watchStartup(w)
		case w.state == finished && len(addrs) > 0:
			w.state = deserted
			j.notices.exited(i, agent.Event{}, "")
		}
		w.ahead = false
	}
}

// describe returns what the agent must know to start worker i.
func (j *job) describe(i int, addrs []string) agent.Start {
	w := j.workers[i]
	s := agent.Start{
		Worker: w.number, Path: w.conn.Prog, Args: j.opts.args, Expand: j.opts.inFile, Dir: j.opts.workingDir(), Env: j.env(w), NextEnv: j.nextEnv(w),
		Script: j.opts.script, Data: w.conn.Data.Archive, Remote: !w.conn.IsOrigin, Ahead: w.ahead, LauncherFiles: j.opts.ownFiles(),
		Output: j.opts.output, Run: j.cred.Run(), Grace: j.opts.worker.Grace, RankGrace: j.opts.rankGrace,
		Beside: len(w.slot.host.slots), Place: w.slot.local,
		Follows: w.newcomer, Port: w.slot.port, Yields: j.founded, // a founder keeps its port: others may know it already
	}
	if len(addrs) > 0 {
		s.JoinAddrs = sampleAddrs(addrs)
		s.Toward = hosts.Of(s.JoinAddrs)
		s.Env = append(s.Env, "RINGRUN_JOIN="+strings.Join(s.JoinAddrs, ","))
	} else if !w.ahead {
		s.Reached, s.Toward = w.conn.Reached(j.conns), w.conn.Toward(j.conns)
		if j.opts.step != nil {
			s.Toward = j.opts.step.Others()
		}
		s.Env = append(s.Env, "RINGRUN_FOUND=1")
	}
	j.opts.address(w, &s)
	return s
}

const (
	absentAfter      = 10 * time.Second // until the warning
	importTime       = 50 * time.Second // more for a script, which imports torch
	defaultStartWait = "10m"            // the default of -start-timeout
)

// watchStartup sets two timers for a worker that has just been started: one warns if it is absent, one gives
// it up. The warning is postponed while other workers still begin to listen, because on a crowded host they
// start one after the other.
func (j *job) watchStartup(w *worker) {
	w.began = time.Now()
	late := j.startupDelay(w.conn)
	var look func()
	look = func() {
		since := time.Since(w.began)
		if rest := absentAfter - time.Since(j.lastListening); rest > 0 && w.state == running && w.addr == "" {
			j.timers.after(rest, look)
		} else if all := j.absent(min(since, absentAfter)); slices.Contains(all, j.number(w)) {
			j.notices.tellAbsent(all, since)
		}
	}
	if j.opts.script != nil {
		j.timers.after(absentAfter+importTime+late, look)
	} else {
		j.timers.after(absentAfter+late, look)
	}
	if j.opts.startWait > 0 {
		j.timers.after(j.opts.startWait+late, func() {
			j.timers.afterBeats(restartBeats, RestartHold/restartBeats, func() { j.giveUp(w) })
		})
	}
}

// absent lists the workers that have run for the given time without calling elastic.Run. A worker that has
// called it and cannot find the run reports that itself.
func (p *pool) absent(since time.Duration) (all []int) {
	for i, w := range p.workers {
		if w.state == running && w.addr == "" && !w.called && !w.ahead && !w.isAway() && time.Since(w.began) >= since-absentAfter/10 {
			all = append(all, i)
		}
	}
	return all
}

// tellAbsent warns once about each absent worker.
func (n *notices) tellAbsent(all []int, since time.Duration) {
	all = slices.DeleteFunc(slices.Clone(all), func(i int) bool { return n.workers[i].toldAbsent })
	if len(all) == 0 || n.stopping() {
		return
	}
	for _, i := range all {
		n.workers[i].toldAbsent = true
	}
	until := "ringrun waits indefinitely (-start-timeout 0); Ctrl-C ends it"
	if n.opts.startWait > 0 {
		until = fmt.Sprintf("ringrun waits up to -start-timeout %v; Ctrl-C ends it", n.opts.startWait)
	}
	wait := ""
	switch {
	case !n.founded:
		wait = ", and the other workers are waiting for it"
	case n.opts.detach:
		wait = ", and -detach waits for that call"
	}
	n.out.Note("%s%s: does %s call it, or is it still busy before the call? %s", n.opts.notCome(all, console.Round(since)), wait, n.opts.progName(), until)
	if cause := n.missingHook(all...); cause != "" {
		n.out.Note("%s", cause)
	}
}

func (o *options) notCome(all []int, d time.Duration) string {
	verbs := console.Either(len(all), "runs but has", "run but have")
	return fmt.Sprintf("%s %s not called %s within %v", console.Workers(all), verbs, o.entry(), d)
}

// entry names the function with which the program joins the run.
func (o *options) entry() string {
	switch {
	case o.isElastic():
		return "Trainer.train or Trainer.fit"
	case o.script == nil:
		return "elastic.Run"
	case o.script.ImportsRingrun():
		return "Replica.batches or ringrun.join"
	}
	return "Replica.batches, ringrun.join, init_process_group or hvd.init"
}

// unfinished says how a program may have exited without leaving the run.
func (o program) unfinished() string {
	if o.script != nil {
		return "Python did not exit normally (was os._exit called?)"
	}
	return "elastic.Run had not returned (was os.Exit called?)"
}

// progName names the program in messages: of a Python command line, the script.
func (o program) progName() string {
	if s := o.script; s != nil && s.At >= 0 {
		return s.Args[s.At]
	}
	return o.prog
}

// giveUp acts on -start-timeout. It fails the job if the founder is absent, and kills other absent
// workers.
func (j *job) giveUp(w *worker) {
	if h := w.slot.host; w.state == running && (h.isCutOff() || h.catchingUp) { // it may have called long ago
		j.timers.after(redialPause, func() { j.giveUp(w) })
		return
	}

	all := j.absent(j.opts.startWait)
	if j.stopping() || !slices.Contains(all, j.number(w)) {
		return
	}
	why := fmt.Sprintf("%s (-start-timeout): %s must call it; if the program needs more time before the call, raise the timeout", j.opts.notCome(all, j.opts.startWait), j.opts.progName())
	if cause := j.missingHook(all...); cause != "" {
		why = fmt.Sprintf("-start-timeout %v has passed, and %s", j.opts.startWait, cause)
	}
	if !j.founded {
		j.fail("%s", why)
		return
	}
	j.out.Note("%s; it is killed", why)
	for _, i := range all {
		j.signal(syscall.SIGKILL, i)
	}
}

// missingPause is the time between two attempts to reach the founder.
const missingPause = 100 * time.Millisecond

// lowerExpected is called when a worker has exited. The founder (worker 0) waits for all initial workers; if
// one of them has exited before it joined, the founder is told to expect fewer.
func (j *job) lowerExpected() {
	if !j.founded || j.attached || j.stopping() || j.over || len(j.opts.join) > 0 || j.opts.step != nil || j.addrsOf > 1 {
		return
	}
	expected := 0
	first := j.workers[:min(j.opts.n, len(j.workers))]
	for _, w := range first {
		if w.joined || w.state == waiting || w.state == running {
			expected++
		}
	}
	founder := j.workers[0]
	if expected == len(first) || founder.state != running {
		return
	}
	elsewhere := max(j.opts.seat.Size-j.opts.n, j.opts.worker.MinSize-j.opts.n, 0)
	a, addr, path := runs.ClientOf(j.cred), founder.addr, fmt.Sprintf("/expect?peers=%d", expected+elsewhere)
	j.background.Go(func() {
		for a.Post(j.ctx, addr, path) != nil && proc.Sleep(j.ctx, missingPause) == nil {
		}
	})
}
