package allreduce_test

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/allreduce/codec"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// TestCostsDecideNoBits draws clusters and measured costs. All costs must give the same bits, and none may make the
// hosts send more of a large vector than they must.
func TestCostsDecideNoBits(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	const large = 150_001

	for count := 2; count <= 8; count++ {
		r := rand.New(rand.NewPCG(uint64(count), 0))
		for _, hosts := range []string{hostsWithSlots(count, func() int { return 2 }), hostsWithSlots(count, func() int { return 1 + r.IntN(3) })} {
			t.Run(hosts, func(t *testing.T) {
				g := onHosts(t, hosts, ringtest.Options{}, allreduce.Config{Pack: new(codec.Zstd)})
				defer g.close()

				first := map[int][]float32{}
				for range 4 {
					costs := randomCosts(r)
					g.must(func(ctx context.Context, c *allreduce.Comm) error {
						_, err := c.Tune(ctx, costs)
						return err
					})

					// The third length is the shortest for two levels.
					for _, length := range []int{7, 16<<10 - 1, 16 << 10, large} {
						before := sentBetweenHosts(g)
						sum := sumOfRandom(g, length)
						if first[length] == nil {
							first[length] = sum
						}
						if !slices.Equal(sum, first[length]) {
							t.Errorf("%d elements have other bits with the costs %v", length, *costs)
						}

						sent, least := sentBetweenHosts(g)-before, 2*(count-1)*4*large
						if length == large && float64(sent) > 1.02*float64(least) {
							t.Errorf("the hosts have sent %d bytes with the costs %v, want %d", sent, *costs, least)
						}
					}
				}
			})
		}
	}
}

// hostsWithSlots returns the host of each rank, as a letter. The first host has several slots.
func hostsWithSlots(count int, slots func() int) string {
	hosts := strings.Repeat("a", max(2, slots()))
	for i := 1; i < count; i++ {
		hosts += strings.Repeat(string(rune('a'+i)), slots())
	}
	return hosts
}

// randomCosts returns what Tune might measure on a busy machine: any algorithm can seem to be the fastest, by far.
func randomCosts(r *rand.Rand) *allreduce.Costs {
	costs := new(allreduce.Costs)
	for i := range costs {
		perByte := math.Pow(10, 3*r.Float64()-1)
		costs[i].Step = math.Pow(10, 3+4*r.Float64())
		costs[i].Bytes = [3]float64{0, perByte * (16 << 10), perByte * (256 << 10)}
	}
	return costs
}

// sumOfRandom all-reduces vectors that depend only on their length and rank, and returns the result.
func sumOfRandom(g *group, length int) []float32 {
	x := make([][]float32, len(g.comms))
	g.must(func(ctx context.Context, c *allreduce.Comm) error {
		x[c.Rank()] = random(length, c.Rank())
		return c.AllReduce(ctx, allreduce.Of(x[c.Rank()]), allreduce.Sum)
	})
	sameBits(g, x, fmt.Sprint(length, " elements"))
	return x[0]
}

// sentBetweenHosts returns the bytes of all peers, except those that TwoLevel has sent within a host.
func sentBetweenHosts(g *group) (sent uint64) {
	g.must(func(ctx context.Context, c *allreduce.Comm) error { return c.Barrier(ctx) }) // so that all writes are counted
	for _, c := range g.comms {
		stats := c.Stats()
		sent += stats.Sent - stats.SentWithin
	}
	return sent
}
