package elastic

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
)

// Peers are asked to leave in the middle of a step, and all others die in it. Nobody goes on
// with what they have in hand, so they finish the step, if they may decide that, and are
// gone at once. The last checkpoint has all that they have done.
//
// This assumes that the deaths are proven.
//
// Promise: planned changes.
func TestLeaveWhileOthersDie(t *testing.T) {
	t.Parallel()
	const when = 7
	for _, tt := range []struct {
		name           string
		n              int
		leavers, dying []int
		first          string // what is known when the others die
		steps          uint64 // with which the last of the leavers ends
	}{
		{"one of two", 2, []int{1}, []int{0}, "", when + 1},
		{"one of two, which the other has let go", 2, []int{1}, []int{0}, "let go", when},
		{"two of three", 3, []int{0, 2}, []int{1}, "", when + 1},
		{"one of three", 3, []int{2}, []int{0, 1}, "", when},
		{"four of five", 5, []int{0, 1, 3, 4}, []int{2}, "", when + 1},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			simulate(t, func(t *testing.T) {
				dir := t.TempDir()
				c := newCluster(t, someSamples)
				c.config = func(_ int, cfg *Config) { cfg.Checkpoint = Checkpoint{Dir: dir, Every: 1000} }
				var inStep, dead, dying, asked sync.WaitGroup
				inStep.Add(tt.n)
				dying.Add(len(tt.dying))
				dead.Add(len(tt.dying))
				asked.Add(len(tt.leavers))
				c.at = func(p *peer, s Shard) error {
					if s.Step != when || !s.Last {
						return nil
					}
					inStep.Done()
					inStep.Wait() // or a death could interrupt the step before

					if slices.Contains(tt.dying, slices.Index(c.peers, p)) {
						if tt.first != "" {
							asked.Wait()
						}
						dying.Done()
						dying.Wait() // or one of them would let the other go before it dies
						p.kill()
						dead.Done()
						return errKilled
					}
					if tt.first != "" {
						p.g.Drain()
						p.awaitChange(c.ctx, p.g.View()+1)
						asked.Done()
					}
					dead.Wait()
					p.g.Drain()
					return nil
				}
				for range tt.n {
					c.start(tt.n)
				}
				c.wait()
				steps := uint64(0) // one of them may have let others go before it was to leave itself
				for _, i := range tt.leavers {
					p := c.peers[i]
					if steps = max(steps, p.steps); p.err != nil || !p.drained {
						t.Errorf("%s: error %v, drained %t", p.id, p.err, p.drained)
					}
				}
				files, _ := filepath.Glob(filepath.Join(dir, "*.ckpt"))
				if last := fmt.Sprintf("-%012d.ckpt", tt.steps); steps != tt.steps || len(files) == 0 || !strings.HasSuffix(files[len(files)-1], last) {
					t.Errorf("they end after %d steps, want %d, with the checkpoints %v", steps, tt.steps, files)
				}
			})
		})
	}
}
