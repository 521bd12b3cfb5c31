package elastic

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/elastic/internal/stats"
)

// This file reports stalls, as in "step 17 waits for p2 (computing)". Run starts watchStalls in a goroutine.
// When this peer has waited too long, it fetches the Status of the other peers over HTTP (inspect.go), and
// names those that are not waiting themselves.

const (
	stallTime     = time.Second // no shorter wait is a stall
	stallCheck    = stallTime / 5
	statusTimeout = 2 * stallTime / 5 // timeout for a peer's Status
	silentTime    = 2 * stallTime     // after this wait, peers that do not answer are named too
	stallFactor   = 1.5               // a stall also lasts at least this multiple of the usual time of a step
	longestGuess  = 20 * time.Second  // for the time of a step, before one was timed

	smallView = 8 // in a view of at most this many peers, each asks all others
	maxAskers = 3 // in a larger view only this many ranks ask, after staggered delays
)

// A blocker is a peer that keeps others waiting.
type blocker struct {
	id, what  string
	silent    bool // it does not answer
	heardBusy bool // it is silent, and its last heartbeat showed it working on this step or a later one
	brief     bool // it has only just begun what it does
}

// watchStalls runs beside training. When this peer has waited too long for gradients or for the group, it
// names the peers that still compute or do not answer.
func (g *Group) watchStalls(ctx context.Context) {
	late := time.NewTimer(stallTime)
	defer late.Stop()
	var told, seen []blocker
	var series stallSeries
	for {
		g.monitor.KeepBaseline() // this peer may be the next one that the others wait for

		select {
		case <-late.C:
		case <-ctx.Done():
			return
		}
		r := g.monitor.Read()
		patience, asks := g.stallPatience(r)
		if !asks {
			late.Reset(smallView * patience)
			continue
		}
		if left := untilStalled(r, patience); left > 0 {
			told, seen = nil, nil
			late.Reset(min(left, stallTime)) // the patience may shrink meanwhile
			continue
		}

		before := seen
		seen, r.Step = g.blockers(ctx, r.Step)
		all := dropNewlyBusy(seen, before)
		all = dropBriefSilence(all, time.Since(r.Since))
		if g.ringVouches(time.Since(r.Since)) {
			all = dropUnreached(all)
		}
		if g.monitor.Read().Since != r.Since { // the wait has ended meanwhile
			all = nil
		}
		same := slices.EqualFunc(all, told, func(a, b blocker) bool { return a.id == b.id && a.silent == b.silent })
		if len(all) > 0 && !same && ctx.Err() == nil {
			told = all
			g.reportStall(r, all, series.repeats(r.Step, all))
		}
		late.Reset(stallCheck)

		// Group.Size would get a newcomer admitted before it has checked that it fits.
		if size := len(g.lastOrCurrent().view.Peers); size > smallView {
			late.Reset(stallCheck * time.Duration(size))
		}
	}
}

// dropBriefSilence drops the peers that do not answer, unless the wait is long: after a death the others soon go on.
func dropBriefSilence(all []blocker, waited time.Duration) []blocker {
	if waited >= silentTime {
		return all
	}
	return slices.DeleteFunc(all, func(b blocker) bool { return b.silent })
}

// dropNewlyBusy returns the peers without those that have only just begun to work, unless they also worked at the look
// before. Such a peer has waited like this one, and is merely ahead of it.
func dropNewlyBusy(all, before []blocker) []blocker {
	return slices.DeleteFunc(slices.Clone(all), func(b blocker) bool {
		workedBefore := slices.ContainsFunc(before, func(old blocker) bool { return old.id == b.id && !old.silent })
		return b.brief && !workedBefore
	})
}

// ringVouches reports whether the ring works after a wait in which a silent peer would have broken it.
func (g *Group) ringVouches(waited time.Duration) bool {
	gen := g.current()
	return gen != nil && gen.comm.Err() == nil && waited > g.cfg.Silence
}

// dropUnreached drops the peers that do not answer, unless their heartbeats show them working. If the ring vouches for
// them, the request has most likely waited behind the gradients on a slow line.
func dropUnreached(all []blocker) []blocker {
	return slices.DeleteFunc(all, func(b blocker) bool { return b.silent && !b.heardBusy })
}

// stallPatience returns how long this peer waits before it asks the others, and whether it is one that asks.
// Asking many peers takes processor time, which may be just what they lack.
func (g *Group) stallPatience(r stats.Reading) (patience time.Duration, asks bool) {
	patience = shortestStall(r)
	gen := g.current()
	if gen == nil || len(gen.view.Peers) <= smallView {
		return patience, true
	}
	if gen.comm.Err() != nil { // the peers are agreeing on the next view
		return patience, false
	}
	return patience * time.Duration((1+gen.rank)*(1+len(gen.view.Peers)/smallView)), gen.rank < maxAskers
}

// shortestStall returns the wait that is unusual for this run. Until this peer has timed a step, the time that it has
// worked so far stands for one, since the others have as much to do.
func shortestStall(r stats.Reading) time.Duration {
	step := time.Duration(r.StepTime * float64(time.Second))
	if step == 0 {
		step = min(r.Spent[stats.Computing]+r.Spent[stats.Applying], longestGuess)
	}
	return max(stallTime, time.Duration(stallFactor*float64(step)))
}

// untilStalled returns how much longer this peer must wait, at least, until it counts as stalled; 0: it is stalled.
func untilStalled(r stats.Reading, patience time.Duration) time.Duration {
	if r.Phase != stats.Reducing && r.Phase != stats.Waiting {
		return patience
	}
	return max(patience-time.Since(r.Since), 0)
}

// A stallSeries detects a stall that repeats in consecutive steps.
type stallSeries struct {
	step uint64
	who  string
}

// repeats records a stall, and reports whether the previous step waited for the same peers.
func (s *stallSeries) repeats(step uint64, all []blocker) bool {
	who := ""
	for _, b := range all {
		who += fmt.Sprint(b.id, b.silent, " ")
	}
	was := *s
	*s = stallSeries{step, who}
	return was.who == who && step == was.step+1
}

// reportStall emits every stalled step, and logs the first of a series.
func (m *member) reportStall(r stats.Reading, all []blocker, again bool) {
	var who, whats []string
	for _, b := range all {
		who, whats = append(who, b.id), append(whats, fmt.Sprintf("%s (%s)", b.id, b.what))
	}
	if more := len(whats) - smallView; more > 0 {
		whats = append(whats[:smallView], fmt.Sprintf("%d others", more))
	}
	what := strings.Join(whats, ", ")
	if !again {
		m.monitor.Warn("this step waits for others", zap.Uint64("step", r.Step),
			zap.Duration("waits", time.Since(r.Since).Round(time.Millisecond)), zap.String("for", what))
	}
	m.emit(event.Event{Kind: event.Stalled, Steps: r.Step, Peers: who, For: what})
}

// blockers fetches the Status of all other peers of the view, and returns those that keep this peer waiting
// after so many steps. It also returns the steps of the run, which a peer that is joining has yet to learn.
func (g *Group) blockers(ctx context.Context, steps uint64) (all []blocker, runSteps uint64) {
	gen := g.current()
	if gen == nil || g.excluded.Load() { // the wait of a peer that was left out does not hold up the run
		return nil, steps
	}
	client, err := g.node().ControlClient()
	if err != nil {
		g.cfg.Logger.Warn("cannot request the status of other peers", zap.Error(err))
		return nil, steps
	}
	said := make([]Status, len(gen.view.Peers))
	errs := make([]error, len(said))
	var asking sync.WaitGroup
	for i, p := range gen.view.Peers {
		if i == gen.rank {
			said[i] = g.inspect()
			continue
		}
		asking.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, statusTimeout)
			defer cancel()
			said[i], errs[i] = AskStatus(ctx, client, p.Addr)
		})
	}
	asking.Wait()
	heard := gen.comm.Heard() // the last heartbeats of peers that do not answer
	for _, s := range said {
		for id, word := range s.Heard {
			heard[id] = max(heard[id], word)
		}
	}

	runSteps = steps
	for i, p := range gen.view.Peers {
		runSteps = max(runSteps, said[i].Steps, stats.ParseActivity(heard[p.ID]).Step)
		if what := describeBlocker(said[i], errs[i], heard[p.ID]); what != "" && i != gen.rank {
			b := blocker{id: p.ID, what: what, silent: errs[i] != nil}
			last := stats.ParseActivity(heard[p.ID])
			b.heardBusy = b.silent && last.Step >= steps && (last.Phase == stats.Computing || last.Phase == stats.Applying)
			b.brief = !b.silent && said[i].InPhase < stallTime.Seconds()/2
			all = append(all, b)
		}
	}

	// A newcomer gets the state when the others have finished their step. That wait does not hold up the run.
	if runSteps > steps && steps == 0 {
		all = slices.DeleteFunc(all, func(b blocker) bool { return !b.silent })
	}
	return all, runSteps
}

// describeBlocker describes a peer that keeps others waiting. It returns "" for a peer that is waiting too.
func describeBlocker(s Status, err error, heard uint64) string {
	switch {
	case err != nil && heard != 0:
		return "does not answer; last heard " + LastHeard(heard)
	case err != nil:
		return "does not answer"
	case s.Phase == Reducing || s.Phase == Waiting || s.Phase == Reserve:
		return ""
	default:
		return s.Doing()
	}
}

// Doing describes the peer's current activity: "computing, 2.1s, last bucket 3 of 7".
func (s Status) Doing() string {
	in := time.Duration(s.InPhase * float64(time.Second))
	unit := 100 * time.Millisecond
	if in < time.Second {
		unit = time.Millisecond
	}
	what := fmt.Sprintf("%s, %v", s.Phase, in.Round(unit))
	if far := (stats.Activity{Bucket: s.Bucket, Buckets: s.Buckets}).Progress(); far != "" {
		what += ", " + far
	}
	if s.Why != "" {
		what += "; " + s.Why
	}
	return what
}
