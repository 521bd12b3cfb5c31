package elastic

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// A centring learns the centre of noisy points with Mean. Its loss is the mean squared distance to the points.
type centring struct {
	*cluster
	length int
	times  func(p *peer, step uint64) float32 // multiplies a peer's gradient

	mu      sync.Mutex
	weights map[*peer][]float32
	said    []string // by the first peer
}

const centringSteps = 120

func newCentring(t *testing.T, length int, times func(p *peer, step uint64) float32) *centring {
	c := &centring{
		cluster: newCluster(t, Samples{Count: 32 * centringSteps, Batch: 32, Shard: 4, Epochs: 1, Seed: 1}),
		length:  length, times: times, weights: map[*peer][]float32{},
	}
	c.loop = c.learn
	c.heard = func(p *peer, e event.Event) {
		if number(p.id) == 0 && (e.Kind == event.Bounded || e.Kind == event.Outlier || e.Kind == event.Spoiled) {
			c.said = append(c.said, e.For)
		}
	}
	return c
}

// timesOn returns the factors of a group in which the last of the peers is wrong from a step on.
func timesOn(peers int, from uint64, times float32) func(*peer, uint64) float32 {
	return func(p *peer, step uint64) float32 {
		if number(p.id) == peers-1 && step >= from {
			return times
		}
		return 1
	}
}

func (c *centring) learn(ctx context.Context, g *Group, p *peer) error {
	w, gradient := make([]float32, c.length), make([]float32, c.length)
	c.mu.Lock()
	c.weights[p] = w
	c.mu.Unlock()
	for shard, err := range g.Shards(ctx, p.samples) {
		if err != nil {
			return err
		}
		for _, sample := range shard.Samples {
			r, times := rand.New(rand.NewPCG(uint64(sample), 1)), c.times(p, shard.Step)
			for i := range w {
				gradient[i] += times * (w[i] - 3 - float32(r.NormFloat64()))
			}
		}
		err := Mean(ctx, g, gradient, func(mean []float32) error {
			for i := range w {
				w[i] -= 0.1 * mean[i]
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// run returns the final loss, relative to the least possible, and in how many steps the last peer was bounded.
func (c *centring) run(peers int) (loss float64, bounded uint64) {
	c.t.Helper()
	for range peers {
		c.start(peers)
	}
	c.wait()
	first := c.weights[c.peers[0]]
	for _, p := range c.peers {
		if p.err != nil || fmt.Sprint(c.weights[p]) != fmt.Sprint(first) {
			c.t.Fatalf("%s: error %v, or other weights than the first peer", p.id, p.err)
		}
	}
	for _, w := range first {
		loss += (1 + float64((w-3)*(w-3))) / float64(c.length)
	}
	for id, n := range c.peers[0].g.inspect().Bounded {
		if bounded = n; number(id) != peers-1 {
			c.t.Errorf("%s was bounded in %d steps", id, n)
		}
	}
	return loss, bounded
}

// One of eight peers whose gradients are 100 times too large costs less than 2 % of the loss.
func TestBoundOfMean(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Full)
	t.Parallel()
	simulate(t, func(t *testing.T) {
		for _, tt := range []struct {
			robust      string
			from        uint64
			least, most uint64 // steps that are bounded
		}{
			{"bound", centringSteps, 0, 0},
			{"bound", 0, centringSteps, centringSteps},
			{"bound", centringSteps / 2, centringSteps/2 - 3, centringSteps / 2},
			{"off", 0, 0, 0},
		} {
			c := newCentring(t, 20, timesOn(8, tt.from, 100))
			c.config = func(_ int, cfg *Config) { cfg.Robust = tt.robust }
			loss, n := c.run(8)
			if loss < 1.02 == (tt.robust == "off") || n < tt.least || n > tt.most {
				t.Errorf("%+v: the loss is %v times the least, and %d steps are bounded", tt, loss, n)
			}
			if n == centringSteps && (len(c.said) != 3 || !strings.Contains(c.said[2], "step 100: the contribution of p7-0 was") || !strings.Contains(c.said[2], "-robust off")) {
				t.Errorf("%+v: said %q", tt, c.said)
			}
		}
	})
}

// TestDefaultOnlyWarns checks that the default policy names a peer of the owner whose gradients are too large, and
// trains to the same bits as a run that does not compare gradients.
func TestDefaultOnlyWarns(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	t.Parallel()
	simulate(t, func(t *testing.T) {
		weights := map[string][]float32{}
		for _, robust := range []string{"off", ""} {
			c := newCentring(t, 20, timesOn(8, 0, 40))
			c.config = func(_ int, cfg *Config) {
				cfg.Robust = robust
				cfg.Shares = "even"
			}
			if _, bounded := c.run(8); bounded > 0 {
				t.Errorf("-robust %q scaled %d steps", robust, bounded)
			}
			weights[robust] = c.weights[c.peers[0]]

			if robust == "" {
				if len(c.said) == 0 || !strings.Contains(c.said[0], "p7-0") || !strings.Contains(c.said[0], "-robust bound") {
					t.Errorf("the warnings are %q, want the peer and the option", c.said)
				}
				if counts := c.peers[0].g.inspect().Outliers; len(counts) != 1 || counts["p7-0"] == 0 {
					t.Errorf("the status counts the outliers %v, want only p7-0", counts)
				}
			}
		}
		if !slices.Equal(weights[""], weights["off"]) {
			t.Errorf("the default learns %v, and -robust off %v", weights[""], weights["off"])
		}
	})
}

// What was summed before the verdict leaves no trace in a residual, and does not turn the guard against the codec.
func TestBoundWithCodecs(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Full)
	t.Parallel()
	simulate(t, func(t *testing.T) {
		for _, codec := range []string{"half", "int8", "topk:0.5,warmup=0", "powersgd:4", "int4"} {
			c := newCentring(t, 1024, timesOn(3, 0, 1e30))
			c.config = func(_ int, cfg *Config) { cfg.Codec, cfg.Robust = codec, "bound" }
			loss, n := c.run(3)
			if now := c.peers[0].g.Choice().Name(); !(loss < 1.02) || n != centringSteps || now != codec {
				t.Errorf("%s: the loss is %v times the least, %d steps are bounded, and the codec is %s", codec, loss, n, now)
			}
		}
	})
}

// A guest whose gradients are never finite neither spoils the run nor ends it.
func TestGuestThatIsNotFinite(t *testing.T) {
	t.Parallel()
	c := newCentring(t, 20, timesOn(2, 5, float32(math.NaN())))
	c.config = func(i int, cfg *Config) {
		if i == 1 {
			asGuest(t, &cfg.Membership)
		}
	}
	if loss, n := c.run(2); !(loss < 1.02) || n != centringSteps-5 || len(c.said) != 3 || !strings.Contains(c.said[0], " was not finite, and was left out") {
		t.Errorf("the loss is %v times the least, %d steps are bounded, and it is said: %q", loss, n, c.said)
	}
}

// A peer dies when a step has been judged and is to be summed again. The others judge it anew, and count it once.
func TestDeathBeforeTheSecondSum(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		c := newCluster(t, someSamples)
		c.config = func(_ int, cfg *Config) { cfg.Robust = "bound" }
		c.loop = func(ctx context.Context, g *Group, p *peer) error {
			b, gradient, mean := NewBound(g), []float32{timesOn(4, 0, 64)(p, 0)}, []float32{0}
			sum := func(c *allreduce.Comm, w Weights, by float64) error {
				return c.SumEach(ctx, append([]allreduce.Into{{To: allreduce.Of(mean), From: allreduce.Of(scaled(gradient, by)), By: 1 / w.Total}}, b.Norms()...))
			}
			for err := g.Sync(ctx); err != nil || g.Steps() < 8; {
				if err != nil {
					return err
				}
				_, err = g.Commit(ctx, func(c *allreduce.Comm, w Weights) error {
					if err := sum(c, w, b.Measure(c, w, func() float64 { return allreduce.SquaredNorm(allreduce.Of(gradient)) })); err != nil {
						return err
					}
					by, again := b.Judge()
					if p.id == "p1-0" && g.Steps() == 1 {
						p.kill()
						return errKilled
					}
					if !again {
						return nil
					}
					return sum(c, w, by)
				}, func() error {
					if b.Keep(); math.Abs(float64(mean[0])-1) > 1e-6 {
						t.Errorf("%s, step %d: the mean is %v, want 1", p.id, g.Steps(), mean[0])
					}
					return nil
				})
			}
			return nil
		}
		for range 4 {
			c.start(4)
		}
		c.wait()
		for _, p := range slices.Delete(slices.Clone(c.peers), 1, 2) {
			if s := p.g.inspect(); p.err != nil || s.Bounded["p3-0"] != 8 || s.Retries == 0 {
				t.Errorf("%s: error %v, bounded %v, %d retries", p.id, p.err, s.Bounded, s.Retries)
			}
		}
	})
}

func TestRobustIsChecked(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		for codec, want := range map[string]string{"topk": "use -codec raw", "auto": "use -codec raw", "int8": "add -local"} {
			c := newCentring(t, 1, timesOn(1, 0, 1))
			c.config = func(_ int, cfg *Config) { cfg.Codec, cfg.Robust = codec, "median" }
			p := c.start(1)
			<-p.done
			if err := p.err; err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("median with %s: error %v, want %q", codec, err, want)
			}
		}

		c := newCentring(t, 1, timesOn(3, 0, 1))
		c.config = func(i int, cfg *Config) { cfg.Robust = []string{"", "warn", "off"}[i] }
		for range 3 {
			c.start(3)
		}
		c.wait()
		if err := c.peers[2].err; err == nil || !strings.Contains(err.Error(), "-robust off") || c.peers[0].err != nil {
			t.Errorf("the peer that differs ends with %v, the first with %v", err, c.peers[0].err)
		}
	})
}

func TestSparseMustMatch(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		c := newCentring(t, 1, timesOn(3, 0, 1))
		c.config = func(i int, cfg *Config) { cfg.Sparse = []string{"", "auto", "never"}[i] }
		for range 3 {
			c.start(3)
		}
		c.wait()
		if err := c.peers[2].err; err == nil || !strings.Contains(err.Error(), "-sparse never") || c.peers[0].err != nil {
			t.Errorf("the peer that differs ends with %v, the first with %v", err, c.peers[0].err)
		}
	})
}

func TestChooseSites(t *testing.T) {
	for _, tt := range []struct{ ids, far, hosts, want string }{
		{"a b c d", "x y z z", "h i j k", "x y z z"},
		{"a b c d", "x x y y", "h h i j", "h h i j"},
		{"a b c d", "", "h h i i", "a b c d"},
		{"a b c@0123abcd d@0123abcd", "", "h i j k", "h i 0123abcd 0123abcd"},
		{"a b c@0123abcd d@0123abcd", "", "h h j k", "a b 0123abcd 0123abcd"},
	} {
		sites := chooseSites(strings.Fields(tt.ids), strings.Fields(tt.far), strings.Fields(tt.hosts))
		if got := strings.ReplaceAll(strings.Join(sites, " "), "\x00", ""); got != tt.want {
			t.Errorf("%+v: got %s", tt, got)
		}
	}
}
