package local

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/allreduce/sparse"
	"github.com/ringrun/ringrun/elastic"
)

// Differences give the same bits as rows, also those that leave before the end of the round, whose parts end
// inside rows, and when a ring breaks. A round in which all rows change goes by an all-reduce.
func TestRows(t *testing.T) {
	const peers, steps, rounds, width = 3, 4, 8, 13
	shares := []float64{1, 2, 4}
	train := func(mode sparse.Mode, delay int, allIn int) (weights []float32, sent uint64) {
		c, rng := newCrew(t, peers, Delay(delay)), rand.New(rand.NewPCG(5, 6))
		for _, o := range c.outers {
			o.SetSummer(&sparse.Summer{Mode: mode}, []int{width, 0})
		}
		for round := range rounds {
			for left := steps - 1; left >= 0; left-- {
				for i, o := range c.outers {
					for range 20 {
						c.narrow[i][rng.IntN(narrowLen)] += rng.Float32()
					}
					if round == allIn {
						c.learn(i, rng)
					}
					o.Advance(left, func() (*allreduce.Comm, elastic.Weights, bool) { return c.comms[i], weightsOf(false, shares, i), true })
				}
			}
			if round == 2 {
				c.open()
			}
			c.reduce(false, shares...)
		}
		return slices.Concat(c.narrow...), c.comms[0].Stats().Sent
	}
	for _, tt := range []struct {
		mode         sparse.Mode
		delay, allIn int
	}{{sparse.Auto, 0, -1}, {sparse.Always, 2, -1}, {sparse.Auto, 0, 4}} {
		want, dense := train(sparse.Never, tt.delay, tt.allIn)
		got, rows := train(tt.mode, tt.delay, tt.allIn)
		if !slices.Equal(got, want) || (4*rows < dense) != (tt.allIn < 0) {
			t.Errorf("%+v: the same weights %t, after %d bytes in place of %d", tt, slices.Equal(got, want), rows, dense)
		}
	}
}
