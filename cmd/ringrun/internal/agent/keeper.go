package agent

import (
	"fmt"
	"maps"
	"slices"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/backoff"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/jobs"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/elastic/event"
)

// A keeper decides what becomes of the workers of one host while no launcher leads: which are replaced, and when the
// agent gives up. It sees all events, also while a launcher leads, so that it can take over at any moment. It has no
// clock and does no I/O; unattended.go carries out its decisions.
type keeper struct {
	rules  jobs.Rules
	chance func() float64 // in [0, 1)
	slots  map[int]*slot  // by Start.Place

	addrs []string // of the peers in the newest known view
	view  uint64

	closed   bool      // no newcomer can join any more: the run has ended, or is being stopped
	fixed    bool      // the workers have fixed ranks
	resizes  bool      // they have reported that they can do without
	searches time.Time // since when no peer has answered a search; zero if one has
}

// A slot is room for one worker at a time.
type slot struct {
	tenant
	failures backoff.Score
}

// A tenant is the last worker of a slot.
type tenant struct {
	start   Start
	began   time.Time
	addr    string
	process proc.Process
	running bool
	called  bool // its program has called elastic.Run
	joined  bool
	asked   bool // to leave
	final   bool // a replacement would fail in the same way
	failed  bool

	waits time.Time // since when it has been waiting for other hosts; zero if it is not
	due   time.Time // when it is replaced; zero: never
	rests bool      // the slot has exceeded Rules.Restart, so due is far away
}

const (
	searchPause = 2 * time.Second
	// refusedTime is for how long a search continues if some peers are dead, and the others do not answer.
	refusedTime = 20 * time.Second
)

func newKeeper(rules jobs.Rules, chance func() float64) *keeper {
	return &keeper{rules: rules, chance: chance, slots: map[int]*slot{}}
}

// admit gives a worker its slot, unless that or the worker's number is in use.
func (k *keeper) admit(start Start, now time.Time) bool {
	if k.slots[start.Place] == nil {
		k.slots[start.Place] = new(slot)
	}
	s := k.slots[start.Place]
	if s.running || k.slotOf(start.Worker) != nil {
		return false
	}

	s.tenant = tenant{start: start, began: now, running: true}
	if start.Ahead {
		s.waits = now
	}
	k.learnAddrs(start.JoinAddrs)
	return true
}

// direct notes that a worker which was started ahead has got its addresses.
func (k *keeper) direct(start Start) {
	if s := k.slotOf(start.Worker); s != nil && !s.joined {
		s.start = start
		s.waits = time.Time{}
	}
}

// learnAddrs adds addresses from a launcher, which may know a later view.
func (k *keeper) learnAddrs(addrs []string) {
	k.addrs = slices.Compact(slices.Sorted(slices.Values(slices.Concat(k.addrs, addrs))))
}

// signalled notes a signal to some workers, or to all if only is nil.
func (k *keeper) signalled(signal syscall.Signal, only []int) {
	k.closed = k.closed || only == nil
	for _, worker := range only {
		if s := k.slotOf(worker); s != nil && signal != syscall.SIGKILL {
			s.asked = true
		}
	}
}

// keepOnly gives up the replacements for all slots but these.
func (k *keeper) keepOnly(places []int) {
	for place, s := range k.slots {
		if !slices.Contains(places, place) {
			s.due = time.Time{}
		}
	}
}

// observe takes an event of a worker. report is the content of an EvReport.
func (k *keeper) observe(e Event, report event.Event, now time.Time) {
	s := k.slotOf(e.Worker)
	switch {
	case s == nil:
	case e.Kind == EvStarted:
		s.process = e.Process
	case e.Kind == EvReport:
		k.observeReport(s, report, now)
	case e.Kind == EvExited, e.Kind == EvRefused:
		k.observeExit(s, e, now)
	}
}

func (k *keeper) observeReport(s *slot, report event.Event, now time.Time) {
	switch report.Kind {
	case event.Joining:
		s.called = true
	case event.Listening:
		s.called = true
		s.addr = report.Addr
	case event.View:
		s.joined = true
		s.waits = time.Time{}
		if report.Epoch >= k.view {
			k.addrs, k.view = report.Addrs, report.Epoch
		}
	case event.Paused:
		s.waits = now
	case event.Resumed, event.Complete:
		s.waits = time.Time{}
	case event.Fixed, event.Resizable:
		k.resizes = k.resizes || report.Kind == event.Resizable
		k.fixed = !k.resizes
	case event.Failed:
		s.final = report.Final || report.Late
	case event.Drained, event.Skips:
		s.asked = true
		s.waits = time.Time{}
	case event.Done, event.Over:
		s.waits = time.Time{}
		k.closed = true
	case event.Ending:
		k.closed = true
	}
}

func (k *keeper) observeExit(s *slot, e Event, now time.Time) {
	s.running = false
	s.failed = e.Kind == EvRefused || e.Status != 0 || e.Signal != 0

	couldJoin := s.joined || s.start.Follows
	if !s.failed || !couldJoin || s.asked || s.final || backoff.IsRequest(e.Signal) || k.rules.Restart == 0 {
		return
	}

	s.failures.Add(now)
	failures := s.failures.Count(now)
	s.due = now.Add(backoff.Pause(failures, k.chance()))
	s.rests = failures > k.rules.Restart
	if s.rests {
		s.due = now.Add(s.failures.Rest(now))
	}
	k.searches = time.Time{}
}

// due returns the slots whose workers should be replaced now, if a search finds the run.
func (k *keeper) due(now time.Time) []*slot {
	return k.filter(func(s *slot) bool { return k.wants(s) && !s.due.After(now) })
}

// wants reports whether a slot is to get a replacement at some time.
func (k *keeper) wants(s *slot) bool { return !s.due.IsZero() && !k.closed && !k.fixed }

// peers returns the addresses at which to search for the run.
func (k *keeper) peers() []string {
	return slices.DeleteFunc(slices.Clone(k.addrs), func(addr string) bool {
		return len(k.filter(func(s *slot) bool { return s.addr == addr && !(s.running && s.joined) })) > 0
	})
}

// A search is the result of asking the peers for their view.
type search struct {
	addrs   []string // of that view; empty if no peer has answered
	refused int      // addresses at which no peer listens
	silent  int
}

// searched returns the workers to replace after a search.
func (k *keeper) searched(result search, now time.Time) (dead []tenant) {
	if len(result.addrs) > 0 {
		k.addrs = result.addrs
		k.searches = time.Time{}
		for _, s := range k.due(now) {
			dead = append(dead, s.tenant)
		}
		return dead
	}

	if k.searches.IsZero() {
		k.searches = now
	}
	waited := now.Sub(k.searches)
	isInVain := result.silent == 0 || (result.refused > 0 && waited >= refusedTime) || k.exceedsPatience(waited)

	// A worker that still runs here may yet find the run.
	for _, s := range k.due(now) {
		s.due = now.Add(searchPause)
		if isInVain && len(k.running()) == 0 {
			s.due = time.Time{}
		}
	}
	return nil
}

// absent returns the workers that have exceeded Rules.StartWait.
func (k *keeper) absent(now time.Time) (workers []int) {
	for _, s := range k.running() {
		if !s.called && s.waits.IsZero() && k.rules.StartWait > 0 && now.Sub(s.began) > k.rules.StartWait {
			workers = append(workers, s.start.Worker)
		}
	}
	return workers
}

// hopeless returns why the remaining workers must be stopped, or "".
func (k *keeper) hopeless(now time.Time) string {
	running := k.running()
	if len(running) == 0 {
		return ""
	}
	if failed := k.filter(func(s *slot) bool { return s.failed }); k.fixed && len(failed) > 0 {
		return fmt.Sprintf("worker %d has ended, and the ranks are fixed", failed[0].start.Worker)
	}
	if k.rules.AwaitsMajority {
		return ""
	}

	// A newcomer cannot help workers that lack a majority.
	hasWaited := func(s *slot) bool { return !s.waits.IsZero() && k.exceedsPatience(now.Sub(s.waits)) }
	mayTrain := func(s *slot) bool { return s.joined && !hasWaited(s) }
	if slices.ContainsFunc(running, hasWaited) && !slices.ContainsFunc(running, mayTrain) {
		return fmt.Sprintf("its workers were cut off from the launcher and from most peers for %v (-give-up)", k.rules.GiveUp)
	}
	return ""
}

// isDone reports whether the agent has nothing left to do. It does not stay for a slot that rests, since without a
// worker it would not learn of the end of the run.
func (k *keeper) isDone() bool {
	return len(k.filter(func(s *slot) bool { return s.running || (k.wants(s) && !s.rests) })) == 0
}

func (k *keeper) exceedsPatience(d time.Duration) bool {
	return k.rules.GiveUp > 0 && d >= k.rules.GiveUp
}

func (k *keeper) running() []*slot { return k.filter(func(s *slot) bool { return s.running }) }

// slotOf returns the slot of a running worker, or nil.
func (k *keeper) slotOf(worker int) *slot {
	for _, s := range k.slots {
		if s.running && s.start.Worker == worker {
			return s
		}
	}
	return nil
}

// filter returns some slots, in order.
func (k *keeper) filter(keep func(*slot) bool) (kept []*slot) {
	for _, place := range slices.Sorted(maps.Keys(k.slots)) {
		if keep(k.slots[place]) {
			kept = append(kept, k.slots[place])
		}
	}
	return kept
}
