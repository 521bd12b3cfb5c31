package loop

import (
	"context"
	"iter"
	"math"
	"slices"
	"sync"
	"testing"

	"github.com/ringrun/ringrun/elastic"
)

var testSites = []struct {
	name         string
	first, count int
}{{"north", 0, 700}, {"south", 700, 200}, {"west", 900, 100}}

// trainSites trains one program at each site. It returns them, and the samples of each step in the pooled data.
func trainSites(c *cluster, samples elastic.Samples, prepare func(i int, p *program)) ([]*program, map[uint64][]int) {
	var mu sync.Mutex
	batches := map[uint64][]int{}
	var programs []*program

	var sites sync.WaitGroup
	defer sites.Wait()
	for i, site := range testSites {
		p := newProgram(i)
		prepare(i, p)
		programs = append(programs, p)

		pooled := func(ctx context.Context, g *elastic.Group, s elastic.Samples) iter.Seq2[elastic.Shard, error] {
			s.Set, s.Count = site.name, site.count
			return g.Shards(ctx, s)
		}
		sites.Go(func() {
			t, err := c.join(i, len(testSites), func(o *options) { o.means = p.means })
			if err != nil {
				c.t.Error(err)
				return
			}

			p.attach(t)
			for shard := range Over(t, pooled, samples) {
				for k := range shard.Samples {
					shard.Samples[k] += site.first
				}
				mu.Lock()
				batches[shard.Step] = append(batches[shard.Step], shard.Samples...)
				mu.Unlock()

				p.pass(t, shard.Samples)
				if t.Step() {
					p.update()
				}
			}
			if err := t.Close(); err != nil {
				c.t.Error(err)
			}
		})
	}
	return programs, batches
}

// checkPooled compares the programs of the sites with one process that has had their batches.
func checkPooled(t *testing.T, programs []*program, batches map[uint64][]int) {
	t.Helper()
	want := newProgram(0)
	for step := range uint64(len(batches)) {
		clear(want.dw)
		clear(want.db)
		want.means = true
		want.pass(nil, batches[step])
		want.update()
	}

	for i, p := range programs {
		if p.steps == 0 || p.state() != programs[0].state() || p.distance(want) > 1e-5 {
			t.Errorf("site %d has %s, one process %s", i, p.state(), want.state())
		}
	}
}

func TestSetsGiveThePooledGradient(t *testing.T) {
	simulate(t, func(t *testing.T) {
		for _, means := range []bool{false, true} {
			programs, batches := trainSites(newOpenCluster(t), elastic.Samples{Batch: 96, Epochs: 1}, func(_ int, p *program) {
				p.means = means
				p.ready = true
			})
			checkPooled(t, programs, batches)
		}
	})
}

func newOpenCluster(t *testing.T) *cluster {
	c := newCluster(t)
	c.config = func(_ int, cfg *elastic.Config) { cfg.Secure = elastic.SecureOff }
	return c
}

func newSecureCluster(t *testing.T) *cluster {
	c := newCluster(t)
	c.config = func(_ int, cfg *elastic.Config) { cfg.Secure, cfg.Transport = 3, "tcp" }
	return c
}

func TestSecureSumGivesThePooledGradient(t *testing.T) {
	simulate(t, func(t *testing.T) {
		programs, batches := trainSites(newSecureCluster(t), elastic.Samples{Batch: 96, Epochs: 1}, func(_ int, p *program) { p.ready = true })
		checkPooled(t, programs, batches)
	})
}

// With local steps the moments stay at their site, also in the last round.
//
// Promise: secure sum.
func TestMomentsStayAtTheirSite(t *testing.T) {
	simulate(t, func(t *testing.T) {
		samples := elastic.Samples{Batch: 100, Epochs: 1, Local: 5}
		open, _ := trainSites(newOpenCluster(t), samples, func(int, *program) {})
		masked, _ := trainSites(newSecureCluster(t), samples, func(int, *program) {})

		if masked[1].distance(open[1]) > 1e-5 || masked[1].distance(masked[0]) > 0 {
			t.Errorf("got %s and %s, and without masks %s", masked[0].state(), masked[1].state(), open[1].state())
		}
		if !slices.Equal(open[0].moment, open[1].moment) || slices.Equal(masked[0].moment, masked[1].moment) {
			t.Errorf("the moments are %v and %v, and without masks %v and %v", masked[0].moment, masked[1].moment, open[0].moment, open[1].moment)
		}
	})
}

func TestSecureSumUndoesNaN(t *testing.T) {
	simulate(t, func(t *testing.T) {
		programs, _ := trainSites(newSecureCluster(t), elastic.Samples{Batch: 100, Shard: 100, Epochs: 1}, func(i int, p *program) {
			p.spoil = func(pass int) float64 {
				if i == 1 && pass == 3 {
					return math.NaN()
				}
				return 0
			}
		})
		if p := programs[0]; p.steps != 9 || p.distance(programs[1]) != 0 {
			t.Errorf("got %s and %s, want nine updates", p.state(), programs[1].state())
		}
	})
}

// TestPrivateLoop checks that gradients have the scale of a mean, with and without local steps.
//
// The peers are real, so that masks are also tested in shared memory.
func TestPrivateLoop(t *testing.T) {
	for _, local := range []int{1, 2} {
		samples := elastic.Samples{Batch: 500, Epochs: 2, Local: local}
		want, _ := trainSites(newOpenCluster(t), samples, func(int, *program) {})

		c, budgets := newCluster(t), t.TempDir()
		c.config = func(_ int, cfg *elastic.Config) { cfg.Secure, cfg.Budgets = 3, budgets }
		samples.Private = elastic.Privacy{Epsilon: 100, Clip: 30}
		got, _ := trainSites(c, samples, func(_ int, p *program) { p.means = true })

		if moved := want[0].distance(newProgram(0)); got[0].distance(want[0]) > moved/4 || got[0].distance(got[2]) > 0 {
			t.Errorf("%d local steps: got %s and %s, without noise %s", local, got[0].state(), got[2].state(), want[0].state())
		}
	}
}
