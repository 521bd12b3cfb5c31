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
	"github.com/ringrun/ringrun/membership"
)

// This feature (see features.go) detects peers that have diverged: whose gradients or state are not equal bit
// for bit. Each peer hashes the result of every all-reduce and, now and then, its state. The hashes are sent in
// the reports between steps (reports.go). If they differ, the peers exchange statuses again (member.share), and
// diverged finds the step, the part and the likely cause.
//
// With Config.OnDivergence "heal", the peers that differ get the state of the majority; the samples of the steps in
// between are not used again. Without a majority the senior peer is right. Peers that were never found equal to the
// others have no vote, since newcomers may all be wrong in the same way. With "stop", or without a majority and a
// senior peer, all peers end with a DivergedError; but see Check.Inexact.
//
// An error that a peer makes before the all-reduce is not found: it is in the sum of all peers alike.

// A Sum is the hash of one part, such as a tensor, of the data that must be equal on all peers.
type Sum struct {
	Part string // its name, for messages
	Hash uint64
}

// A Check returns hashes of the data that must be equal on all peers, with the parts in the same order on every
// peer. Commit calls both functions on the training goroutine.
type Check struct {
	// Reduced is called between reduce and apply, and hashes the result of reduce.
	Reduced func() []Sum
	// State is called after apply, every Config.VerifyEvery steps, and hashes what apply has changed.
	// Default: one hash of the saved State.
	State func() []Sum
	// Inexact is for frameworks whose updates may round differently from peer to peer. It says so, and what else
	// may make states differ. If it is set and there is no majority, all peers get the state of the first one.
	Inexact string
}

// SetCheck makes the peers compare hashes after each step. This needs no extra messages. Peers that differ are
// reported, and Config.OnDivergence decides what happens then. Call it before the first Shards or Commit.
// Without it only the State, and the result of Mean, are compared.
func (g *Group) SetCheck(c Check) { g.checksums.check = c }

// maxHistory bounds the steps that are remembered: those between two reports, and those until these are read.
const maxHistory = 2*maxInterval + 2

// checksums keeps the hashes of the steps that the peers have not compared yet.
type checksums struct {
	noHooks
	m     *member
	check Check
	every uint64 // steps from one hash of the state to the next; 0: never

	chain     uint64 // hash of all reduced results since the last report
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

// readStatuses reports peers that have made the same steps together and have diverged. It fails if they cannot
// be healed by giving them the state of the others.
func (c *checksums) readStatuses(gen *generation, all []status, p plan) error {
	m, mine := c.m, all[gen.rank]
	c.eldest = gen.rank == eldest(all, p)
	c.newcomer = slices.ContainsFunc(all, func(s status) bool { return !s.WasShared })
	if text := hyperparameterWarning(mine, all[p.Source]); text != "" {
		m.cfg.Logger.Warn(text)
	}
	e := diverged(all, p.Source, c.history, c.check.Inexact)
	if e == nil {
		return nil
	}
	e.heals = e.heals && m.cfg.OnDivergence != "stop"
	if !mine.guest || m.cfg.OnDivergence != "stop" {
		if source := all[p.Source]; !source.guest && diverged(withoutGuests(all), p.Source, c.history, "") == nil {
			e.right, e.heals = source.ID, true // only guests differ, which ends nothing
		}
	}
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
	behind := slices.ContainsFunc(all, func(s status) bool { return s.Steps == steps && s.compareProgress(&mine) > 0 })
	c.reset()
	switch {
	case !mine.WasShared, needed && mine.Steps < steps: // it is new, or has missed steps
		c.seniority = seniority{Joined: steps}
		c.resumed = mine.HasState && mine.Steps > 0
	case needed && mine.Steps == steps && !behind: // it had diverged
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

// ErrDiverged reports that data which must be equal on all peers differed.
var ErrDiverged = errors.New("elastic: peers have diverged")

// A DivergedError describes where peers differed. It wraps ErrDiverged.
type DivergedError struct {
	Step  uint64   // the first step after which a difference was seen
	Part  string   // the part of the reduced result or of the state that differed; see Check
	Peers []string // the peers that differ from the trusted ones, or from each other
	Most  bool     // a majority agrees, and is trusted
	Elder bool     // there is no majority, and the peers with seniority are trusted
	Why   string   // the likely cause, and a remedy

	right string // a trusted peer; "": there is none
	heals bool   // the others get its state, and the run continues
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
	case e.Elder && membership.GuestOf(e.right) == "" && !slices.ContainsFunc(e.Peers, func(id string) bool { return membership.GuestOf(id) == "" }):
		text += fmt.Sprintf("from that of %s, which is the owner's, after step %d", e.right, e.Step)
	case e.Elder:
		text += fmt.Sprintf("from that of %s, which was there before, after step %d", e.right, e.Step)
	case e.right != "":
		text += fmt.Sprintf("from that of %s after step %d", e.right, e.Step)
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

// withoutGuests returns the statuses with those of guests as newcomers, whom diverged does not compare.
func withoutGuests(all []status) []status {
	all = slices.Clone(all)
	for i := range all {
		all[i].WasShared = all[i].WasShared && !all[i].guest
	}
	return all
}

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

// Eldest is for adapters. It is true on exactly one peer, the senior one. Values that its program sets in each
// step, such as a learning rate, apply to all peers.
func Eldest(g *Group) bool { return g.checksums.eldest }

// Resumed is for adapters. It reports whether this peer started from a checkpoint.
func Resumed(g *Group) bool { return g.checksums.resumed }

// diverged compares the peers that are equally far with the source of the state. It returns nil if
// all are equal. inexact is Check.Inexact.
func diverged(all []status, source int, mine []stepHashes, inexact string) *DivergedError {
	right := all[source]
	equals := slices.DeleteFunc(slices.Clone(all), func(s status) bool {
		return !s.WasShared || s.compareProgress(&right) != 0
	})
	e, reduced := firstDifference(equals, mine)
	odd := slices.DeleteFunc(slices.Clone(equals), func(s status) bool { return s.Sum == right.Sum })
	if e == nil && len(odd) == 0 {
		return nil
	}
	if e == nil {
		e = &DivergedError{Step: right.Steps, Part: "state"}
	}
	if reduced {
		inexact = "" // that explains no difference before the update
	}
	if len(odd) > 0 { // the states as they are now decide which peers are right
		e.Most = 2*len(odd) < len(equals)
		e.Elder = !e.Most && !slices.ContainsFunc(odd, func(s status) bool { return !right.outranks(&s.seniority) })
		if !e.Most && !e.Elder && inexact == "" {
			odd = equals
		}
		e.Peers = nil
		for _, s := range odd {
			e.Peers = append(e.Peers, s.ID)
		}
	}
	e.Why = cause(right, odd, reduced, inexact)
	if e.Most || e.Elder || inexact != "" {
		e.right, e.heals = right.ID, true
	}
	for _, s := range odd {
		if s.Healed > 0 {
			e.Why += fmt.Sprintf(". This has happened %d times, and in between %s learns with other weights, which helps the others less", s.Healed+1, s.ID)
			break
		}
	}
	return e
}

// cause guesses why the odd peers differ from the right one. reduced is true if the results of their
// all-reduce differed already.
func cause(right status, odd []status, reduced bool, inexact string) string {
	if reduced {
		return "The all-reduce gives all peers the same result, so it was changed there before the program used it: by faulty memory, or by a goroutine that still writes to gradients"
	}
	for _, s := range odd {
		if here, there := difference(hyperparameters(s.Told), hyperparameters(right.Told)); here+there != "" {
			return fmt.Sprintf("%s was started with %s, %s with %s: start all alike", s.ID, cmp.Or(here, "nothing of that kind"), right.ID, cmp.Or(there, "nothing of that kind"))
		}
	}
	if inexact != "" {
		return inexact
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

// worthReporting is true the 1st, 10th, 100th … time that a peer differs, and whenever that ends the run.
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

// hyperparameterWarning returns a warning if this peer is new and was started with other hyperparameters than the
// source of the state.
func hyperparameterWarning(mine, source status) string {
	if here, there := difference(hyperparameters(mine.Told), hyperparameters(source.Told)); !mine.WasShared && here != "" && there != "" {
		return fmt.Sprintf("this peer was started with %s, %s with %s: all should change the weights alike", here, source.ID, there)
	}
	return ""
}

// firstDifference finds the first step and part in which the hashes of the peers differ. reduced is true if it
// is a part of a reduced result, not of the state. The names of the parts come from mine.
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
