package elastic

import "testing"

// TestRows: a peer takes the shards that it has of a step together, as many as
// Samples.Rows allows, and knows how much room they need; when another dies it
// needs more.
func TestRows(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		for _, tt := range []struct {
			rows, peers int
			want        []int // by rank
		}{
			{0, 2, []int{4, 4}},
			{32, 1, []int{32}},
			{32, 3, []int{11, 11, 10}},
			{11, 2, []int{8, 8}},
			{64, 2, []int{16, 16}},
		} {
			s := someSamples // batches of 32 in shards of 4, and of 20 at the end of an epoch
			s.Rows = tt.rows
			c := newCluster(t, s)
			c.at = func(p *peer, shard Shard) error {
				if size := p.g.Size(); size == tt.peers && shard.Rows != tt.want[p.g.Rank()] {
					t.Errorf("passes of %d, %d peers: rank %d needs %d rows, want %d", tt.rows, size, p.g.Rank(), shard.Rows, tt.want[p.g.Rank()])
				}
				if len(shard.Samples) > shard.Rows {
					t.Errorf("a pass of %d samples, and %d rows", len(shard.Samples), shard.Rows)
				}
				return nil
			}
			for range tt.peers {
				c.start(tt.peers)
			}
			c.check()
		}
	})
}

// TestRowsAfterDeath: who is left needs room for the shards of the others.
func TestRowsAfterDeath(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		s := someSamples
		s.Rows = s.Batch
		c := newCluster(t, s)
		last := 0
		c.at = func(p *peer, shard Shard) error {
			if p == c.peers[1] && shard.Step == 5 {
				p.kill()
				return errKilled
			}
			if p == c.peers[0] {
				last = shard.Rows
			}
			return nil
		}
		c.start(2)
		c.start(2)
		c.check(c.peers[1])
		if last != s.Batch {
			t.Errorf("alone, a peer needs %d rows, want %d", last, s.Batch)
		}
	})
}
