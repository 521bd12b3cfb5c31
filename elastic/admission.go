package elastic

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/ringrun/ringrun/membership"
	"github.com/ringrun/ringrun/ring"
)

// A newcomer asks to be let in when it is ready to train, and not before it has found out that
// it fits: nobody waits while it loads its data, and the group does not change for one that
// would fail.
//
//	newcomer ── Held ──▶ members      I am here (the group has begun: it stays outside)
//	   |     Shards, Commit or Sync: it is ready
//	   | ──── GET /common ──▶ member  what do you have in common?
//	   | ── Enter ─────────▶ members  let me in, if all that is as here; else Run fails
//
// While a group still comes together all are let in, and fit tells them apart.

// A common is what a peer has that others must have as well.
type common struct {
	ID    string
	Steps uint64
	Alike []string // as in Status
	mustMatch
}

const (
	commonTime = 5 * time.Second // for a newcomer to hear what the others have
	commonEach = 2 * time.Second // from one of them
	commonMost = 1 << 20         // bytes
)

// serveCommon answers GET /common, as soon as this peer has trained with others, or alone.
func serveCommon(g *Group, w http.ResponseWriter, _ *http.Request) {
	held := g.common.Load()
	if held == nil {
		w.WriteHeader(http.StatusNoContent)
		return
	}
	c := *held
	c.Steps = g.monitor.Committed()
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(c) // whoever asked has gone
}

// askToJoin lets a peer ask to be let in. One that does not fit the group fails with what differs.
func askToJoin(ctx context.Context, m *member) error {
	if m.askedToJoin {
		return nil
	}
	if m.current() == nil && m.node().Outside(ctx) {
		if theirs := askCommon(ctx, m.node(), m.cfg.Membership.Secret); theirs != nil {
			if err := theirs.differs(m); err != nil {
				return incompatible{err}
			}
		}
	}
	m.askedToJoin = true
	m.node().Enter()
	return nil
}

// askCommon returns what a member says that has trained; nil: none answers, and the group will
// find out whether this peer fits.
func askCommon(ctx context.Context, node *membership.Node, secret []byte) *common {
	client, err := membership.ControlClient(secret, node.Run())
	if err != nil {
		return nil
	}
	defer client.CloseIdleConnections()
	ctx, cancel := context.WithTimeout(ctx, commonTime)
	defer cancel()
	for _, addr := range node.Others() {
		if c := commonOf(ctx, client, addr); c != nil {
			return c
		}
	}
	return nil
}

func commonOf(ctx context.Context, client *http.Client, addr string) *common {
	ctx, cancel := context.WithTimeout(ctx, commonEach)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+addr+"/common", nil)
	if err != nil {
		return nil
	}
	resp, err := client.Do(req)
	if err != nil {
		return nil
	}
	defer resp.Body.Close()
	var c common
	if resp.StatusCode != http.StatusOK || json.NewDecoder(io.LimitReader(resp.Body, commonMost)).Decode(&c) != nil {
		return nil
	}
	return &c
}

// differs says in what a newcomer is not as the group is: in an option, or else in what the
// program wants to be alike.
func (c *common) differs(m *member) error {
	if err := c.otherOption(m, "transport", "tls", "codec", "order"); err != nil {
		return err
	}
	mine := status{ID: m.id(), mustMatch: matchOf(m)}
	err := checkAlike([]status{{ID: c.ID, Steps: c.Steps, mustMatch: c.mustMatch}, mine}, m.replica.compare)
	if err != nil && mine.Samples != c.Samples {
		return cmp.Or(c.otherOption(m, "local", "batch-policy"), err)
	}
	return err
}

// otherOption names the first of some options that a newcomer was not started with as the others.
func (c *common) otherOption(m *member, flags ...string) error {
	for _, row := range m.cfg.Settings().Only(flags...) {
		want := row.Default
		if i := slices.IndexFunc(c.Alike, func(s string) bool { return strings.HasPrefix(s, row.Env+"=") }); i >= 0 {
			want = strings.TrimPrefix(c.Alike[i], row.Env+"=")
		}
		if is := cmp.Or(row.String(), row.Default); is != want {
			return fmt.Errorf("elastic: the run has -%s %s, as %s says, and this peer (%s) -%s %s: start it with -%s %s", row.Flag, want, c.ID, m.id(), row.Flag, is, row.Flag, want)
		}
	}
	return nil
}

// matchOf returns what a peer must have in common with the others.
func matchOf(m *member) mustMatch {
	c := mustMatch{Digest: m.replica.model.digest, Data: m.replica.data.digest, Shares: m.sampler.Parts.Spec}
	if m.sampler.State != nil {
		c.Samples = Samples(m.sampler.State.Samples)
	}
	return c
}

// alikeEnv returns the options that all peers of a run must have, but for defaults.
func (c *Config) alikeEnv() (all []string) {
	for _, row := range Alike(c) {
		if v := row.String(); v != "" && v != row.Default {
			all = append(all, row.Env+"="+v)
		}
	}
	return all
}

// checkFit checks that all peers train the same model on the same samples. Each is held against the
// group, and against nobody else who has just come: who differs from that fails, and the others
// go on without it.
func checkFit(all []status, rank int, compare func([]status) error) error {
	err := checkAlike(all, compare)
	if err == nil {
		return nil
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

// reference returns a peer that is as all are to be: one of those who have trained together, who
// fail if they differ. Before the first step it is one of the most that are alike, or else the
// founder.
func reference(all []status, compare func([]status) error) (model status, split error) {
	var old []status
	for _, s := range all {
		if s.WasShared {
			old = append(old, s)
		}
	}
	if len(old) > 0 {
		return old[0], checkAlike(old, compare)
	}
	var kinds []status // the first of each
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
		return all[0], nil // decide says that nobody is left
	}
	return kinds[slices.Index(count, slices.Max(count))], nil
}

// An incompatible error is one of a peer that would be the same if it were started again:
// it does not fit the others.
type incompatible struct{ error }

func (m incompatible) Unwrap() error { return m.error }

func checkAlike(all []status, compare func([]status) error) error {
	if err := compare(all); err != nil {
		return err
	}
	return checkSamples(all)
}

// checkSamples checks that all peers walk through the same data in the same way.
func checkSamples(all []status) error {
	for _, s := range all {
		if a := all[0]; s.Samples != a.Samples {
			theirs, ours := a.Samples.unlike(s.Samples), s.Samples.unlike(a.Samples)
			return fmt.Errorf("elastic: peers disagree about the samples: %s has %s, %s has %s: start all with the same data set, batch and seed", a.ID, theirs, s.ID, ours)
		}
	}
	return nil
}

// unlike names what of s differs from t.
func (s Samples) unlike(t Samples) string {
	var all []string
	for _, f := range []struct {
		name         string
		mine, theirs any
	}{
		{"Count", s.Count, t.Count}, {"Batch", s.Batch, t.Batch}, {"Shard", s.Shard, t.Shard}, {"Epochs", s.Epochs, t.Epochs},
		{"Steps", s.Steps, t.Steps}, {"Seed", s.Seed, t.Seed}, {"Scale", s.Scale, t.Scale}, {"Local", s.Local, t.Local}, {"Rows", s.Rows, t.Rows},
	} {
		if f.mine != f.theirs {
			all = append(all, fmt.Sprintf("%s:%v", f.name, f.mine))
		}
	}
	return strings.Join(all, " ")
}
