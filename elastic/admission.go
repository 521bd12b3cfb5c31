package elastic

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/ringrun/ringrun/ring"
)

// This file checks that a peer fits the group: same options, model and samples. A newcomer checks itself
// before it asks to be admitted, so no peer waits while it loads its data, and the view does not change for
// a peer that would fail.
//
//	newcomer ── Held ─────────▶ group    connects, but stays outside the view (the list of training peers)
//	   |  Shards, Commit or Sync: the program is ready to train
//	   | ────── GET /common ──▶ a peer   fetches the group's options and digests
//	   | ────── Enter ────────▶ group    asks to be admitted; if anything differs, Run fails instead
//
// The peers that start a run are all admitted, and checkFit compares them afterwards. settleMismatch deals with programs
// that turn out to differ later.

// A common is the answer to GET /common: what a newcomer must have in common with a peer of the group.
type common struct {
	ID        string
	Steps     uint64
	Call      int          // see CurrentCall
	Alike     []string     // as in Status
	Prelude   bool         `json:",omitempty"` // the peer has not begun to train
	Sets      []Set        `json:",omitempty"`
	Inputs    sampleHashes `json:",omitempty"` // see NoteInputs
	Rows      [][]uint32   `json:",omitempty"` // see NoteRows
	Processor string       // GOARCH
	mustMatch
}

// status returns the part of the peer's status that c contains.
func (c *common) status() *status {
	return &status{ID: c.ID, Steps: c.Steps, mustMatch: c.mustMatch, resumeInfo: resumeInfo{Processor: c.Processor}}
}

// commonTimeout is how long a newcomer waits for that answer from each peer. In all it waits 2.5 times as long.
const commonTimeout = 2 * time.Second

// serveCommon answers GET /common. The status is 204 until this peer has begun to train.
func serveCommon(g *Group, w http.ResponseWriter, _ *http.Request) {
	held := g.common.Load()
	if held == nil {
		w.WriteHeader(http.StatusNoContent)
		return
	}
	c := *held
	c.Steps = g.monitor.Committed()
	c.Sets = g.monitor.knownSets()
	c.Inputs = g.inputs.published()
	c.Rows = g.ownRows.published()
	answerJSON(w, c)
}

// askToJoin asks the group to admit this peer. A peer that does not fit fails instead, and names the
// difference.
func askToJoin(ctx context.Context, m *member) error {
	if m.askedToJoin {
		return nil
	}
	switch theirs := askCommon(ctx, m); {
	case theirs == nil:
	case m.prelude.active && !theirs.Prelude:
		m.prelude.missed = true
		return errBegun
	case m.prelude.active == theirs.Prelude:
		if err := theirs.differs(m); err != nil {
			return incompatible{err}
		}
	}
	m.askedToJoin = true
	m.node().Enter()
	return nil
}

// CurrentCall is for adapters of programs that call Shards once for each epoch. It returns the number of the
// call that the group is in, from 1 on, or 0 before the first. A newcomer that has not called Shards yet asks a
// peer, so its program can get to that epoch while nobody waits for it.
func CurrentCall(ctx context.Context, g *Group) int {
	if theirs := askCommon(ctx, &g.member); theirs != nil {
		return theirs.Call
	}
	return g.sampler.Call
}

// publishedCall returns the answer to a newcomer's CurrentCall.
func (m *member) publishedCall() int { return cmp.Or(m.admitIn, m.sampler.Call) }

// publishCall tells newcomers of a new call of Shards.
func publishCall(m *member) {
	if held := m.common.Load(); held != nil {
		c := *held
		c.Call = m.publishedCall()
		m.common.Store(&c)
	}
}

// askCommon returns the answer of the first peer that has one, if this peer is a newcomer that has not asked to
// be admitted. If no peer has one, it returns nil, and checkFit decides later.
func askCommon(ctx context.Context, m *member) *common {
	node := m.node()
	if m.askedToJoin || m.current() != nil || !node.Outside(ctx) {
		return nil
	}
	return fetchCommon(ctx, m)
}

// fetchCommon returns the answer of the first peer that has one, or nil.
func fetchCommon(ctx context.Context, m *member) *common {
	node := m.node()
	client, err := node.ControlClient()
	if err != nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, commonTimeout*5/2)
	defer cancel()
	for _, addr := range node.Others() {
		ctx, cancel := context.WithTimeout(ctx, commonTimeout)
		var c common
		err := ask(ctx, client, http.MethodGet, addr, "/common", nil, &c)
		if cancel(); err == nil {
			return &c
		}
	}
	return nil
}

// differs returns an error that names how the newcomer m differs from the group: an option, the model or
// the samples.
func (c *common) differs(m *member) error {
	if err := c.otherOption(m, "transport", "tls", "codec", "order", "robust", "sparse", "outer"); err != nil {
		return err
	}
	mine := status{ID: m.id(), mustMatch: matchOf(m), resumeInfo: resumeInfo{Processor: runtime.GOARCH}}
	err := checkAlike([]status{*c.status(), mine}, m.replica.compare)
	if err != nil && mine.Samples != c.Samples {
		return cmp.Or(c.otherOption(m, "local", "batch-policy"), err)
	}
	return err
}

// otherOption returns an error for the first of these options in which the newcomer differs from the group.
func (c *common) otherOption(m *member, flags ...string) error {
	for _, row := range m.cfg.Settings().Only(flags...) {
		want := row.Default
		if i := slices.IndexFunc(c.Alike, func(s string) bool { return strings.HasPrefix(s, row.Env+"=") }); i >= 0 {
			want = strings.TrimPrefix(c.Alike[i], row.Env+"=")
		}
		if is := cmp.Or(row.String(), row.Default); is != want {
			return fmt.Errorf("elastic: the run has -%s %s, as %s reports, but this peer (%s) has -%s %s: start it with -%s %s", row.Flag, want, c.ID, m.id(), row.Flag, is, row.Flag, want)
		}
	}
	return nil
}

// matchOf returns what a peer must have in common with the others.
func matchOf(m *member) mustMatch {
	c := mustMatch{Digest: m.replica.model.digest, Data: m.replica.commonData().digest, Shares: m.sampler.Parts.Spec, Robust: m.cfg.Robust, Sparse: m.cfg.Sparse, Outer: m.cfg.Outer}
	if m.sampler.State != nil {
		c.Samples = Samples(m.sampler.State.Samples)
	}
	return c
}

// alikeEnv returns the options that all peers must have in common, as NAME=value. It omits default values.
func (c *Config) alikeEnv() (all []string) {
	for _, row := range Alike(c) {
		if v := row.String(); v != "" && v != row.Default {
			all = append(all, row.Env+"="+v)
		}
	}
	return all
}

// checkFit checks that all peers train the same model on the same samples. Each peer is compared with the
// group, not with other newcomers: a peer that differs fails, and the others go on without it.
func checkFit(all []status, rank int, compare func([]status) error) error {
	err := checkAlike(all, compare)
	if err == nil {
		return nil
	}
	if err := checkFirstSites(all, compare); err != nil {
		return incompatible{err}
	}

	model, split := reference(all, compare)
	if split != nil {
		return incompatible{split}
	}
	if err := checkAlike([]status{model, all[rank]}, compare); err != nil {
		return incompatible{err}
	}
	for _, s := range all {
		if err := checkAlike([]status{model, s}, compare); err != nil {
			return fmt.Errorf("%w: %w", ring.ErrBroken, err)
		}
	}
	return incompatible{err}
}

// checkFirstSites checks that the owner's initial peers are alike before the first step, if they have their own data.
// No other peer could train on the data of one that leaves, and the run does not know its set yet, so would not wait for it.
func checkFirstSites(all []status, compare func([]status) error) error {
	sites := slices.DeleteFunc(slices.Clone(all), func(s status) bool { return s.guest || !s.HasState })
	hasOwnData := slices.ContainsFunc(sites, func(s status) bool { return s.HasOwnData })
	if !hasOwnData || slices.ContainsFunc(sites, func(s status) bool { return s.Steps > 0 }) {
		return nil
	}
	return checkAlike(sites, compare)
}

// reference returns the peer with which all are compared. If some peers have trained together it is one of
// them that prevails (see unlike.go), and split is set if none does. Otherwise it is the first of the largest set of equal initial peers.
func reference(all []status, compare func([]status) error) (model status, split error) {
	hasTrained := func(s status) bool { return s.WasShared }
	if slices.ContainsFunc(all, hasTrained) {
		alike := func(a, b status) bool { return checkAlike([]status{a, b}, compare) == nil }
		if v := standingsOf(all, 0).judge(kindsOf(all, hasTrained, alike)); v.prevailing >= 0 {
			return all[v.prevailing], nil
		}
		return status{}, checkAlike(slices.DeleteFunc(slices.Clone(all), func(s status) bool { return !s.WasShared }), compare)
	}

	var kinds []status // the first peer of each set of equal peers
	var count []int
	for _, s := range all {
		if !s.HasState {
			continue
		}
		i := 0
		for i < len(kinds) && checkAlike([]status{kinds[i], s}, compare) != nil {
			i++
		}
		if i == len(kinds) {
			kinds, count = append(kinds, s), append(count, 0)
		}
		count[i]++
	}
	if len(kinds) == 0 {
		return all[0], nil // decide will report that no peer has the state
	}
	return kinds[slices.Index(count, slices.Max(count))], nil
}

// An incompatible error is one that a restart of the worker would not cure.
type incompatible struct{ error }

func (m incompatible) Unwrap() error { return m.error }

func checkAlike(all []status, compare func([]status) error) error {
	for _, s := range all {
		if s.Samples.Set != all[0].Samples.Set {
			return fmt.Errorf("elastic: only one of %s and %s names its set: name the set of every peer, or of none", all[0].ID, s.ID)
		}
	}
	if err := compare(all); err != nil {
		return err
	}
	return cmp.Or(checkSamples(all), checkOptions(all))
}

// checkOptions checks that all peers have the same options of those that decide which collectives they run, and
// how they apply the result.
func checkOptions(all []status) error {
	const text = "elastic: peers disagree: %s has -%s %s, %s has -%[2]s %[5]s: start all with the same value"
	for _, s := range all {
		switch a := all[0]; {
		case s.Robust != a.Robust:
			return fmt.Errorf(text, a.ID, "robust", a.Robust, s.ID, s.Robust)
		case s.Sparse != a.Sparse:
			return fmt.Errorf(text, a.ID, "sparse", a.Sparse, s.ID, s.Sparse)
		case cmp.Or(s.Outer, "auto") != cmp.Or(a.Outer, "auto"):
			return fmt.Errorf(text, a.ID, "outer", a.Outer, s.ID, s.Outer)
		}
	}
	return nil
}

// checkSamples checks that all peers have the same Samples.
func checkSamples(all []status) error {
	for _, s := range all {
		if a := all[0]; s.Samples != a.Samples {
			hint := ""
			if s.Samples.Count != a.Samples.Count {
				hint = ". If peers are meant to hold different data, name the set of each (Samples.Set, or set= in Python)"
			}
			theirs, ours := a.Samples.diff(s.Samples), s.Samples.diff(a.Samples)
			return fmt.Errorf("elastic: peers disagree about the samples: %s has %s, %s has %s: start all with the same data set, batch and seed%s", a.ID, theirs, s.ID, ours, hint)
		}
	}
	return nil
}

// diff formats the fields of s that differ from those of t.
func (s Samples) diff(t Samples) string {
	var all []string
	for _, f := range []struct {
		name         string
		mine, theirs any
	}{
		{"Count", s.Count, t.Count}, {"Batch", s.Batch, t.Batch}, {"Shard", s.Shard, t.Shard}, {"Epochs", s.Epochs, t.Epochs},
		{"Steps", s.Steps, t.Steps}, {"Seed", s.Seed, t.Seed}, {"Scale", s.Scale, t.Scale}, {"Local", s.Local, t.Local}, {"Rows", s.Rows, t.Rows},
		{"Private", s.Private, t.Private},
	} {
		if f.mine != f.theirs {
			all = append(all, fmt.Sprintf("%s:%+v", f.name, f.mine))
		}
	}
	return strings.Join(all, " ")
}

// A peer's loop may end before the others, by early stopping or because it has fewer batches. Then that
// peer wants to end the run while the others want to reduce, and the communicator breaks with a mismatch. In
// the next generation the statuses show whose loop has ended. These peers leave, and the others finish the
// step. If no loop has ended the programs differ, and clashes.go finds the peers that must leave. If it cannot, all fail with
// the error of the communicator. Guests yield to the owner: they fail first, and they end when the loops of all the owner's
// peers have.

// errAlone reports that this peer's loop has ended, and the others go on.
var errAlone = errors.New("elastic: this peer's training loop has ended while the other peers are still training")

// settleMismatch returns this peer's error after a mismatch in the previous generation, or nil.
func (m *member) settleMismatch(all []status, rank int) error {
	why := m.mismatch.Swap(nil)
	if err := m.judgeComplaints(all); err != nil {
		return err
	}

	mismatch, stopped, saving, calls := "", 0, 0, false
	for _, s := range all {
		mismatch = cmp.Or(mismatch, s.Clash)
		calls = calls || s.Call != all[0].Call
		if s.Stopped {
			stopped++
		}
		if s.Saving {
			saving++
		}
	}
	if mismatch == "" {
		return nil
	}
	guests := slices.ContainsFunc(all, func(s status) bool { return s.guest })
	ownerGoesOn := slices.ContainsFunc(all, func(s status) bool { return !s.guest && !s.Stopped })
	ownerStopped := !ownerGoesOn && slices.ContainsFunc(all, func(s status) bool { return !s.guest })
	switch {
	case stopped == len(all), stopped == saving && calls: // or some have begun the next call of Shards, and the rest will follow
		return nil
	case slices.ContainsFunc(all, func(s status) bool { return s.Summing }): // the others attend that sum
		return nil
	case slices.ContainsFunc(all, func(s status) bool { return s.WentAhead }): // it has left the call that did not match
		return nil
	case stopped == 0:
		if isSettled, err := m.judgeCalls(all); isSettled {
			return err
		}
	}

	switch {
	case ownerStopped && !all[rank].Stopped:
		return incompatible{errors.New("elastic: the owner's loop has ended, but this guest is still training: start the guest with the owner's options")}
	case guests && !all[rank].guest && (stopped == 0 || ownerStopped):
		return fmt.Errorf("%w: the program of a guest may differ: %s", ring.ErrBroken, mismatch)
	case stopped == 0:
		// A state that all peers share is worth a last checkpoint.
		m.replica.intact = !slices.ContainsFunc(all, func(s status) bool { return s.Sum != all[rank].Sum })
		if why != nil {
			return *why
		}
		return errors.New(mismatch)
	case all[rank].Stopped:
		return errAlone
	}
	return fmt.Errorf("%w: the loop of a peer has ended", ring.ErrBroken)
}
