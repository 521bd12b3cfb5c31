package ranks

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
)

// Ranks that wait in different groups, or for messages, never see each other's calls. So while rank 0 waits, it asks the
// others what they wait for.
//
// The answers are from different moments, and yet no timer decides. Suppose that every rank has said that it is blocked,
// and lacks something that another rank had not started when it answered. The first rank to go on would need one that has
// gone on before. So none ever will.

// A wait is what a request needs of other ranks.
type wait struct {
	Text   string
	For    need
	Ranks  []int
	Group  int
	Number uint64 // of the collective in its group, or of the message to its receiver

	receipt *receipt
	over    atomic.Bool
}

type need int

const (
	forNothing    need = iota
	forCollective      // all Ranks must start it
	forReceiver        // the one in Ranks must read the message
	forMessage         // one of Ranks must send it
)

// progress is how far a script has come with its collectives.
type progress struct {
	blocked atomic.Pointer[wait] // the last request for which it has waited long

	mu      sync.Mutex
	started map[int]uint64 // by group
}

func newProgress() *progress { return &progress{started: map[int]uint64{}} }

// countCollective counts a request, and describes it in waiting.
func (w *world) countCollective(group int, waiting *wait) {
	g := w.group(group)
	if g == nil {
		return
	}

	w.progress.mu.Lock()
	defer w.progress.mu.Unlock()
	w.progress.started[group]++
	waiting.For, waiting.Ranks = forCollective, g.ranks
	waiting.Group, waiting.Number = group, w.progress.started[group]
}

// activityQuery asks a peer for its activity.
const activityQuery = "activity"

// An activity is the state of a rank at one moment.
type activity struct {
	Blocked        *wait // nil: its script runs
	Started        map[int]uint64
	Sent, Received []uint64 // as in its mailbox
	Reading        []bool
}

func (w *world) activity() activity {
	w.progress.mu.Lock()
	defer w.progress.mu.Unlock()
	w.mail.mu.Lock()
	defer w.mail.mu.Unlock()

	blocked := w.progress.blocked.Load()
	if blocked == nil || blocked.over.Load() || (blocked.For == forMessage && !slices.Contains(w.mail.wanted, blocked.receipt)) {
		return activity{Started: maps.Clone(w.progress.started)}
	}
	return activity{
		Blocked: blocked, Started: maps.Clone(w.progress.started),
		Sent: slices.Clone(w.mail.sent), Received: slices.Clone(w.mail.received), Reading: slices.Clone(w.mail.reading),
	}
}

// isBlocked reports whether an activity is that of a blocked rank among so many.
func (a activity) isBlocked(size int) bool {
	if a.Blocked == nil || len(a.Sent) != size || len(a.Received) != size || len(a.Reading) != size {
		return false
	}
	return !slices.ContainsFunc(a.Blocked.Ranks, func(rank int) bool { return rank < 0 || rank >= size })
}

// deadlocked reports whether no rank can go on.
func deadlocked(all []activity) bool {
	if slices.ContainsFunc(all, func(a activity) bool { return !a.isBlocked(len(all)) }) {
		return false
	}

	for rank, a := range all {
		w := a.Blocked
		stuck := false
		switch w.For {
		case forCollective:
			stuck = slices.ContainsFunc(w.Ranks, func(other int) bool { return all[other].Started[w.Group] < w.Number })
		case forReceiver:
			stuck = slices.ContainsFunc(w.Ranks, func(to int) bool { return !all[to].Reading[rank] && all[to].Received[rank] < w.Number })
		case forMessage:
			stuck = !slices.ContainsFunc(w.Ranks, func(from int) bool { return all[from].Sent[rank] > a.Received[from] })
		}
		if !stuck {
			return false
		}
	}
	return true
}

// deadlockError names the calls of a deadlock, each with the first rank that has made it.
func deadlockError(all []activity) error {
	const mostNamed = 8

	var calls []string
	named := map[string]bool{}
	for rank, a := range all {
		if text := a.Blocked.Text; (!named[text] || rank == 1) && len(calls) < mostNamed {
			named[text] = true
			calls = append(calls, fmt.Sprintf("rank %d is at %s", rank, describe(text)))
		}
	}
	return fmt.Errorf("the ranks wait for each other: %s. Each call needs its counterpart on the other ranks", strings.Join(calls, ", and "))
}

// The pause between two looks for a deadlock grows from the first to the second.
const (
	firstLook   = 500 * time.Millisecond
	slowestLook = 10 * time.Second
)

// watchDeadlock breaks the ring if a wait of this rank turns out to be part of a deadlock.
func (p *peer) watchDeadlock(ctx context.Context, w *world, waiting *wait) {
	for pause := firstLook; proc.Sleep(ctx, pause) == nil && !waiting.over.Load(); pause = min(2*pause, slowestLook) {
		if all := p.askActivities(ctx, w); deadlocked(all) {
			err := deadlockError(all)
			w.verdict.Store(&err)
			w.all.comm.Abort(err) // Close would not wake the ranks that wait for others than this one
			return
		}
	}
}

// askActivities returns the activity of each rank, up to the first that is not blocked.
func (p *peer) askActivities(ctx context.Context, w *world) []activity {
	all := make([]activity, len(w.members))
	all[0] = w.activity()
	for rank := 1; rank < len(all) && all[rank-1].Blocked != nil; rank++ {
		if p.ask(ctx, w, rank, activityQuery, &all[rank]) != nil {
			all[rank] = activity{}
		}
	}
	return all
}

// lateRanks returns the first ranks that have not made their part of a call, or that do not answer. The result is
// never nil, since the script expects a list in JSON.
func (p *peer) lateRanks(ctx context.Context, overdue *wait) []int {
	const mostNamed = 100
	if overdue == nil || len(overdue.Ranks) == 0 {
		return []int{}
	}

	ctx, cancel := context.WithTimeout(ctx, 5*namingTime)
	defer cancel()

	w := p.world.Load()
	arrived := make([]bool, len(w.members))
	arrived[w.rank] = true
	var asking sync.WaitGroup
	for _, rank := range overdue.Ranks {
		if overdue.For == forCollective && rank != w.rank {
			asking.Go(func() {
				var a activity
				arrived[rank] = p.ask(ctx, w, rank, activityQuery, &a) == nil && a.Started[overdue.Group] >= overdue.Number
			})
		}
	}
	asking.Wait()

	late := slices.DeleteFunc(slices.Clone(overdue.Ranks), func(rank int) bool { return arrived[rank] })
	return late[:min(len(late), mostNamed)]
}
