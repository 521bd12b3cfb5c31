package agent

import (
	"fmt"
	"maps"
	"slices"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/jobs"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/life"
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

	run        life.Run
	exitedAt   time.Time // when a worker last exited
	searchedAt time.Time // when the last search ended
	searches   time.Time // since when no peer has answered a search; zero if one has
}

// A slot is room for one worker at a time.
type slot struct {
	life.Slot
	tenant
}

// A tenant is the last worker of a slot.
type tenant struct {
	life.Worker
	start   Start
	began   time.Time
	process proc.Process

	due   time.Time // when it is replaced; zero: never
	rests bool      // the slot has exceeded Rules.Restart, so due is far away
}

func (t *tenant) runs() bool { return t.State == life.Running }

// waitsSince returns since when the worker has been waiting for other hosts, or zero if it is not.
func (t *tenant) waitsSince() time.Time {
	switch {
	case t.Part != life.Trains:
		return time.Time{}
	case t.start.Ahead && !t.Joined:
		return t.began
	}
	return t.PausedAt
}

const (
	searchPause = 2 * time.Second
	// refusedTime is for how long a search continues if some peers are dead, and the others do not answer.
	refusedTime = 20 * time.Second
)

func newKeeper(rules jobs.Rules, chance func() float64) *keeper {
	return &keeper{rules: rules, chance: chance, slots: map[int]*slot{}, run: life.Run{Founded: true}}
}

// admit gives a worker its slot, unless that or the worker's number is in use.
func (k *keeper) admit(start Start, now time.Time) bool {
	if k.slots[start.Place] == nil {
		k.slots[start.Place] = new(slot)
	}
	s := k.slots[start.Place]
	if s.runs() || k.slotOf(start.Worker) != nil {
		return false
	}

	s.tenant = tenant{Worker: life.Worker{State: life.Running, Newcomer: start.Follows}, start: start, began: now}
	k.learnAddrs(start.JoinAddrs)
	return true
}

// direct notes that a worker which was started ahead has got its addresses.
func (k *keeper) direct(start Start) {
	if s := k.slotOf(start.Worker); s != nil && !s.Joined {
		s.start = start
		s.start.Ahead = false
	}
}

// learnAddrs adds addresses from a launcher, which may know a later view.
func (k *keeper) learnAddrs(addrs []string) {
	k.addrs = slices.Compact(slices.Sorted(slices.Values(slices.Concat(k.addrs, addrs))))
}

// signalled notes a signal to some workers, or to all if only is nil.
func (k *keeper) signalled(signal syscall.Signal, only []int) {
	k.run.Stopping = k.run.Stopping || only == nil
	for _, worker := range only {
		if s := k.slotOf(worker); s != nil && signal != syscall.SIGKILL {
			s.Ask(life.Asked)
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
	k.run.Report(&s.Worker, report, now)
	if report.Kind != event.View || s.Training.Number != k.run.Training {
		return
	}

	// A worker may die before it reports the view itself.
	for _, other := range k.running() {
		if slices.Contains(report.Peers, other.start.id()) {
			other.SeenIn(report.Epoch)
		}
	}

	k.compareView(report.Epoch, report.Addrs, now)
	if report.Epoch >= k.view {
		k.addrs, k.view = report.Addrs, report.Epoch
	}
}

// compareView notes which workers are missing from a view.
func (k *keeper) compareView(view uint64, addrs []string, now time.Time) {
	for _, s := range k.running() {
		if len(addrs) > 0 && !slices.Contains(addrs, s.Addr) {
			s.MissingFrom(view, now)
		}
	}
}

func (k *keeper) observeExit(s *slot, e Event, now time.Time) {
	if e.Kind == EvRefused {
		s.Refuse()
	} else {
		k.run.Exit(&s.Worker, e.Status, e.Signal)
	}
	k.exitedAt = now
	s.WasCutOff = true // or else the launcher decides

	if s.Vacate(&s.Worker, k.rules.Restart, now) {
		delay, rests := s.Delay(k.rules.Restart, now, k.chance())
		s.due = now.Add(delay)
		s.rests = rests
		k.searches = time.Time{}
	}
}

// due returns the slots whose workers should be replaced now, if a search finds the run.
func (k *keeper) due(now time.Time) []*slot {
	if len(k.filter((*slot).HoldsReplacements)) > 0 {
		return nil
	}
	return k.filter(func(s *slot) bool { return k.wants(s) && !s.due.After(now) })
}

// wants reports whether a slot is to get a replacement at some time.
func (k *keeper) wants(s *slot) bool { return !s.due.IsZero() && k.run.TakesNewcomers() }

// peers returns the addresses at which to search for the run.
func (k *keeper) peers() []string {
	return slices.DeleteFunc(slices.Clone(k.addrs), func(addr string) bool {
		return len(k.filter(func(s *slot) bool { return s.Addr == addr && !(s.runs() && s.Joined) })) > 0
	})
}

// A search is the result of asking the peers for their view.
type search struct {
	view    uint64
	addrs   []string // of that view; empty if no peer has answered
	refused int      // addresses at which no peer listens
	silent  int
}

// needsSearch reports whether it is time to ask the peers for their view. A frozen worker cannot report that they have
// gone on without it.
func (k *keeper) needsSearch(now time.Time) bool {
	looksForFrozen := k.rules.StepTimeout > 0 && k.run.TakesNewcomers() && now.Sub(k.searchedAt) >= life.NoticeTime
	return looksForFrozen || len(k.due(now)) > 0
}

// searched returns the workers to replace after a search.
func (k *keeper) searched(result search, now time.Time) (dead []tenant) {
	k.searchedAt = now
	if !k.run.Over { // a later training numbers its views anew
		k.compareView(result.view, result.addrs, now)
	}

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
		if !s.Called && s.waitsSince().IsZero() && k.rules.StartWait > 0 && now.Sub(s.began) > k.rules.StartWait {
			workers = append(workers, s.start.Worker)
		}
	}
	return workers
}

// hung returns the workers that have exceeded Rules.StepTimeout, or that alone are left of a run that is complete.
func (k *keeper) hung(now time.Time) (workers []int) {
	var all []*life.Worker
	isEnd := k.run.IsComplete() && now.Sub(k.exitedAt) >= life.NoticeTime
	for _, s := range k.running() {
		all = append(all, &s.Worker)
		isEnd = isEnd && s.IsLeftBehind()
	}

	for _, s := range k.running() {
		if isEnd || s.HasHung(all, k.rules.StepTimeout, now) {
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
	if failed := k.filter(func(s *slot) bool { return s.State == life.Failed || s.State == life.Killed }); k.run.Fixed && len(failed) > 0 {
		return fmt.Sprintf("worker %d has ended, and the ranks are fixed", failed[0].start.Worker)
	}
	if slices.ContainsFunc(running, func(s *slot) bool { return s.HasPaused(k.rules.PauseTimeout, now) && !s.IsLeftBehind() }) {
		return fmt.Sprintf("its workers have lacked a majority for %v (-pause-timeout)", k.rules.PauseTimeout)
	}
	if k.rules.AwaitsMajority {
		return ""
	}

	// A newcomer cannot help workers that lack a majority.
	hasWaited := func(s *slot) bool { return !s.waitsSince().IsZero() && k.exceedsPatience(now.Sub(s.waitsSince())) }
	mayTrain := func(s *slot) bool { return s.Joined && !hasWaited(s) }
	if slices.ContainsFunc(running, hasWaited) && !slices.ContainsFunc(running, mayTrain) {
		return fmt.Sprintf("its workers were cut off from the launcher and from most peers for %v (-give-up)", k.rules.GiveUp)
	}
	return ""
}

// isDone reports whether the agent has nothing left to do. It does not stay for a slot that rests, since without a
// worker it would not learn of the end of the run.
func (k *keeper) isDone() bool {
	return len(k.filter(func(s *slot) bool { return s.runs() || (k.wants(s) && !s.rests) })) == 0
}

func (k *keeper) exceedsPatience(d time.Duration) bool {
	return k.rules.GiveUp > 0 && d >= k.rules.GiveUp
}

func (k *keeper) running() []*slot { return k.filter(func(s *slot) bool { return s.runs() }) }

// slotOf returns the slot of a running worker, or nil.
func (k *keeper) slotOf(worker int) *slot {
	for _, s := range k.slots {
		if s.runs() && s.start.Worker == worker {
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
