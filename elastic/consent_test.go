package elastic

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ringrun/ringrun/ring"
)

// newDefaultFederation returns one in which only the peers with these indices have -secure off.
func newDefaultFederation(t *testing.T, s Samples, off ...int) *federation {
	f := newFederation(t, s)
	open := f.config
	f.config = func(i int, cfg *Config) {
		open(i, cfg)
		if !slices.Contains(off, i) {
			cfg.Secure = 0
		}
	}
	return f
}

// change adds to the configuration of all peers.
func (f *federation) change(more func(cfg *Config)) {
	before := f.config
	f.config = func(i int, cfg *Config) {
		before(i, cfg)
		more(cfg)
	}
}

// expectLeast checks each sum against the number of sets that it must have, which is 0 for an open sum.
func (f *federation) expectLeast(least func(step uint64) int) {
	also := f.summed
	f.summed = func(p *peer, step, view uint64, sum []float64) {
		gen, want := p.g.current(), least(step)
		if gen.leastSets != want || (gen.masks != nil) != (want > 0) || p.g.inspect().Secure != want {
			f.t.Errorf("step %d of %s needs %d sets, want %d; masked: %t", step, p.id, gen.leastSets, want, gen.masks != nil)
		}
		if also != nil {
			also(p, step, view, sum)
		}
	}
}

func always(sets int) func(uint64) int { return func(uint64) int { return sets } }

func expectError(t *testing.T, p *peer, texts ...string) {
	t.Helper()
	<-p.done
	for _, text := range texts {
		if !strings.Contains(fmt.Sprint(p.err), text) {
			t.Errorf("%s: got %v, want %q", p.id, p.err, text)
		}
	}
}

// Promise: secure sum.
func TestSetsAreMaskedByDefault(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		sets  []string
		off   []int
		least int
	}{
		"three sets":                 {[]string{"north", "south", "west", "north", "cloud"}, nil, 3},
		"four sets":                  {[]string{"north", "south", "west", "east"}, nil, 4},
		"all but one say off":        {[]string{"north", "south", "west", "east"}, []int{0, 1, 3}, 4},
		"all with samples say off":   {[]string{"cloud", "north", "south", "west"}, []int{1, 2, 3}, 0},
		"two sets that both say off": {[]string{"north", "south"}, []int{0, 1}, 0},
		"one set":                    {[]string{"north", "north"}, nil, 0},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T) {
				f := newDefaultFederation(t, Samples{Batch: 20, Epochs: 2}, tt.off...)
				f.expectLeast(always(tt.least))
				f.found(tt.sets...)
				if missed := f.verify(); missed > 0 {
					t.Errorf("%d samples were missed", missed)
				}
			})
		})
	}
}

// The run waits for the lost site also if -min-n would let it go on, and if all other sites have said off.
//
// Promise: secure sum.
func TestDefaultSumWaitsForEverySet(t *testing.T) {
	t.Parallel()
	for frame := range 6 {
		t.Run(fmt.Sprint(frame), func(t *testing.T) {
			t.Parallel()
			simulate(t, func(t *testing.T) {
				sets := []string{"north", "south", "west", "east"}[:3+frame%2]
				var off []int
				if frame%3 == 2 {
					off = []int{0, 2, 3}
				}

				f := newDefaultFederation(t, Samples{Batch: 20, Epochs: 1}, off...)
				f.minimum = 3
				f.watchSums()
				f.expectLeast(always(len(sets)))
				f.killAtFrame(2 * frame)

				f.found(sets...)
				f.awaitNotice("waits for set south")
				f.add(1, "south")
				if missed := f.verify(1); missed > 20 {
					t.Errorf("%d samples were missed, more than one step has", missed)
				}
			})
		})
	}
}

// Promise: secure sum.
func TestOpenSumsNeedConsent(t *testing.T) {
	t.Parallel()
	two, three := []string{"north", "south"}, []string{"north", "south", "west"}
	for name, tt := range map[string]struct {
		sets    []string
		off     []int
		batch   int
		change  func(*Config)
		cause   string
		missing string
	}{
		"two sets":            {two, nil, 20, nil, "would have 2", "sets north, south"},
		"only one says off":   {two, []int{0}, 20, nil, "would have 2", "set south"},
		"one of a set's two":  {[]string{"north", "south", "south"}, []int{0, 1}, 20, nil, "would have 2", "set south"},
		"an owner and a set":  {[]string{"cloud", "north"}, []int{0}, 20, nil, "would have 1", "set north"},
		"a wait for two sets": {[]string{"north"}, nil, 20, func(c *Config) { c.MinSize = 2 }, "would have 2", "set north"},
		"a small batch":       {three, []int{1}, 5, nil, "take a larger batch", "sets north, west"},
		"a codec":             {three, []int{0, 1}, 20, func(c *Config) { c.Codec = "int8" }, "-codec int8", "set west"},
		"bounds":              {three, []int{0, 1}, 20, func(c *Config) { c.Robust = "bound" }, "-robust bound", "set west"},
		"rows":                {three, []int{0, 1}, 20, func(c *Config) { c.Sparse = "always" }, "-sparse always", "set west"},
		"a host's model":      {three, []int{0, 1}, 20, func(c *Config) { c.hostModel = "always" }, "-host-model always", "set west"},
		"a low minimum":       {three, []int{0, 1}, 20, func(c *Config) { c.MinSize = 2 }, "-min-n 2", "set west"},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T) {
				f := newDefaultFederation(t, Samples{Batch: tt.batch, Epochs: 1}, tt.off...)
				if tt.change != nil {
					f.change(tt.change)
				}
				f.at = func(*peer, Shard) error { return errors.New("a step has begun") }

				if f.found(tt.sets...); len(tt.sets) == 1 {
					f.add(1, "north") // the group begins with as many peers as -min-n names
				}
				for _, p := range f.peers {
					expectError(t, p, tt.cause, "-secure off", "missing for "+tt.missing)
				}
			})
		})
	}
}

// Promise: secure sum.
func TestTwoSetsWithABudgetNeedConsent(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		r := newPrivateRun(t, 0, t.TempDir(), smallBudget)
		r.expectOnAll("missing for sets north, south")
		if spent := r.spent("north"); len(spent) > 0 {
			t.Errorf("the run has spent %v", spent)
		}
	})
}

// slowDown makes each step last a second, so that other peers can join. The result is closed in the second step.
func (f *federation) slowDown() <-chan struct{} {
	trains := make(chan struct{})
	f.at = func(p *peer, shard Shard) error {
		if p.index() == 0 && shard.Last {
			if shard.Step == 1 {
				close(trains)
			}
			time.Sleep(time.Second)
		}
		return nil
	}
	return trains
}

// A run of one set goes on, with its codec, and a refused peer does not get its model.
//
// Promise: secure sum.
func TestOutsiderOfOneSetIsRefused(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		f := newDefaultFederation(t, Samples{Batch: 10, Epochs: 5}, 2, 3)
		f.change(func(cfg *Config) { cfg.Codec = "half" })
		f.expectLeast(always(0))
		trains := f.slowDown()
		f.found("north", "north")
		<-trains

		for _, set := range []string{"south", "cloud"} {
			outsider := f.add(1, set)
			expectError(t, outsider, "missing for set north")
			if totalOf(outsider.model.counts) > 0 {
				t.Errorf("%s has received the model", set)
			}
		}
		if missed := f.verify(2, 3); missed > 0 || strings.Contains(f.lastLine, "south") {
			t.Errorf("%d samples were missed: %s", missed, f.lastLine)
		}
	})
}

// Promise: secure sum.
func TestLateSetIsMaskedToo(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		f := newDefaultFederation(t, Samples{Batch: 20, Epochs: 2})
		f.minimum = 3
		f.expectLeast(func(step uint64) int { return 3 + int(min(step/5, 1)) })
		trains := f.slowDown()
		f.found("north", "south", "west")
		<-trains

		tiny := f.startAs(1, func(p *peer) { p.samples.Set, p.samples.Count = "tiny", 1 })
		expectError(t, tiny, "may have none of set tiny")

		f.add(1, "east")
		if missed := f.verify(3); missed > 0 || !strings.Contains(f.lastLine, "east (20 samples, absent before epoch 2)") {
			t.Errorf("%d samples were missed: %s", missed, f.lastLine)
		}
	})
}

// Promise: secure sum.
func TestFirstEvaluationIsMasked(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		const length = 3001
		evaluate := func(ctx context.Context, g *Group, p *peer) error {
			sums := make([]float64, length)
			err := g.Sum(ctx, p.samples, sums, func(samples []int, sums []float64) error {
				sums[0] = float64(len(samples))
				return nil
			})
			if err == nil && sums[0] != 100 {
				return fmt.Errorf("the evaluation has %v samples", sums[0])
			}
			return err
		}

		// A peer's own elements are nearly all zero, and so are their bytes in an open sum.
		f := newDefaultFederation(t, Samples{Batch: 50, Epochs: 1})
		var zeros, sent int
		f.tap = &tap{see: func(_ *peer, _ ring.Edge, h ring.Header, body []byte) error {
			f.mu.Lock()
			defer f.mu.Unlock()
			if h.Count == length && h.Step == 0 {
				zeros += bytes.Count(body, []byte{0})
				sent += len(body)
			}
			return nil
		}}
		f.loop = func(ctx context.Context, g *Group, p *peer) error {
			return cmp.Or(evaluate(ctx, g, p), f.count(ctx, g, p))
		}
		f.found("north", "south", "west")
		f.verify()
		if sent < length || zeros > sent/50 {
			t.Errorf("%d of %d bytes were zero", zeros, sent)
		}

		two := newDefaultFederation(t, Samples{Batch: 50, Epochs: 1}, 0)
		two.loop = evaluate
		two.found("north", "south")
		for _, p := range two.peers {
			expectError(t, p, "missing for set south")
		}
	})
}

func TestEarlierSumWithoutASetIsRefused(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		f := newDefaultFederation(t, Samples{Batch: 50, Epochs: 1})
		f.loop = func(ctx context.Context, g *Group, p *peer) error {
			_, err := countOwn(ctx, g, Samples{Count: 10, Batch: 2})
			return cmp.Or(err, f.count(ctx, g, p))
		}
		f.found("north", "south", "west")
		for _, p := range f.peers {
			expectError(t, p, "name the set in that Sum")
		}
	})
}

func TestOpenRunResumesWithMasks(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		dir := t.TempDir()
		run := func(epochs, least int, off ...int) []float64 {
			f := newDefaultFederation(t, Samples{Batch: 20, Epochs: epochs}, off...)
			f.change(func(cfg *Config) { cfg.Checkpoint = Checkpoint{Dir: dir} })
			f.expectLeast(always(least))
			f.at = func(_ *peer, shard Shard) error {
				if shard.Step < uint64(5*(epochs-1)) {
					return errors.New("the run has begun anew")
				}
				return nil
			}
			f.found("north", "south", "west")
			f.succeed()
			return f.peers[0].model.counts[:100]
		}

		run(1, 0, 0, 1, 2)
		if counts := run(2, 3); slices.Min(counts) != 2 || slices.Max(counts) != 2 {
			t.Errorf("after two epochs the samples were used %v times", counts)
		}
	})
}

// A guest has keys of its own, so these runs need real time.
//
// Promise: secure sum.
func TestGuestDecidesForItself(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct{ set, digest, want string }{
		"another set":   {"south", "its own", "missing for set south"},
		"the same set":  {"north", "the owner's", "<nil>"},
		"other samples": {"north", "its own", "has other samples"},
	} {
		t.Run(name, func(t *testing.T) {
			f := newDefaultFederation(t, Samples{Batch: 20, Epochs: 1}, 0)
			f.change(func(cfg *Config) {
				if !cfg.Membership.Found {
					asGuest(t, &cfg.Membership)
				}
			})
			f.loop = func(ctx context.Context, g *Group, p *peer) error {
				digest := tt.digest
				if p.index() == 0 {
					digest = "the owner's"
				}
				g.SetDataDigest([]byte(digest), nil)
				return f.count(ctx, g, p)
			}

			f.found("north", tt.set)
			expectError(t, f.peers[1], tt.want)
			f.wait()
		})
	}
}
