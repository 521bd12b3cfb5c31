package loop

import (
	"context"
	"iter"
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
	for _, means := range []bool{false, true} {
		programs, batches := trainSites(newCluster(t), elastic.Samples{Batch: 96, Epochs: 1}, func(_ int, p *program) {
			p.means = means
			p.ready = true
		})
		checkPooled(t, programs, batches)
	}
}
