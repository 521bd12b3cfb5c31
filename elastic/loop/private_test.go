package loop

import (
	"sync"
	"testing"

	"github.com/ringrun/ringrun/elastic"
)

// Only south has a loss. With a budget, north must never see it, in a step or in a round of local steps.
//
// Promise: privacy budget.
func TestLossStaysAtItsSite(t *testing.T) {
	simulate(t, func(t *testing.T) {
		for _, local := range []int{1, 2} {
			c, budgets := newCluster(t), t.TempDir()
			c.config = func(_ int, cfg *elastic.Config) { cfg.Secure, cfg.Budgets = elastic.SecureOff, budgets }

			var seen [2]float64
			var sites sync.WaitGroup
			for i, set := range []string{"north", "south"} {
				sites.Go(func() {
					tr, err := c.join(i, 2)
					if err != nil {
						t.Error(err)
						return
					}

					var loss float64
					tr.Param64("weight", []float64{0}, []float64{0})
					tr.Loss(&loss)
					budget := elastic.Privacy{Epsilon: 1, Clip: 1}
					for shard := range tr.Shards(elastic.Samples{Set: set, Count: 50, Batch: 50, Epochs: 2, Local: local, Private: budget}) {
						loss += float64(i * len(shard.Samples))
						if tr.Step() {
							seen[i] += loss
						}
					}

					seen[i] += tr.model.loss.Last()
					if err := tr.Close(); err != nil {
						t.Error(err)
					}
				})
			}
			sites.Wait()

			if seen[0] != 0 || !(seen[1] > 0) {
				t.Errorf("%d local steps: north sees losses of %v, and south of %v; want none at north", local, seen[0], seen[1])
			}
		}
	})
}
