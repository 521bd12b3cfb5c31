package batches

import (
	"fmt"
	"slices"
	"testing"
	"time"

	G "gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/elastic"
)

// BenchmarkManyTensors reports the median time of an epoch of four steps, for a model of many small weights. Each has a kept
// moving average.
func BenchmarkManyTensors(b *testing.B) {
	for _, peers := range []int{1, 2} {
		for _, tensors := range []int{500, 5000} {
			b.Run(fmt.Sprintf("peers=%d/tensors=%d", peers, tensors), func(b *testing.B) {
				var times []time.Duration
				for b.Loop() {
					run := newRingRun(b, manyTensors(tensors, func(epoch time.Duration) { times = append(times, epoch) }))
					results := run.also(func(c *elastic.Config) { c.VerifyEvery = 0 }).all(peers)
					run.expect(results[0].weights, results...)
				}

				slices.Sort(times)
				b.ReportMetric(0, "ns/op")
				b.ReportMetric(times[len(times)/2].Seconds(), "s/epoch")
			})
		}
	}
}

// manyTensors returns a program whose first peer reports the time of each epoch.
func manyTensors(count int, report func(time.Duration)) ringProgram {
	return func(p *process) G.Nodes {
		building.Lock()
		g := G.NewGraph()
		m := &mlp{process: p, x: p.input(g, "x", 8), y: p.input(g, "y", 8), xs: dataOf(8), ys: dataOf(8)}
		h := m.x
		for i := range count {
			w := p.weight(g, fmt.Sprint("layer", i), 8, 8)
			p.keep(w.Name(), w.Value().(*tensor.Dense).Clone())
			m.weights = append(m.weights, w)
			h = layerOf(h, w)
		}
		m.vm = machineFor(errorOf(h, m.y), p.adding, m.weights...)
		building.Unlock()

		s := p.solver(adam())
		for range p.ring.Epochs(9) {
			began := time.Now()
			m.epoch(s, m.weights...)
			if p.ring.config.Membership.Found {
				report(time.Since(began))
			}
		}
		return m.weights
	}
}
