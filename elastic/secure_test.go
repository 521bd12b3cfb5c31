package elastic

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"math"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/membership"
	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/ringtest"
)

func newSecureFederation(t *testing.T, s Samples) *federation {
	f := newFederation(t, s)
	f.configure(func(cfg *Config) { cfg.Secure = 3 })
	return f
}

// watchSums checks every sum that any peer gets in a run of one epoch: it has three sets, and no sample of another sum.
func (f *federation) watchSums() {
	sumOf := map[int][2]uint64{}
	f.summed = func(p *peer, step, view uint64, sum []float64) {
		f.mu.Lock()
		defer f.mu.Unlock()

		sets := 0
		for _, site := range sitesOfTests {
			if totalOf(sum[site[0]:][:site[1]]) > 0 {
				sets++
			}
		}
		if sets < 3 {
			f.t.Errorf("%s has a sum of %d sets in step %d", p.id, sets, step)
		}

		for sample, uses := range sum {
			if uses == 0 {
				continue
			}
			if other, seen := sumOf[sample]; seen && other != [2]uint64{step, view} {
				f.t.Errorf("sample %d is in the sums %v and %v (step, view)", sample, other, [2]uint64{step, view})
			}
			sumOf[sample] = [2]uint64{step, view}
		}
	}
}

// No input is in two sums, whichever frame of a step is a site's last.
//
// Promise: secure sum.
func TestSecureSumWithADeath(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	t.Parallel()
	for frame := range 14 {
		t.Run(fmt.Sprint("replaced ", frame), func(t *testing.T) {
			t.Parallel()
			simulate(t, func(t *testing.T) {
				f := newSecureFederation(t, Samples{Batch: 10, Epochs: 1})
				f.watchSums()
				f.killAtFrame(frame)

				f.found("north", "south", "west")
				f.awaitNotice("waits for set south")
				f.add(1, "south")
				if missed := f.verify(1); missed > 10 {
					t.Errorf("%d samples were missed, more than one step has", missed)
				}
			})
		})

		t.Run(fmt.Sprint("lost ", frame), func(t *testing.T) {
			t.Parallel()
			simulate(t, func(t *testing.T) {
				f := newSecureFederation(t, Samples{Batch: 12, Epochs: 1, Local: 1 + frame%2})
				f.minimum = 3
				f.watchSums()
				f.killAtFrame(frame)

				f.found("north", "south", "west", "east")
				f.verify(1)
			})
		})
	}
}

// A short last batch, and the rest of the longer streams, would be sums of too few sets.
//
// Promise: secure sum.
func TestSecureSumHasEnoughSets(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		for streams, want := range map[bool]int{false: 1, true: 68} {
			f := newSecureFederation(t, Samples{Batch: 33, Epochs: 1})
			f.streams = streams
			f.watchSums()
			f.end = func(ctx context.Context, g *Group, p *peer) error { return evaluateSets(ctx, g, p, 100) }

			f.found("north", "south", "west")
			if missed := f.verify(); missed != want {
				t.Errorf("streams %t: %d samples were missed, want %d", streams, missed, want)
			}
		}
	})
}

// An evaluation of two sets is not summed.
//
// Promise: secure sum.
func TestSecureEvaluationHasEnoughSets(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		f := newSecureFederation(t, Samples{Batch: 50, Epochs: 1})
		f.end = func(ctx context.Context, g *Group, p *peer) error {
			if p.index() == 1 {
				p.kill()
				return errKilled
			}
			return evaluateSets(ctx, g, p, math.NaN())
		}
		f.found("north", "south", "west")
		f.verify(1)
	})
}

// On the links, gradients of zeros look like random bytes until they are the sum of all.
//
// Promise: secure sum.
func TestSecureSumOnTheWire(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		const length = 30_011
		f := newSecureFederation(t, Samples{Batch: 50, Epochs: 1})

		var counts [256]float64
		f.tap = &tap{see: func(_ *peer, _ ring.Edge, h ring.Header, body []byte) error {
			f.mu.Lock()
			defer f.mu.Unlock()
			if h.Count == length && h.Step == 0 { // a peer's own elements
				for _, b := range body {
					counts[b]++
				}
			}
			return nil
		}}
		f.loop = func(ctx context.Context, g *Group, p *peer) error {
			for _, err := range g.Shards(ctx, p.samples) {
				if err == nil {
					err = Mean(ctx, g, make([]float32, length), func([]float32) error { return nil })
				}
				if err != nil {
					return err
				}
			}
			return nil
		}

		f.found("north", "south", "west")
		f.succeed()
		if least, most := slices.Min(counts[:]), slices.Max(counts[:]); least < 500 || most > 1.7*least {
			t.Errorf("each byte was sent %v to %v times", least, most)
		}
	})
}

// A program's own reduce function can do nothing but sum.
//
// The peers are real, so that a secure sum is also tested in shared memory.
//
// Promise: secure sum.
func TestSecureCommitOnlySums(t *testing.T) {
	t.Parallel()
	reduce := func(c *allreduce.Comm, _ Weights) error {
		ctx, x := t.Context(), allreduce.Of([]float32{1, 2, float32(3 * c.Rank())})
		_, gathering := c.Gather(ctx, []byte("own"))
		_, grouping := c.Group(ctx, []int{0, 1})
		for i, err := range []error{
			gathering, grouping, c.AllReduce(ctx, x, allreduce.Max), c.Broadcast(ctx, x, 0), c.AllGather(ctx, x, nil),
			c.Reduce(ctx, x, allreduce.Sum, 0), c.ReduceScatter(ctx, x, allreduce.Sum, nil), c.GatherTo(ctx, x, nil, 0),
			c.Scatter(ctx, x, nil, 0), c.Send(ctx, x, (c.Rank()+1)%3), c.Barrier(ctx),
			c.AllToAll(ctx, []allreduce.Vector{x, x, x}, []allreduce.Vector{x, x, x}),
		} {
			if !errors.Is(err, allreduce.ErrOnlySums) {
				t.Errorf("collective %d: %v", i, err)
			}
		}

		err := errors.Join(c.Start(x, allreduce.Mean).Wait(ctx), c.AllReduceAll(ctx, []allreduce.Vector{x}, allreduce.Sum))
		if got := allreduce.Elements[float32](x); !slices.Equal(got, []float32{3, 6, 9}) {
			t.Errorf("the sum of the means is %v", got)
		}
		return err
	}

	f := newSecureFederation(t, Samples{Batch: 100, Epochs: 1})
	f.loop = func(ctx context.Context, g *Group, p *peer) (err error) {
		for range g.Shards(ctx, p.samples) {
			_, err = g.Commit(ctx, reduce, func() error { return nil })
		}
		return err
	}
	f.found("north", "south", "west")
	f.succeed()
}

func TestSecureRefusals(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		for want, change := range map[string]func(*Config){
			"-secure 2: must be at least 3": func(c *Config) { c.Secure = 2 },
			"-codec int8":                   func(c *Config) { c.Codec = "int8" },
			"-robust median":                func(c *Config) { c.Robust = "median" },
			"-sparse always":                func(c *Config) { c.Sparse = "always" },
		} {
			c := Config{Between: Between{Secure: 3}}
			change(&c)
			if err := Run(t.Context(), c, nil); !strings.Contains(fmt.Sprint(err), want) {
				t.Errorf("got %v, want %q", err, want)
			}
		}

		small := newSecureFederation(t, Samples{Batch: 5, Epochs: 1})
		small.found("north", "south", "west")

		unnamed := newSecureFederation(t, Samples{Batch: 5, Epochs: 1})
		unnamed.start(1)

		for want, f := range map[string]*federation{"take a larger batch": small, "names none": unnamed} {
			f.wait()
			if err := f.peers[len(f.peers)-1].err; !strings.Contains(fmt.Sprint(err), want) {
				t.Errorf("got %v, want %q", err, want)
			}
		}
	})
}

// What the program logs and observes is served only to its own site.
//
// Promise: secure sum.
func TestConfidentialRequests(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		f := newDefaultFederation(t, Samples{Batch: 10})
		f.loop = func(ctx context.Context, g *Group, p *peer) error {
			if _, err := g.Sets(ctx, p.samples); err != nil {
				return err
			}
			g.Observe("own loss", 1)
			for _, path := range []string{"/status", "/glance?points=0", "/metrics", "/stacks", "/blackbox", "/debug/pprof/heap"} {
				for client, isOwn := range map[string]bool{"control": true, "control@0123abcd": false} {
					r, w := httptest.NewRequest(http.MethodGet, path, nil), httptest.NewRecorder()
					r.TLS = &tls.ConnectionState{PeerCertificates: []*x509.Certificate{{Subject: pkix.Name{CommonName: client}}}}
					g.cfg.Membership.Control.ServeHTTP(w, r)

					reveals := w.Code == http.StatusOK
					if slices.Contains(publicRequests, "GET "+r.URL.Path) {
						reveals = strings.Contains(w.Body.String(), "own loss")
					}
					if reveals != isOwn {
						t.Errorf("%s of %s: status %d, %.100q", path, client, w.Code, w.Body)
					}
				}
			}
			return nil
		}
		f.found("north")
		f.succeed()

		view := membership.View{Peers: []membership.Peer{{ID: "p0"}, {ID: "south@0123abcd"}}}
		if holder, ok := copyHolder(ownSite(view, 1)); ok {
			t.Errorf("%s gets the black box of another site", holder.ID)
		}
	})
}
