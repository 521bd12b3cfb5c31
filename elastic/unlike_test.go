package elastic

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic/internal/checkpoint"
	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// statusesOf returns a status for each letter: i is an initial peer, n a later one, e one that is entering, and g a guest.
func statusesOf(letters string) []status {
	all := make([]status, len(letters))
	for rank, letter := range letters {
		all[rank] = status{ID: fmt.Sprint("p", rank), Steps: 9, HasState: letter != 'e', WasShared: letter != 'e'}
		all[rank].seniority = seniority{Verified: true, guest: letter == 'g'}
		if letter == 'n' {
			all[rank].Joined = 5
		}
	}
	return all
}

func TestRulings(t *testing.T) {
	for _, tt := range []struct {
		peers      string
		kinds      []int
		prevailing int
		leavers    []int
	}{
		{"ii", []int{0, 1}, -1, nil},
		{"iii", []int{0, 1, 2}, -1, nil},
		{"iin", []int{0, 1, 1}, -1, nil},
		{"iii", []int{0, 1, 1}, 1, []int{0}},
		{"ei", []int{0, 1}, 1, []int{0}},
		{"nnin", []int{0, 0, 1, 1}, 2, []int{0, 1}},
		{"ggn", []int{0, 0, 1}, 2, []int{0, 1}},
		{"ing", []int{abstains, 0, 1}, 1, []int{2}},
		{"ing", []int{undecided, 0, 1}, -1, nil},
	} {
		v := standingsOf(statusesOf(tt.peers), 0).judge(tt.kinds)
		if v.prevailing != tt.prevailing || !slices.Equal(v.leavers, tt.leavers) {
			t.Errorf("%s of kinds %v: %+v, want %d to prevail and %v to leave", tt.peers, tt.kinds, v, tt.prevailing, tt.leavers)
		}
	}
}

// TestNewcomersDoNotDisplaceTheState checks the two cases in which the state with the most votes is not the run's.
func TestNewcomersDoNotDisplaceTheState(t *testing.T) {
	all := statusesOf("nnin")
	for rank, sum := range []uint64{1, 1, 2, 3} {
		all[rank].Sum = sum
	}
	if p, err := decide(all); err != nil || p.Source != 2 || !diverged(all, p.Source, nil, "").heals {
		t.Errorf("without a majority the source is %d (%v), want 2, and a run that continues", p.Source, err)
	}

	all = all[:3]
	for rank := range all {
		all[rank].Unsettled = true
	}
	if p, err := decide(all); err != nil || p.Source != 2 {
		t.Errorf("between two calls the source is %d (%v), want 2", p.Source, err)
	}
}

func TestSamplesThatDifferLater(t *testing.T) {
	all := statusesOf("nni")
	all[2].Samples.Batch = 8
	for rank := range all {
		err := checkFit(all, rank, func([]status) error { return nil })
		if stays := errors.Is(err, ring.ErrBroken); err == nil || stays != (rank == 2) {
			t.Errorf("rank %d: %v, want only rank 2 to stay", rank, err)
		}
	}
}

// commitVector commits a step that reduces a vector of this length, and returns the number of peers in it.
func commitVector(ctx context.Context, g *Group, length int) (peers int, err error) {
	reduce := func(c *allreduce.Comm, _ Weights) error {
		peers = c.Size()
		return c.AllReduce(ctx, allreduce.Of(make([]float64, length)), allreduce.Sum)
	}
	_, err = g.Commit(ctx, reduce, func() error { return nil })
	return peers, err
}

// TestUnlikePeersLeaveAlone lets some peers behave differently a few steps after all have joined.
func TestUnlikePeersLeaveAlone(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	sum := func(ctx context.Context, g *Group, length int) error {
		compute := func(int, int) (Summand, error) { return Summand{Sums: slices.Repeat([]float64{1}, length)}, nil }
		total, _, err := SumNamed(ctx, g, "test", Samples{Count: 12, Batch: 1}, compute)
		if err == nil && total.Sums[0] != 12 {
			return fmt.Errorf("the total is %v, want 12", total.Sums[0])
		}
		return err
	}
	step := func(ctx context.Context, g *Group, length int) error {
		_, err := commitVector(ctx, g, length)
		return err
	}

	for _, group := range []unlikeGroup{
		{name: "the first of three", initial: 3, lengths: []int{501, 500, 500}},
		{name: "one newcomer", initial: 1, lengths: []int{500, 501}},
		{name: "most newcomers", initial: 1, lengths: []int{500, 501, 500, 501, 501}},
		{name: "most guests", initial: 1, lengths: []int{500, 501, 501, 500}, areGuests: true},
	} {
		t.Run(group.name+" in a step", func(t *testing.T) { group.test(t, step) })
		t.Run(group.name+" in a sum", func(t *testing.T) { group.test(t, sum) })
	}
}

// An unlikeGroup has peers whose vectors have these lengths. The right one is 500.
type unlikeGroup struct {
	name      string
	initial   int
	lengths   []int
	areGuests bool
}

func (u unlikeGroup) test(t *testing.T, act func(ctx context.Context, g *Group, length int) error) {
	t.Parallel()
	if u.areGuests { // see asGuest
		u.play(t, act)
		return
	}
	simulate(t, func(t *testing.T) { u.play(t, act) })
}

func (u unlikeGroup) play(t *testing.T, act func(ctx context.Context, g *Group, length int) error) {
	c := newCluster(t, someSamples)
	c.config = func(i int, cfg *Config) {
		if u.areGuests && i >= u.initial {
			asGuest(t, &cfg.Membership)
		}
	}

	hasBegun, begin := context.WithCancel(c.ctx)
	defer begin()
	var actAt atomic.Uint64
	c.loop = func(ctx context.Context, g *Group, p *peer) error {
		for actAt.Load() == 0 || g.Steps() < actAt.Load() {
			peers, err := commitVector(ctx, g, 500)
			if err != nil {
				return err
			}
			begin()
			time.Sleep(time.Millisecond) // or the peers that are joining would get no time
			if peers == len(u.lengths) {
				actAt.CompareAndSwap(0, g.Steps()+20)
			}
		}
		return act(ctx, g, u.lengths[p.id[1]-'0'])
	}

	for range u.initial {
		c.start(u.initial)
	}
	<-hasBegun.Done()
	for range len(u.lengths) - u.initial {
		c.start(1)
	}
	c.wait()

	for i, p := range c.peers {
		if u.lengths[i] == 500 && p.err != nil {
			t.Errorf("%s: %v, want it to finish", p.id, p.err)
		}
		if u.lengths[i] != 500 && (p.err == nil || !failure(p.err).Final || !strings.Contains(p.err.Error(), "501")) {
			t.Errorf("%s: %v, want a final error that names its length", p.id, p.err)
		}
	}
}

func TestClashOfEqualsKeepsACheckpoint(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		dir := t.TempDir()
		c := newCluster(t, someSamples)
		c.config = func(_ int, cfg *Config) { cfg.Checkpoint.Dir = dir }
		c.loop = func(ctx context.Context, g *Group, _ *peer) error {
			for g.Steps() < 7 {
				if _, err := commitVector(ctx, g, 500); err != nil {
					return err
				}
			}
			_, err := commitVector(ctx, g, 500+g.Rank())
			return err
		}
		c.start(2)
		c.start(2)
		c.wait()

		var steps uint64
		for _, header := range checkpoint.Headers(dir) {
			steps = max(steps, header.Steps)
		}
		if steps != 7 || c.peers[0].err == nil || c.peers[1].err == nil {
			t.Errorf("a checkpoint of step %d, and the errors %v and %v; want step 7, and both to fail", steps, c.peers[0].err, c.peers[1].err)
		}
	})
}
