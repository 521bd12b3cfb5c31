package elastic

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/cespare/xxhash/v2"
	"github.com/ringrun/ringrun/elastic/event"
)

// This feature detects peers whose bits differ. Each peer hashes what it reduces and, now and then, its state;
// the hashes travel in the reports between steps. If they differ, the peers share their state again, and
// diverged finds the step, the part and the likely cause.

// A Sum is the hash of a part of what all peers hold alike.
type Sum struct {
	Part string // its name, as a message shall give it
	Hash uint64
}

// A Check gives hashes of what all peers must hold alike; the order of the parts
// is the same on all peers. Both functions are called by Commit, in the goroutine
// that trains.
type Check struct {
	// Reduced is called between reduce and apply, for what reduce has left.
	Reduced func() []Sum
	// State is called after apply, every Config.VerifyEvery steps, for what apply
	// has changed. Default: the whole State, as it is saved.
	State func() []Sum
}

// SetCheck lets the peers compare what they hold after each step. The hashes ride
// in the reports that follow a step anyway. Peers that differ are named, and what
// then happens Config.OnDivergence says. It is called before the first Shards or
// Commit; without it only the State is compared.
func (g *Group) SetCheck(c Check) { g.checksums.check = c }

// maxHistory bounds the steps that are remembered: those between two reports, and those until these are read.
const maxHistory = 2*maxInterval + 2

// checksums keep the hashes of the steps that the peers have not compared yet.
type checksums struct {
	noHooks
	m     *member
	check Check
	every uint64 // steps from one hash of the state to the next; 0: never

	chain     uint64 // over what was reduced since the last report
	stateStep uint64 // the last step since then after which the state was hashed
	state     uint64
	history   []stepHashes

	seniority
	newcomer bool // a peer has just joined
	eldest   bool // see Eldest
	resumed  bool // see Resumed
}

func (c *checksums) attach(m *member) feature {
	c.m, c.every = m, uint64(max(m.cfg.VerifyEvery, 0))
	return c
}

func (c *checksums) fillStatus(_ *generation, s *status) {
	s.Hashes, s.seniority = c.history, c.seniority
}

// readStatuses finds peers that have made the same steps together and hold different bits.
func (c *checksums) readStatuses(gen *generation, all []status, p plan) error {
	m, mine := c.m, all[gen.rank]
	c.eldest = gen.rank == eldest(all, p)
	c.newcomer = slices.ContainsFunc(all, func(s status) bool { return !s.WasShared })
	if text := otherRate(mine, all[p.Source]); text != "" {
		m.cfg.Logger.Warn(text)
	}
	e := diverged(all, p.Source, c.history)
	if e == nil {
		return nil
	}
	e.heals = e.heals && m.cfg.OnDivergence != "stop"
	if e.worthReporting(all) {
		m.emit(event.Event{Kind: event.Diverged, Steps: m.sampler.Steps, Peers: e.Peers, Error: e.Error()})
		m.monitor.Warn(e.Error())
	}
	if !e.heals {
		return incompatible{e}
	}
	return nil
}

// afterShare updates this peer's seniority.
func (c *checksums) afterShare(_ context.Context, gen *generation, all []status, needed bool) error {
	mine, steps := all[gen.rank], c.m.sampler.Steps
	c.reset()
	switch {
	case !mine.WasShared, needed && mine.Steps < steps: // it has missed some, too
		c.seniority = seniority{Joined: steps}
		c.resumed = mine.HasState && mine.Steps > 0
	case needed && mine.Steps == steps:
		c.Healed++
		c.Verified = false
	}
	return nil
}

func (c *checksums) afterCatchUp(*generation) { c.reset() }

// reset forgets everything: the peers have just become equal.
func (c *checksums) reset() {
	c.chain, c.stateStep, c.state, c.history = 0, 0, 0, c.history[:0]
}

// afterReduce hashes the result of the all-reduce.
func (c *checksums) afterReduce(time.Time) {
	check := c.check.Reduced
	if check == nil && c.m.meanHash != nil {
		check = func() []Sum { return []Sum{{Part: "gradient", Hash: c.m.meanHash()}} }
	}
	if check == nil || c.every == 0 {
		return
	}
	f := c.at(c.m.sampler.Steps + 1)
	f.Reduced, f.reducedParts = hashesAndNames(check())
	c.chain = fold(c.chain, f.Reduced)
}

// afterApply hashes the state if that is due, and after the first step with a newcomer, whose program may
// differ.
func (c *checksums) afterApply(*generation, *event.Event, int) error {
	if c.every == 0 || c.m.sampler.Steps%c.every != 0 && !c.newcomer {
		return nil
	}
	c.newcomer = false
	return c.hashState()
}

func (c *checksums) hashState() error {
	steps := c.m.sampler.Steps
	if c.every == 0 || c.stateStep == steps {
		return nil
	}
	f := c.at(steps)
	if c.check.State != nil {
		f.State, f.stateParts = hashesAndNames(c.check.State())
	} else {
		sum := xxhash.New()
		if err := c.m.replica.save(sum); err != nil {
			return err
		}
		f.State, f.stateParts = []uint64{sum.Sum64()}, []string{"state"}
	}
	c.stateStep, c.state = steps, fold(0, f.State)
	return nil
}

func (c *checksums) at(step uint64) *stepHashes {
	if n := len(c.history); n == 0 || c.history[n-1].Step != step {
		if n == maxHistory {
			c.history = append(c.history[:0], c.history[1:]...)
		}
		c.history = append(c.history, stepHashes{Step: step})
	}
	return &c.history[len(c.history)-1]
}

// fillReport adds the hashes since the last report.
func (c *checksums) fillReport(_ *generation, r *report, words []uint64) []uint64 {
	r.Reduced, r.StateStep, r.State = c.chain, c.stateStep, c.state
	c.chain, c.stateStep, c.state = 0, 0, 0
	return words
}

func (c *checksums) fillLastReport(r *report) error {
	if err := c.hashState(); err != nil {
		return err
	}
	c.fillReport(nil, r, nil)
	return nil
}

// afterCompare forgets the steps up to the one after which all peers were found equal.
func (c *checksums) afterCompare(_ *generation, mine report, all reports) {
	if all != nil {
		return
	}
	c.Verified = c.Verified || slices.ContainsFunc(c.history, func(f stepHashes) bool { return f.Step <= mine.Steps && len(f.State) > 0 })
	c.history = slices.DeleteFunc(c.history, func(f stepHashes) bool { return f.Step <= mine.Steps })
}

func hashesAndNames(sums []Sum) (hashes []uint64, parts []string) {
	hashes, parts = make([]uint64, len(sums)), make([]string, len(sums))
	for i, s := range sums {
		hashes[i], parts[i] = s.Hash, s.Part
	}
	return hashes, parts
}

// ErrDiverged reports that peers held different bits where all must hold the same.
var ErrDiverged = errors.New("elastic: peers have diverged")

// A DivergedError says what differed. It wraps ErrDiverged.
type DivergedError struct {
	Step  uint64   // the first step after which a difference was seen
	Part  string   // of what was reduced in it or of the state after it; see Check
	Peers []string // who differs: from those who are right, or from each other
	Most  bool     // most of the peers agree, and so are right
	Elder bool     // the others were in the run before those who differ, and so are right
	Why   string   // what is known of the cause, and what to do about it

	right string // one of those who are right; "": nobody knows
	heals bool   // the others get its state, and the run goes on
}

func (e *DivergedError) Error() string {
	who, verb := strings.Join(e.Peers, ", "), "differs"
	if len(e.Peers) > 1 {
		verb = "differ"
	}
	text := fmt.Sprintf("%v: %s of %s %s ", ErrDiverged, e.Part, who, verb)
	switch {
	case e.Most:
		text += fmt.Sprintf("from that of the others after step %d", e.Step)
	case e.Elder:
		text += fmt.Sprintf("from that of %s, which was there before, after step %d", e.right, e.Step)
	default:
		text += fmt.Sprintf("after step %d, and no majority says which is right", e.Step)
	}
	if e.Why != "" {
		text += ". " + e.Why
	}
	if e.heals {
		text += ". The run goes on with the state of " + e.right
	}
	return text
}

func (e *DivergedError) Unwrap() error { return ErrDiverged }

// eldest returns the senior one of the peers that have the group's state.
func eldest(all []status, p plan) int {
	first := p.Source
	for r, s := range all {
		if s.HasState && !p.Needs[r] && s.outranks(&all[first].seniority) {
			first = r
		}
	}
	return first
}

// Eldest is for adapters. It is true on exactly one peer, the senior one: what its program sets in each step,
// such as a learning rate, counts for all peers.
func Eldest(g *Group) bool { return g.checksums.eldest }

// Resumed is for adapters: it reports whether this peer has begun with a checkpoint.
func Resumed(g *Group) bool { return g.checksums.resumed }

// diverged compares the peers that have made the same steps with the source of the state. It returns nil if
// all are equal.
func diverged(all []status, source int, mine []stepHashes) *DivergedError {
	right := all[source]
	equals := slices.DeleteFunc(slices.Clone(all), func(s status) bool {
		return !s.WasShared || s.Steps != right.Steps
	})
	e, reduced := firstDifference(equals, mine)
	odd := slices.DeleteFunc(slices.Clone(equals), func(s status) bool { return s.Sum == right.Sum })
	if e == nil && len(odd) == 0 {
		return nil
	}
	if e == nil {
		e = &DivergedError{Step: right.Steps, Part: "state"}
	}
	if len(odd) > 0 { // the states as they are now decide which peers are right
		e.Most = 2*len(odd) < len(equals)
		e.Elder = !e.Most && !slices.ContainsFunc(odd, func(s status) bool { return !right.outranks(&s.seniority) })
		if !e.Most && !e.Elder {
			odd = equals
		}
		e.Peers = nil
		for _, s := range odd {
			e.Peers = append(e.Peers, s.ID)
		}
	}
	e.Why = cause(right, odd, reduced)
	if e.Most || e.Elder {
		e.right, e.heals = right.ID, true
	}
	for _, s := range odd {
		if s.Healed > 0 {
			e.Why += fmt.Sprintf(". This is the case for the %d. time, and in between %s learns with other weights, which helps the others less", s.Healed+1, s.ID)
			break
		}
	}
	return e
}

// cause guesses why the odd peers differ from the right one. reduced says that the results of their
// all-reduce differed already.
func cause(right status, odd []status, reduced bool) string {
	if reduced {
		return "All reduce the same, so it was changed there before the program used it: by memory that fails, or by a goroutine that still writes to gradients"
	}
	for _, s := range odd {
		if here, there := difference(hyperparameters(s.Told), hyperparameters(right.Told)); here+there != "" {
			return fmt.Sprintf("%s was started with %s, %s with %s: start all alike", s.ID, cmp.Or(here, "nothing of that kind"), right.ID, cmp.Or(there, "nothing of that kind"))
		}
	}
	for _, s := range odd {
		if s.Processor != right.Processor {
			return fmt.Sprintf("%s has a processor of kind %s, %s of kind %s: Go rounds x*y + z once on some and twice on others; with float32(x*y) + z all have the same bits", s.ID, s.Processor, right.ID, right.Processor)
		}
	}
	const write = "take the number of steps from Group.Steps, or give what the program counts or draws to Keep"
	for _, s := range odd {
		if s.Joined > right.Joined {
			return fmt.Sprintf("%s came after step %d, so the program seems to count steps itself, and its learning rate began anew there: %s", s.ID, s.Joined, write)
		}
	}
	other := ""
	for _, s := range odd {
		if here, there := difference(s.Told, right.Told); here+there != "" {
			other = fmt.Sprintf(". Started with other numbers were %s (%s) and %s (%s)", s.ID, cmp.Or(here, "none"), right.ID, cmp.Or(there, "none"))
		}
	}
	return "All had the same gradients, so they were used in another way: with a learning rate that follows the loss or the clock of each peer, or with random numbers of its own: " + write + other
}

// worthReporting is true the first, tenth, hundredth … time that a peer differs, and whenever the run ends by
// it.
func (e *DivergedError) worthReporting(all []status) bool {
	if !e.heals {
		return true
	}
	for _, s := range all {
		if slices.Contains(e.Peers, s.ID) && isPowerOfTen(s.Healed+1) {
			return true
		}
	}
	return false
}

// hyperparameter matches the names of numbers that all peers should have alike: learning rates and the like.
var hyperparameter = regexp.MustCompile(`(?i)^-(.*[-_.])?(lr|eta|alpha|beta\d?|gamma|momentum|decay|wd|warmup|clip|eps|.*rate) `)

func hyperparameters(told []string) []string {
	return slices.DeleteFunc(slices.Clone(told), func(s string) bool { return !hyperparameter.MatchString(s) })
}

// otherRate returns a warning when this peer, which is new, was started with another learning rate
// than the one whose state all get.
func otherRate(mine, source status) string {
	if here, there := difference(hyperparameters(mine.Told), hyperparameters(source.Told)); !mine.WasShared && here != "" && there != "" {
		return fmt.Sprintf("this peer was started with %s, %s with %s: all should change the weights alike", here, source.ID, there)
	}
	return ""
}

// firstDifference looks for the first part in which the step hashes of peers
// differ, and says whether that is one of what they had reduced. mine gives the parts their names.
func firstDifference(all []status, mine []stepHashes) (e *DivergedError, reduced bool) {
	if len(all) == 0 {
		return nil, false
	}
	apart := distinctHistories(all)
	if len(apart) < 2 {
		return nil, false
	}
	kinds := []func(*stepHashes) ([]uint64, []string){
		func(f *stepHashes) ([]uint64, []string) { return f.Reduced, f.reducedParts },
		func(f *stepHashes) ([]uint64, []string) { return f.State, f.stateParts },
	}
	for _, f := range all[0].Hashes {
		for k, kind := range kinds {
			hashes, _ := kind(&f)
			for i := range hashes {
				hash := func(s status) (uint64, bool) {
					hashes, _ := kind(find(s.Hashes, f.Step))
					if len(hashes) <= i {
						return 0, false
					}
					return hashes[i], true
				}
				if odd, _ := minority(apart, hash); len(odd) == 0 {
					continue
				}
				odd, most := minority(all, hash)
				part := fmt.Sprintf("part %d", i)
				if _, parts := kind(find(mine, f.Step)); i < len(parts) {
					part = parts[i]
				}
				return &DivergedError{Step: f.Step, Part: part, Peers: odd, Most: most}, k == 0
			}
		}
	}
	return nil, false
}

// distinctHistories returns one status for each different history. Equal histories share their memory; see
// assemble.
func distinctHistories(all []status) (some []status) {
	seen := map[*stepHashes]bool{}
	for _, s := range all {
		var first *stepHashes
		if len(s.Hashes) > 0 {
			first = &s.Hashes[0]
		}
		if !seen[first] {
			seen[first] = true
			some = append(some, s)
		}
	}
	return some
}

// find returns the hashes of a step, empty ones if there are none.
func find(trail []stepHashes, step uint64) *stepHashes {
	i := slices.IndexFunc(trail, func(f stepHashes) bool { return f.Step == step })
	if i < 0 {
		return &stepHashes{}
	}
	return &trail[i]
}

// minority returns the peers that lack the value which more than half have, among those that have one.
// Without such a majority it returns all of these.
func minority(all []status, value func(status) (uint64, bool)) (odd []string, most bool) {
	votes := make(map[uint64]int)
	n := 0
	for _, s := range all {
		if v, ok := value(s); ok {
			votes[v]++
			n++
		}
	}
	if len(votes) < 2 {
		return nil, true
	}
	for _, s := range all {
		v, ok := value(s)
		if ok && 2*votes[v] > n {
			most = true
		} else if ok {
			odd = append(odd, s.ID)
		}
	}
	return odd, most
}
