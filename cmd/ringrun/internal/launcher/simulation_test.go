package launcher

import (
	"math/rand/v2"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/ring/ringtest"
	"github.com/ringrun/ringrun/ring/ringtest/seeds"
)

// TestSimulation plays jobs with random mishaps, and then repairs all hosts. It checks these promises:
//
//   - No slot has two workers, no drained worker is replaced, and no second run is founded.
//   - No healthy worker is ended without a request.
//   - The other slots are filled again, with a launcher or without.
//   - All launchers and agents exit.
//   - Each launcher's status is true, also that of one which attaches afterwards.
func TestSimulation(t *testing.T) {
	usual := 40
	if ringtest.InTier(ringtest.Merge) {
		usual = 300
	}

	seeds.Each(t, usual, func(t *testing.T, seed uint64) {
		random := rand.New(rand.NewPCG(seed, 0))
		slots := make([]int, 1+random.IntN(4))
		for i := range slots {
			slots[i] = 1 + random.IntN(2)
		}
		simulate(t, seed, slots, func(w *world) { (&randomJob{world: w, script: random}).play() })
	})
}

type randomJob struct {
	*world
	script *rand.Rand // only the test's goroutine draws from it

	lostResult bool // a disk that knew of the end of the run is gone
}

func (r *randomJob) chance(percent int) bool { return r.script.IntN(100) < percent }

// pick returns one of some things, or nil.
func pick[T any](r *randomJob, all []*T) *T {
	at := r.script.Float64()
	if len(all) == 0 {
		return nil
	}
	return all[int(at*float64(len(all)))]
}

func (r *randomJob) play() {
	r.opts.restart = 50 // slots that rest have a story of their own
	r.opts.giveUp = 2 * time.Minute
	if r.chance(20) {
		r.opts.pauseLimit = 20 * time.Second
	}
	if r.chance(30) {
		r.opts.worker.StepTimeout = 15 * time.Second
	}
	r.opts.detach = r.chance(15)
	r.launch(pick(r, r.hosts))
	if r.chance(75) {
		r.pass(6 * time.Second)
	}

	for range 1 + r.script.IntN(12) {
		r.pass(simTick << r.script.IntN(8))
		r.isLastStep = r.isLastStep || r.chance(4)
		r.strike()
	}

	r.pass(simTick << r.script.IntN(8))
	r.repair()
	r.checkSlots()
	r.checkEnd()
}

// strike causes one mishap.
func (r *randomJob) strike() {
	h := pick(r, r.hosts)
	p := pick(r, r.filter(func(p *simPeer) bool { return p.phase != dead }))
	l := pick(r, slices.DeleteFunc(slices.Clone(r.launchers), func(l *simLauncher) bool { return !l.lives() }))

	switch n := r.script.IntN(100); {
	case h.isOff, h.side != 0 && n < 50:
		r.move(h, 0)
	case n < 38:
		r.strikeWorker(p)
	case n < 52:
		r.move(h, 1+n%2)
	case n < 60:
		r.powerOff(h)
		if n < 54 {
			r.wipe(h)
		}
	case n < 67:
		r.shutDown(h)
	case n < 71:
		r.killAgent(h)
	case n < 78:
		r.closeConnections()
	case n < 93:
		r.attach(h)
	case n < 94:
		r.stop(h)

	case l == nil:
	case n < 97:
		r.mayEnd = true
		r.killLauncher(l)
	default:
		s := []syscall.Signal{syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP}[n%3]
		r.logf("launcher %d gets signal %d", slices.Index(r.launchers, l), s)
		r.wasStopped = true
		l.signal(s)
	}
}

// wipe replaces a host that is off by a new one of the same name.
func (r *randomJob) wipe(h *simHost) {
	r.logf("%s gets an empty disk", h.name)
	h.disk = r.newDisk()
	for _, p := range r.filter(func(p *simPeer) bool { return p.host == h }) {
		p.wentWithHost = true
		r.lostResult = r.lostResult || (r.isFinished && slices.Contains(r.members, p))
	}
}

func (r *randomJob) strikeWorker(p *simPeer) {
	switch n := r.script.IntN(10); {
	case p == nil:
	case n < 5 || !p.isHealthy():
		p.signal(syscall.SIGKILL)
	case n < 6:
		p.leave(event.Event{Kind: event.Failed, Error: "a crash"})
	case n < 7:
		r.logf("%v freezes", p)
		p.isFrozen = true
	case n < 8:
		p.report(event.Event{Kind: event.Ending}) // as a rank of Horovod does on SIGTERM
		r.drain(p)
	default:
		p.status = n % 2
		r.drain(p)
	}
}

// repair boots and connects all hosts. A frozen worker for which nobody waits stays so.
func (r *randomJob) repair() {
	for _, h := range r.hosts {
		r.move(h, 0)
	}
	for _, p := range r.members {
		p.isFrozen = false
	}
	r.pass(5 * time.Second)
}

func (r *randomJob) hasLauncher() bool {
	return slices.ContainsFunc(r.launchers, func(l *simLauncher) bool { return l.lives() && l.job.term > 0 })
}

// checkSlots waits until the slots are filled, if the run goes on.
func (r *randomJob) checkSlots() {
	lacksReplacement := func(p *simPeer) bool {
		hasSupervisor := r.hasLauncher() || p.host.agent == p.agent
		return p.phase == dead && p.deservesReplacement() && r.lastIn(p.host, p.start.Place) == p && hasSupervisor
	}
	isFull := func() bool {
		goesOn := !r.wasStopped && !r.mayEnd && slices.ContainsFunc(r.members, (*simPeer).isActive)
		return !goesOn || !slices.ContainsFunc(r.peers, lacksReplacement)
	}

	if !r.until(3*time.Minute, isFull) {
		r.Errorf("slots stay empty after %v", r.filter(lacksReplacement))
	}
}

// checkEnd lets the training end.
func (r *randomJob) checkEnd() {
	r.isLastStep = true
	witnesses := slices.DeleteFunc(slices.Clone(r.launchers), func(l *simLauncher) bool { return !l.lives() })
	r.until(time.Minute, r.isQuiet)

	// Only a launcher can tell that a finished run needs a frozen worker no more.
	if !r.hasLauncher() || !r.isFinished || r.lostResult {
		for _, p := range r.peers {
			p.isFrozen = false
		}
	} else if !r.until(time.Minute, r.isQuiet) {
		r.Error("the job does not end with its run")
	}
	if !r.until(15*time.Minute, r.isQuiet) {
		r.Fatal("the job does not end")
	}

	witnesses = append(witnesses, r.attach(pick(r, r.hosts)))
	if !r.until(time.Minute, r.isQuiet) {
		r.Fatal("attach does not end")
	}

	isExcused := r.lostResult || r.wasStopped || r.mayEnd || slices.ContainsFunc(r.peers, (*simPeer).failsTheJob)
	for _, l := range witnesses {
		if r.hasResult() && l.status != 0 && !isExcused {
			r.Errorf("the run has finished, but launcher %d has status %d", slices.Index(r.launchers, l), l.status)
		}
	}
}

// deservesReplacement applies the manual's rules to a dead worker.
func (p *simPeer) deservesReplacement() bool {
	return !p.wasDrained && (p.hasJoined || p.start.Follows) && !p.wasLate
}

// failsTheJob reports whether a worker has failed in a way that the manual does not excuse.
func (p *simPeer) failsTheJob() bool { return p.status != 0 && !p.hasJoined && !p.start.Follows }
