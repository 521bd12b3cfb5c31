package elastic

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/elastic/internal/backup"
	"github.com/ringrun/ringrun/elastic/internal/hang"
	"github.com/ringrun/ringrun/elastic/internal/stacks"
	"github.com/ringrun/ringrun/elastic/internal/stats"
)

// This file is the culprit's side of a stall; stall.go is that of the peers that wait. It measures how long the program
// makes no progress, and carries out the verdicts of package hang.

const (
	// hangCheck is the longest time between two looks. Config.StepTimeout has at least checksPerTimeout of them.
	hangCheck        = 2 * time.Second
	checksPerTimeout = 10

	progressRoute   = "/feature/progress"
	progressTimeout = 2 * time.Second
)

// A hangWatch watches the program of one peer.
type hangWatch struct {
	g        *Group
	reading  stats.Reading // at the last look
	progress atomic.Pointer[hang.Progress]
}

// watchHangs runs beside training.
func (g *Group) watchHangs(ctx context.Context) {
	w := &hangWatch{g: g}
	w.progress.Store(new(hang.Progress))
	g.routes.HandleFunc("GET "+progressRoute, func(to http.ResponseWriter, _ *http.Request) { answerJSON(to, w.progress.Load()) })

	interval := hangCheck
	if g.cfg.StepTimeout > 0 {
		interval = min(max(g.cfg.StepTimeout/checksPerTimeout, time.Millisecond), hangCheck)
	}
	tick := time.NewTicker(interval)
	defer tick.Stop()

	judge := hang.Judge{Timeout: g.cfg.StepTimeout}
	for {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}

		self := w.look(interval)
		verdict := judge.Look(self, func() []hang.Progress { return w.askOthers(ctx) })
		if verdict != hang.Continue {
			w.carryOut(ctx, verdict, self)
		}
	}
}

// look updates this peer's progress. It adds up intervals, so the time in which the process is suspended does not count.
func (w *hangWatch) look(interval time.Duration) hang.Peer {
	g := w.g
	before := w.progress.Load()
	r := g.monitor.Read()
	isSamePhase := r.Since.Equal(w.reading.Since)
	w.reading = r

	now := hang.Progress{Rank: g.lastOrCurrent().rank, Steps: r.Step, HasState: g.common.Load() != nil || g.isBare.Load()}
	switch {
	case r.Step != before.Steps:
	case r.Phase != stats.Computing && r.Phase != stats.Applying, isSamePhase && w.waitsWithinPhase():
		now.Waiting = before.Waiting + interval
	case isSamePhase && before.Waiting == 0:
		now.Busy = before.Busy + interval
	}
	w.progress.Store(&now)

	return hang.Peer{
		Progress:  now,
		StepTime:  g.monitor.StepTime(),
		CanResume: g.cfg.Checkpoint.Dir != "" || g.isBare.Load(),
		IsOver:    g.ending.Over() || g.drained.Err() != nil,
	}
}

// waitsWithinPhase reports whether the program waits for other peers although it counts as computing, as in a batch norm
// over all peers or after its last step. Any goroutine may call collectives, on any communicator, so only the stacks show
// that. The phases of a Bare ring are exact, and its adapter always waits for messages.
func (w *hangWatch) waitsWithinPhase() bool {
	collectives := reflect.TypeFor[allreduce.Comm]().PkgPath()
	copies := reflect.TypeFor[backup.Sender]().PkgPath()
	waits := func(s stacks.Stack) bool {
		return s.CallsInto(collectives) || s.CallsInto(copies) || s.Includes((*member).awaitGeneration) || s.Includes((*member).linger)
	}
	return !w.g.isBare.Load() && slices.ContainsFunc(stacks.Goroutines(Run), waits)
}

// askOthers returns the progress of the other peers that answer. In a large view it asks rank 0 and a random few.
func (w *hangWatch) askOthers(ctx context.Context) (all []hang.Progress) {
	peers := w.g.newestView().Peers
	client, err := w.g.node().ControlClient()
	if err != nil {
		return nil // watchStalls logs that
	}
	ctx, cancel := context.WithTimeout(ctx, progressTimeout)
	defer cancel()

	var mu sync.Mutex
	var asking sync.WaitGroup
	for i, rank := range rand.Perm(len(peers)) {
		if peers[rank].ID == w.g.id() || (i >= smallView && rank > 0) {
			continue
		}
		asking.Go(func() {
			var p hang.Progress
			if ask(ctx, client, http.MethodGet, peers[rank].Addr, progressRoute, nil, &p) == nil {
				mu.Lock()
				defer mu.Unlock()
				all = append(all, p)
			}
		})
	}
	asking.Wait()
	return all
}

// carryOut logs the program's stack, and kills the worker if that is the verdict.
func (w *hangWatch) carryOut(ctx context.Context, verdict hang.Verdict, self hang.Peer) {
	cfg := &w.g.cfg
	where := cmp.Or(cfg.partner.where(), "    unknown: the script does not answer")
	if ctx.Err() != nil || !w.g.monitor.Read().Since.Equal(w.reading.Since) || w.waitsWithinPhase() {
		w.reading = stats.Reading{} // the pause has ended meanwhile
		return
	}

	var outcome string
	switch {
	case verdict == hang.Kill:
		outcome = "so -step-timeout kills it"
	case verdict == hang.Spare:
		outcome = "but -step-timeout spares it, since no other peer could continue the run, and there is no -checkpoint"
	case cfg.StepTimeout > 0:
		outcome = fmt.Sprintf("and -step-timeout is %v", cfg.StepTimeout)
	default:
		outcome = "and is waited for without limit; -step-timeout replaces a worker that hangs"
	}
	text := fmt.Sprintf("this worker has been %s for %v in step %d, %s. It is at:\n%s",
		w.reading.Phase, event.Short(self.Busy), self.Steps, outcome, where)

	if verdict != hang.Kill {
		cfg.Logger.Warn(text)
		return
	}
	cfg.Logger.Error(text)
	w.kill()
}

// kill ends the worker as an accident would, so that whatever has started it replaces it.
func (w *hangWatch) kill() {
	partner := w.g.cfg.partner.current()
	if process, err := os.FindProcess(partner); partner != 0 && err == nil {
		_ = process.Kill() // it may have ended already
	}

	// The peer of a script for torchrun stays for the spare of -recover, and otherwise ends with the script.
	if partner != 0 && w.g.isBare.Load() {
		w.reading = stats.Reading{} // the spare begins a new pause
		return
	}
	raise(syscall.SIGKILL)
	os.Exit(128 + int(syscall.SIGKILL)) // the first process of a container cannot kill itself
}
