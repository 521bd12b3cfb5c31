package elastic

import (
	"context"
	"slices"
	"time"

	"github.com/cespare/xxhash/v2"
	"github.com/ringrun/ringrun/elastic/event"
)

// This feature (see features.go) detects peers that have diverged: whose gradients or state are not equal bit
// for bit. Each peer hashes the result of every all-reduce and, now and then, its state. The hashes are sent in
// the reports between steps (reports.go). If they differ, the peers exchange statuses again (member.syncState), and
// diverge.go finds the step, the part and the likely cause.
//
// With Config.OnDivergence "heal", the peers that differ get the state of the majority; the samples of the steps in
// between are not used again. Without a majority the senior peer is right. Peers that were never found equal to the
// others have no vote, since newcomers may all be wrong in the same way. With "stop", or without a majority and a
// senior peer, all peers end with a DivergedError; but see Check.Inexact.
//
// An error that a peer makes before the all-reduce is not found: it is in the sum of all peers alike.

// A Sum is the hash of one part, such as a tensor, of the data that must be equal on all peers.
type Sum struct {
	// Part is the name of the part, for messages.
	Part string
	// Hash is the hash of its contents.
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
	// Inexact is for frameworks whose updates may round differently from peer to peer. It is a sentence for messages,
	// which names this and any other likely cause of different states. If it is set and there is no majority, all
	// peers get the state of the first one.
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
	if m.forbidsRepair(all) {
		e.heals = false
		e.Why = ownStateAdvice
		return incompatible{e}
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

// afterSync updates this peer's seniority.
func (c *checksums) afterSync(_ context.Context, gen *generation, all []status, needed bool) error {
	mine, steps := all[gen.rank], c.m.sampler.Steps
	behind := slices.ContainsFunc(all, func(s status) bool { return s.Steps == steps && s.compareProgress(&mine) > 0 })
	c.reset()
	switch {
	case !mine.WasShared, needed && mine.Steps < steps: // it is new, or has missed steps
		c.seniority = seniority{Joined: steps}
		c.resumed = mine.HasState && mine.Steps > 0
	case needed && mine.Steps == steps && !behind && !mine.Unsettled: // it had diverged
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
	if check == nil && c.m.mean.hash != nil {
		check = func() []Sum { return []Sum{{Part: "gradient", Hash: c.m.mean.hash()}} }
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
	// The state may have changed since the step was applied. A peer whose ring has just broken makes no last report,
	// and keeps the hash from that time. So the new hash stays out of the history, where the two would differ.
	if c.m.writesAfterCommit {
		history := slices.Clone(c.history)
		defer func() { c.history = history }()
	}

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
