package bundle

import (
	"math/rand/v2"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest/seeds"
)

// Over a long run, a search gets nearly all that a link carries, and keeps one connection where flows are not limited. Each
// measurement is wrong by up to 15 %.
func TestSearch(t *testing.T) {
	for _, tt := range []struct {
		name string
		// flows is how many limited flows fill the link.
		flows           float64
		mostConnections float64 // on average
	}{
		{"no limit", 1, 1.1},
		{"half of the link", 2, 12},
		{"a fifth", 5, mostSearched},
		{"a sixteenth", 16, mostSearched},
	} {
		t.Run(tt.name, func(t *testing.T) {
			seeds.Each(t, 20, func(t *testing.T, seed uint64) {
				random := rand.New(rand.NewPCG(seed, 0))
				const turns = 50_000
				var seconds, connections float64

				s := new(Memory).recall()
				for range turns {
					s.count(turnBytes)
					speed := min(float64(s.inUse()), tt.flows)
					seconds += tt.flows / speed
					connections += float64(s.connections())
					if s.isActive() {
						s.observe(flowRate * speed * (0.85 + 0.3*random.Float64()))
					}
				}

				if share := turns / seconds; share < 0.9 || connections/turns > tt.mostConnections {
					t.Errorf("%.2f of the link is used, by %.1f connections", share, connections/turns)
				}
			})
		})
	}
}
