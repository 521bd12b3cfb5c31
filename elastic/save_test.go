package elastic

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"

	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// A shelf is where the peers of a cluster save what they hold.
type shelf struct {
	mu    sync.Mutex // guards books
	books []string   // who has written, and what
}

func (s *shelf) put(p *peer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.books = append(s.books, fmt.Sprint(p.id, " ", p.model.marks))
}

// saves lets the peers of a cluster save when their loops have ended.
func (c *cluster) saves(write func(p *peer) error) {
	c.end = func(ctx context.Context, g *Group, p *peer) error {
		return g.Save(ctx, func() error { return write(p) })
	}
}

// The first peer writes the result, and nobody else.
func TestSave(t *testing.T) {
	t.Parallel()
	for _, n := range []int{1, 2, 4} {
		t.Run(fmt.Sprint(n), func(t *testing.T) {
			simulate(t, func(t *testing.T) {
				c := newCluster(t, someSamples)
				var s shelf
				c.saves(func(p *peer) error { s.put(p); return nil })
				for range n {
					c.start(n)
				}
				c.check()
				if want := []string{fmt.Sprint("p0-0 ", c.peers[0].model.marks)}; !slices.Equal(s.books, want) {
					t.Errorf("written: %q, want %q", s.books, want)
				}
			})
		})
	}
}

// The first peer dies when it is to write, or has no room for that, and the second as well.
//
// The write function must replace its file, since it may be called more than once.
//
// Promise: one result.
func TestSaveTakesOver(t *testing.T) {
	t.Parallel()
	full := errors.New("no room")
	for name, fails := range map[string]func(p *peer) error{
		"dies":    func(p *peer) error { p.kill(); return errKilled },
		"no room": func(*peer) error { return full },
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T) {
				c := newCluster(t, someSamples)
				var s shelf
				c.saves(func(p *peer) error {
					if p != c.peers[2] {
						return fails(p)
					}
					s.put(p)
					return nil
				})
				for range 4 {
					c.start(4)
				}
				c.check(c.peers[0], c.peers[1])
				if want := fmt.Sprint("p2-0 ", c.peers[2].model.marks); !slices.Contains(s.books, want) {
					t.Errorf("written: %q, want %q", s.books, want)
				}
				if err := c.peers[0].err; name == "no room" && !errors.Is(err, full) {
					t.Errorf("the first ends with %v, want %v", err, full)
				}
			})
		})
	}
}

// The first of three peers is cut off for good while it writes. The second writes as well, and
// nobody waits for the other side.
func TestSaveApart(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	t.Parallel()
	simulate(t, func(t *testing.T) {
		st := newStage(t, 0, Samples{Count: 96, Batch: 32, Shard: 4, Epochs: 1, Seed: 1})
		var s shelf
		var once sync.Once
		second := make(chan struct{})
		st.c.saves(func(p *peer) error {
			if p.id == "p0-0" {
				st.c.cut([]int{0}, []int{1, 2})
				<-second
			} else {
				defer once.Do(func() { close(second) })
			}
			s.put(p)
			return nil
		})
		for range 3 {
			st.c.start(3)
		}
		st.c.check()
		if len(s.books) < 2 { // the third as well, if the other two took long to find each other
			t.Errorf("written: %q, want that both sides have", s.books)
		}
	})
}

// A program saves after each of its loops. One that comes in the second of them takes part in
// what is left.
func TestSaveAfterEachLoop(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		c := newCluster(t, Samples{Count: 96, Batch: 32, Shard: 8, Epochs: 1, Seed: 1})
		var s shelf
		var once sync.Once
		c.loop = func(ctx context.Context, g *Group, p *peer) error {
			gradient := make([]float64, c.samples.Count)
			for call := range 3 {
				for _, err := range g.Shards(ctx, c.samples) {
					if err != nil {
						return err
					}
					if call == 1 && p.id == "p0-0" {
						once.Do(func() {
							c.start(2)
							p.awaitChange(ctx, g.View()+1)
						})
					}
					if err := Mean(ctx, g, gradient, func([]float64) error { p.model.marks = p.model.marks/2 + 1; return nil }); err != nil {
						return err
					}
				}
				if err := g.Save(ctx, func() error { s.put(p); return nil }); err != nil {
					return err
				}
			}
			return nil
		}
		c.start(2)
		c.start(2)
		c.wait()
		want := make([]string, 3)
		for i, marks := 0, 0.0; i < 9; i++ {
			marks = marks/2 + 1
			want[i/3] = fmt.Sprint("p0-0 ", marks)
		}
		if !slices.Equal(s.books, want) {
			t.Errorf("written: %q, want %q", s.books, want)
		}
		for _, p := range c.peers {
			if p.err != nil || p.model.marks != c.peers[0].model.marks {
				t.Errorf("%s ends with %v and %v, want %v", p.id, p.err, p.model.marks, c.peers[0].model.marks)
			}
		}
	})
}

// A program saves after each of its loops, and a peer dies at some moment after the first. What
// is written last is what all steps have come to, also where some of the others have heard of
// a file and some have not.
func TestSaveAndDie(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	t.Parallel()
	for victim := range 3 {
		for frame := 1; frame <= 8; frame += stride() {
			t.Run(fmt.Sprintf("victim=%d/frame=%d", victim, frame), func(t *testing.T) {
				t.Parallel()
				simulate(t, func(t *testing.T) {
					c := newCluster(t, Samples{Count: 96, Batch: 32, Shard: 8, Epochs: 1, Seed: 1})
					var mu sync.Mutex
					var steps []uint64 // of what was written
					sent, saves := 0, false
					c.tap = &tap{see: func(p *peer, _ ring.Edge, h ring.Header, _ []byte) error {
						mu.Lock()
						defer mu.Unlock()
						if p.index() == victim && saves && h.Kind == ring.Data {
							if sent++; sent == frame {
								return c.tap.kill(p)
							}
						}
						return nil
					}}
					c.loop = func(ctx context.Context, g *Group, p *peer) error {
						gradient := make([]float64, c.samples.Count)
						for range 3 {
							for _, err := range g.Shards(ctx, c.samples) {
								if err != nil {
									return err
								}
								if err := Mean(ctx, g, gradient, func([]float64) error { p.model.marks = p.model.marks/2 + 1; return nil }); err != nil {
									return err
								}
							}
							mu.Lock()
							saves = saves || p.index() == victim
							mu.Unlock()
							if err := g.Save(ctx, func() error {
								mu.Lock()
								defer mu.Unlock()
								steps = append(steps, g.Steps())
								return nil
							}); err != nil {
								return err
							}
						}
						return nil
					}
					for range 3 {
						c.start(3)
					}
					c.wait()
					last := c.peers[(victim+1)%3].g.Steps()
					if n := len(steps); n < 3 || steps[n-1] != last || last < 9 || !slices.IsSorted(steps) {
						t.Errorf("written after steps %v, want three times, and after the last, %d", steps, last)
					}
					for _, p := range c.peers {
						if p.index() != victim && p.err != nil {
							t.Errorf("%s: %v", p.id, p.err)
						}
					}
				})
			})
		}
	}
}

// A program keeps its best result in the state, and saves after each epoch that improves it. A peer dies at some
// moment around the end of the first epoch, so that some of the others have returned from Shards, and have changed
// their state, and some have not. That is no divergence, and the result of each epoch is written.
func TestKeepTheBestAndDie(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	t.Parallel()
	for victim := range 4 {
		for frame := 1; frame <= 8; frame += stride() {
			t.Run(fmt.Sprintf("victim=%d/frame=%d", victim, frame), func(t *testing.T) {
				t.Parallel()
				simulate(t, func(t *testing.T) {
					playKeepTheBest(t, victim, frame)
				})
			})
		}
	}
}

func playKeepTheBest(t *testing.T, victim, frame int) {
	c := newCluster(t, Samples{Count: 96, Batch: 32, Shard: 8, Epochs: 1, Seed: 1})
	c.diverge = "stop"
	var mu sync.Mutex // guards the three below
	written, sent, armed := map[int]bool{}, 0, false
	c.tap = &tap{see: func(p *peer, _ ring.Edge, h ring.Header, _ []byte) error {
		mu.Lock()
		defer mu.Unlock()
		if p.index() == victim && armed && h.Kind == ring.Data {
			if sent++; sent == frame {
				return c.tap.kill(p)
			}
		}
		return nil
	}}
	c.loop = func(ctx context.Context, g *Group, p *peer) error {
		gradient, best := make([]float64, c.samples.Count), &p.model.marks
		for epoch := 1; epoch <= 3; epoch++ {
			for _, err := range g.Shards(ctx, c.samples) {
				if err == nil {
					err = Mean(ctx, g, gradient, func([]float64) error { p.model.counts[0]++; return nil })
				}
				if err != nil {
					return err
				}
				mu.Lock()
				armed = armed || p.index() == victim && g.Steps() == 3
				mu.Unlock()
			}
			if !g.EpochEnded(epoch) || float64(epoch) <= *best {
				continue
			}
			*best = float64(epoch)
			if err := g.Save(ctx, func() error {
				mu.Lock()
				defer mu.Unlock()
				written[epoch] = true
				return nil
			}); err != nil {
				return err
			}
		}
		return nil
	}
	for range 4 {
		c.start(4)
	}
	c.wait()
	for i, p := range c.peers {
		if i != victim && (p.err != nil || p.model.marks != 3 || !p.g.Complete()) {
			t.Errorf("%s ends with %v and the best of epoch %v, complete: %t", p.id, p.err, p.model.marks, p.g.Complete())
		}
	}
	if len(written) != 3 {
		t.Errorf("written: epochs %v, want all three", written)
	}
}

// A gated transport opens no ring after the first of the group until a channel is closed.
type gated struct {
	ring.Transport
	open <-chan struct{}
}

func (g gated) Dial(ctx context.Context, e ring.Edge) (ring.Link, error) {
	if e.Epoch > 2 {
		select {
		case <-g.open:
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
	return g.Transport.Dial(ctx, e)
}

// Only the second peer saves after the first epoch, as when the first got its state after that decision. Their ring
// breaks, and the next one opens only when that peer has written alone. Both must train on.
func TestSaveOutlastsTheRing(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		c := newCluster(t, Samples{Count: 96, Batch: 32, Shard: 8, Epochs: 1, Seed: 1})
		written := make(chan struct{})
		c.config = func(_ int, cfg *Config) {
			cfg.wrap = func(_ string, links ring.Transport) ring.Transport { return gated{links, written} }
		}

		c.loop = func(ctx context.Context, g *Group, p *peer) error {
			gradient := make([]float64, c.samples.Count)
			for epoch := range 2 {
				for _, err := range g.Shards(ctx, c.samples) {
					if err == nil {
						err = Mean(ctx, g, gradient, func([]float64) error { return nil })
					}
					if err != nil {
						return err
					}
				}
				if epoch == 0 && p.index() == 1 {
					if err := g.Save(ctx, func() error { close(written); return nil }); err != nil {
						return err
					}
				}
			}
			return nil
		}
		c.start(2)
		c.start(2)
		c.wait()

		for _, p := range c.peers {
			if p.err != nil || !p.g.Complete() || p.g.Steps() != 6 {
				t.Errorf("%s ends after %d steps with %v", p.id, p.g.Steps(), p.err)
			}
		}
	})
}
