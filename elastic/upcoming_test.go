package elastic

import (
	"reflect"
	"slices"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest"
)

// TestUpcoming: while nobody comes or goes, each peer gets what it was told to expect, over the
// ends of steps, rounds and walks through the data, and nothing after the end. To ask changes
// nothing.
func TestUpcoming(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	t.Parallel()
	local, rows, few := someSamples, someSamples, someSamples
	local.Local, rows.Rows, few.Shard = 5, 12, 32 // few shards: one for all peers
	for name, s := range map[string]Samples{"steps": someSamples, "rounds": local, "rows": rows, "few shards": few} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T) {
				for _, peers := range []int{1, 3} {
					c := newCluster(t, s)
					got, want := make([][]int, peers), make([][]int, peers) // by peer
					c.at = func(p *peer, shard Shard) error {
						i := slices.Index(c.peers, p)
						got[i] = append(got[i], shard.Samples...)
						before, state := p.g.sampler, *p.g.sampler.State
						expected := p.g.Upcoming(90)
						if !reflect.DeepEqual(before, p.g.sampler) || !reflect.DeepEqual(state, *p.g.sampler.State) {
							t.Errorf("%s: to ask what comes has changed what comes", p.id)
						}
						if all := append(slices.Clone(got[i]), expected...); len(all) > len(want[i]) {
							want[i] = all
						} else if !slices.Equal(all, want[i][:len(all)]) {
							t.Errorf("%s expects other samples in step %d than before", p.id, shard.Step)
						}
						return nil
					}
					for range peers {
						c.start(peers)
					}
					c.check()
					for i := range got {
						if !slices.Equal(got[i], want[i]) {
							t.Errorf("%d peers: peer %d got %d samples, and expected %d, which are not the same", peers, i, len(got[i]), len(want[i]))
						}
					}
				}
			})
		})
	}
}

// TestUpcomingAfterDeath: the one who is left expects all samples, from the next step on.
func TestUpcomingAfterDeath(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		c := newCluster(t, someSamples)
		var expected, got []int
		c.at = func(p *peer, shard Shard) error {
			switch {
			case p == c.peers[1] && shard.Step == 5:
				p.kill()
				return errKilled
			case p == c.peers[0] && shard.Step > 7:
				if expected == nil {
					expected = append(slices.Clone(shard.Samples), p.g.Upcoming(2000)...)
				}
				got = append(got, shard.Samples...)
			}
			return nil
		}
		c.start(2)
		c.start(2)
		c.check(c.peers[1])
		if len(got) < 1000 || !slices.Equal(got, expected) {
			t.Errorf("%d samples came, and %d were expected, which are not the same", len(got), len(expected))
		}
	})
}
