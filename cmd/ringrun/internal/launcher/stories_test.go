package launcher

import (
	"errors"
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/ringrun/ringrun/elastic/event"
)

// The rules of the pages in docs/run, each as one story in a simulated world.

// train starts a job, and waits for its first step.
func (w *world) train(from *simHost) *simLauncher {
	l := w.launch(from)
	w.expect("a first step", time.Minute, func() bool { return w.trained > 0 })
	w.pass(time.Second)
	return l
}

func (w *world) expect(what string, limit time.Duration, holds func() bool) {
	w.Helper()
	if !w.until(limit, holds) {
		w.Fatalf("within %v, want %s", limit, what)
	}
}

func (w *world) expectPeers(n int) {
	w.Helper()
	w.pass(30 * time.Second)
	if got := len(w.filter((*simPeer).isHealthy)); got != n {
		w.Fatalf("%d peers train, want %d", got, n)
	}
}

// ends waits for a launcher's exit, and checks its status and that some texts were printed once.
func (w *world) ends(l *simLauncher, status int, texts ...string) {
	w.Helper()
	w.expect("the launcher's exit", time.Minute, func() bool { return l.hasEnded })
	if l.status != status {
		w.Errorf("status %d, want %d", l.status, status)
	}
	for _, text := range texts {
		if n := strings.Count(w.transcript(), text); n != 1 {
			w.Errorf("%q is printed %d times, want once", text, n)
		}
	}
}

// withAndWithoutLauncher plays a story twice, on hosts with two, one and one slots. The second time the launcher is cut
// off during the story. Then the training ends, and the launcher must have the same status.
func withAndWithoutLauncher(t *testing.T, setUp func(*options), status int, story func(*world)) {
	for side, name := range []string{"launcher", "alone"} {
		t.Run(name, func(t *testing.T) {
			simulate(t, 1, []int{2, 1, 1}, func(w *world) {
				w.opts.giveUp = time.Hour
				if setUp != nil {
					setUp(&w.opts)
				}
				l := w.train(w.hosts[0])
				w.move(l.host, side)
				w.pass(10 * time.Second)

				story(w)

				w.isLastStep = true
				w.pass(5 * time.Second)
				w.move(l.host, 0)
				w.ends(l, status)
			})
		})
	}
}

func TestWhichWorkersAreReplaced(t *testing.T) {
	type act func(p *simPeer)
	dies := func(s syscall.Signal) act { return func(p *simPeer) { p.exit(0, s) } }
	fails := func(e event.Event) act {
		return func(p *simPeer) {
			p.leave(e)
			p.status = 1
		}
	}
	reports := func(e event.Event) act { return func(p *simPeer) { p.report(e) } }
	kill := dies(syscall.SIGKILL)
	draining := reports(event.Event{Kind: event.Draining})

	siblingEnds := func(p *simPeer) {
		sibling := p.lastIn(p.host, 0)
		sibling.report(event.Event{Kind: event.Ending})
		p.drain(sibling)
		p.pass(10 * time.Second)
	}
	allDie := func(p *simPeer) {
		for _, other := range p.peers {
			kill(other)
		}
	}
	trainingEnds := func(p *simPeer) {
		p.isLastStep = true
		p.movePeers()
	}
	trainsAgain := func(p *simPeer) {
		for _, other := range p.peers {
			other.report(event.Event{Kind: event.Done})
			other.report(event.Event{Kind: event.Joining, Training: 2})
		}
	}

	for name, tt := range map[string]struct {
		acts         []act
		setUp        func(*options)
		replacements int
		status       int
	}{
		"killed":                      {acts: []act{kill}, replacements: 1},
		"an error":                    {acts: []act{fails(event.Event{Kind: event.Failed})}, replacements: 1},
		"an error in a save":          {acts: []act{draining, fails(event.Event{Kind: event.Failed})}, replacements: 1},
		"an error has ended its loop": {acts: []act{draining, fails(event.Event{Kind: event.Drained, Error: "its loop has ended"})}, replacements: 1},
		"another was asked to end":    {acts: []act{siblingEnds, kill}, replacements: 1},

		"status 0":             {acts: []act{dies(0)}},
		"SIGTERM":              {acts: []act{dies(syscall.SIGTERM)}},
		"SIGINT":               {acts: []act{dies(syscall.SIGINT)}},
		"SIGHUP":               {acts: []act{dies(syscall.SIGHUP)}},
		"drained and status 1": {acts: []act{fails(event.Event{Kind: event.Drained})}},
		"drained too slowly":   {acts: []act{draining, fails(event.Event{Kind: event.Failed, Final: true})}},
		"a final error":        {acts: []act{fails(event.Event{Kind: event.Failed, Final: true})}, status: 1},
		"all are dead":         {acts: []act{allDie}, status: 1},
		"training is complete": {acts: []act{trainingEnds, kill}},
		"a later training":     {acts: []act{trainsAgain, kill}},
		"-restart never":       {acts: []act{kill}, setUp: func(o *options) { o.restart = 0 }},
	} {
		t.Run(name, func(t *testing.T) {
			withAndWithoutLauncher(t, tt.setUp, tt.status, func(w *world) {
				victim := w.lastIn(w.hosts[1], 1)
				for _, do := range tt.acts {
					do(victim)
				}
				w.pass(30 * time.Second)
				if got := len(w.peers) - 4; got != tt.replacements {
					w.Errorf("%d replacements, want %d", got, tt.replacements)
				}
			})
		})
	}
}

func TestInitialWorkerThatNeverJoinedIsNotReplaced(t *testing.T) {
	for side := range 2 {
		simulate(t, 1, []int{3}, func(w *world) {
			l := w.launch(w.hosts[0])
			w.expect("all starts", time.Minute, func() bool { return len(w.peers) == 3 })
			w.move(l.host, side)
			w.peers[2].exit(1, 0)
			w.expectPeers(2)
		})
	}
}

// Each replacement here dies before it joins.
func TestDelayDoublesUntilTheSlotRests(t *testing.T) {
	withAndWithoutLauncher(t, nil, 0, func(w *world) {
		for _, usual := range []time.Duration{time.Second, 2 * time.Second, 4 * time.Second, 30 * time.Minute} {
			starts, died := len(w.peers), time.Now()
			w.lastIn(w.hosts[1], 1).signal(syscall.SIGKILL)
			w.expect("a replacement", usual*5/4+2*time.Second, func() bool { return len(w.peers) > starts })
			if took := time.Since(died); took < usual*3/4 {
				w.Errorf("a replacement after %v, want about %v", took, usual)
			}
		}
		w.expectPeers(4)
	})
}

func TestRefusedReplacementIsNoFailure(t *testing.T) {
	withAndWithoutLauncher(t, nil, 0, func(w *world) {
		w.hosts[1].refusal = errors.New("train.py has changed")
		w.lastIn(w.hosts[1], 1).signal(syscall.SIGKILL)
		w.expectPeers(3)
	})
}

func TestUnlikeNewcomerIsNoFailure(t *testing.T) {
	withAndWithoutLauncher(t, nil, 0, func(w *world) {
		w.lastIn(w.hosts[1], 1).signal(syscall.SIGKILL)
		w.expectPeers(4)
		w.lastIn(w.hosts[1], 1).leave(event.Event{Kind: event.Failed, Final: true})
		w.expectPeers(3)
	})
}

func TestFrozenWorkerEndsWithTheRun(t *testing.T) {
	for host := 1; host <= 2; host++ {
		withAndWithoutLauncher(t, nil, 0, func(w *world) {
			frozen := w.lastIn(w.hosts[host], 0)
			frozen.isFrozen = true
			if w.until(2*time.Minute, func() bool { return frozen.phase == dead }) {
				w.Error("a worker was killed during the run without -step-timeout")
			}
		})
	}
}

func TestStepTimeoutReplacesFrozenWorkers(t *testing.T) {
	withAndWithoutLauncher(t, func(o *options) { o.worker.StepTimeout = time.Minute }, 0, func(w *world) {
		w.lastIn(w.hosts[2], 0).isFrozen = true
		w.expectPeers(3)
		w.pass(time.Minute)
		w.expectPeers(4)

		// The other two lack a majority, so no view leaves these behind.
		w.lastIn(w.hosts[1], 0).isFrozen = true
		w.lastIn(w.hosts[3], 0).isFrozen = true
		w.expectPeers(0)
		w.pass(2 * time.Minute)
		w.expectPeers(4)
	})
}

func TestPauseTimeout(t *testing.T) {
	for side := range 2 {
		simulate(t, 1, []int{1, 1, 1}, func(w *world) {
			w.opts.pauseLimit = time.Minute
			l := w.train(w.hosts[0])
			w.move(l.host, side)
			w.move(w.hosts[2], 2)
			w.move(w.hosts[3], 2)

			hasLeft := func() bool { return w.peers[0].hasLeft }
			if w.until(time.Minute, hasLeft) || !w.until(10*time.Second, hasLeft) {
				t.Fatal("the minority does not leave after a minute")
			}
			if side == 0 {
				w.ends(l, 1, "(-pause-timeout), so its workers leave")
			}

			// The majority has not been asked to stop.
			for _, h := range w.hosts {
				w.move(h, 0)
			}
			l = w.attach(w.hosts[0])
			w.expectPeers(3)
			w.isLastStep = true
			w.ends(l, 0)
		})
	}
}

func TestLongPauseIsExplained(t *testing.T) {
	simulate(t, 1, []int{1, 1}, func(w *world) {
		w.opts.giveUp = time.Minute
		l := w.train(w.hosts[1])
		w.powerOff(w.hosts[2])
		w.pass(3 * time.Minute)
		w.move(w.hosts[2], 0)
		w.expectPeers(2)
		w.isLastStep = true
		w.ends(l, 0, "-pause-timeout limits")
	})
}

func TestEachNewErrorOfSSHIsShown(t *testing.T) {
	simulate(t, 1, []int{1, 1, 1}, func(w *world) {
		l := w.train(w.hosts[0])
		w.closeConnections()
		for port := range 4 {
			w.hosts[3].sshError = fmt.Errorf([]string{"reset at port %d", "the host key in line %d has changed"}[port%2], port)
			w.expectPeers(3)
		}
		w.hosts[3].sshError = nil
		w.isLastStep = true
		w.ends(l, 0, "reset at port", "the host key")
	})
}

func TestHangUpStopsOnlyTheLastLauncher(t *testing.T) {
	for closed := range 2 {
		simulate(t, 1, []int{1, 1}, func(w *world) {
			both := []*simLauncher{w.train(w.hosts[1]), w.attach(w.hosts[0])}
			w.pass(5 * time.Second)
			both[closed].signal(syscall.SIGHUP)
			w.ends(both[closed], 129, "continues with another")
			w.expectPeers(2)

			w.wasStopped = true
			both[1-closed].signal(syscall.SIGHUP)
			w.ends(both[1-closed], 129)
			w.expectPeers(0)
		})
	}
}

func TestSignalsOnTheLaunchersHost(t *testing.T) {
	term, pair := []syscall.Signal{syscall.SIGTERM}, []syscall.Signal{syscall.SIGHUP, syscall.SIGTERM}
	for name, tt := range map[string]struct {
		signals            []syscall.Signal
		shutsDown, isKnown bool
		status, peers      int
	}{
		"systemd is stopping":      {term, true, true, 143, 1},
		"both without systemd":     {pair, false, false, 143, 1},
		"both while systemd runs":  {pair, false, true, 0, 0},
		"SIGTERM without systemd":  {term, false, false, 0, 0},
		"Ctrl-C during a shutdown": {[]syscall.Signal{syscall.SIGINT}, true, true, 130, 0},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, 1, []int{1, 1}, func(w *world) {
				l := w.train(w.hosts[1])
				l.job.system.shutsDown = func() (bool, bool) { return tt.shutsDown, tt.isKnown }
				w.wasStopped = true
				l.signal(tt.signals...)
				w.ends(l, tt.status)
				w.powerOff(l.host)
				w.expectPeers(tt.peers)

				if tt.peers > 0 {
					w.move(l.host, 0)
					w.attach(l.host)
					w.expectPeers(2)
				}
			})
		})
	}
}

func TestShutdownOfTheOnlyHostIsNoSuccess(t *testing.T) {
	simulate(t, 1, []int{2}, func(w *world) {
		l := w.train(w.hosts[1])
		l.job.system.shutsDown = func() (bool, bool) { return true, true }
		w.shutDown(l.host)
		w.ends(l, 143)

		w.move(l.host, 0)
		w.ends(w.attach(l.host), 143)
	})
}

func TestLostJournalIsNoSuccess(t *testing.T) {
	simulate(t, 1, []int{1, 1}, func(w *world) {
		l := w.train(w.hosts[1])
		w.drain(w.peers[1])
		w.expectPeers(1)
		w.powerOff(l.host)
		l.host.disk = w.newDisk()
		w.move(l.host, 0)
		w.pass(time.Minute)
		w.ends(w.attach(w.hosts[2]), 1, "no host knows how")
	})
}

func TestEarlierLauncherFollowsARebootedHost(t *testing.T) {
	simulate(t, 1, []int{1, 1}, func(w *world) {
		first := w.train(w.hosts[0])
		w.shutDown(w.hosts[1])
		second := w.attach(w.hosts[0])
		w.move(w.hosts[1], 0)
		w.expectPeers(2)

		w.drain(w.peers[1])
		w.expectPeers(1)
		w.isLastStep = true
		w.ends(first, 0)
		w.ends(second, 0)
	})
}

func TestStatusOfAnUnfinishedRun(t *testing.T) {
	for name, tt := range map[string]struct {
		end    func(w *world, last *simPeer)
		status int
	}{
		"ringrun stop":  {func(w *world, _ *simPeer) { w.stop(w.hosts[0]) }, 0},
		"ringrun drain": {(*world).drain, 0},
		"a shutdown":    {func(w *world, last *simPeer) { w.shutDown(last.host) }, 1},
		"a kill":        {func(_ *world, last *simPeer) { last.signal(syscall.SIGKILL) }, 1},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, 1, []int{1, 1}, func(w *world) {
				l := w.train(w.hosts[0])
				w.drain(w.peers[0])
				w.expectPeers(1)
				tt.end(w, w.peers[1])
				w.ends(l, tt.status)

				w.move(w.hosts[2], 0)
				w.ends(w.attach(w.hosts[0]), tt.status)
			})
		})
	}
}
