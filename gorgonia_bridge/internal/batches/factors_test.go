package batches

import (
	"sync/atomic"
	"testing"

	G "gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/gorgonia_bridge/blas"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/peertest"
)

func useOwnProducts(t *testing.T) {
	before := G.WhichBLAS()
	G.Use(blas.Implementation{})
	t.Cleanup(func() { G.Use(before) })
}

// The first weight of wideLayer has 200 KB, and a batch is large enough to be sampled.
const wideInputs, wideOutputs = 800, 32

// wideLayer returns a program that lets edit change its data before each pass.
func wideLayer(edit func(p *process, data *tensor.Dense, b int)) ringProgram {
	return func(p *process) G.Nodes {
		building.Lock()
		g := G.NewGraph()
		x, y := p.input(g, "x", wideInputs), p.input(g, "y", 3)
		weights := G.Nodes{p.weight(g, "first", wideInputs, wideOutputs), p.weight(g, "second", wideOutputs, 3)}
		small := G.Must(G.Mul(x, G.NewConstant(0.1)))
		vm := machineFor(errorOf(layerOf(layerOf(small, weights[0]), weights[1]), y), p.adding, weights...)
		building.Unlock()

		s := p.solver(G.NewMomentum(G.WithLearnRate(0.05)))
		inputs, targets := dataOf(wideInputs), dataOf(3)
		for range p.epochs(programEpochs) {
			for b := range p.batches() {
				if edit != nil {
					edit(p, inputs, b)
				}
				p.let(x, inputs, b)
				p.let(y, targets, b)
				_ = vm.RunAll()
				vm.Reset()
				stepOn(s, weights...)
			}
		}
		return weights
	}
}

func TestFactorsThroughFaults(t *testing.T) {
	useOwnProducts(t)
	testThroughFaults(t, wideLayer(nil), plainWeights(wideLayer(nil)))
}

func TestWhenFactorsTravel(t *testing.T) {
	const gradientBytes, factorBytes = 8 * wideInputs * wideOutputs, 8 * programRows / 2 * wideOutputs
	for name, tt := range map[string]struct {
		configure     func(*elastic.Config)
		options       []option
		hasOtherBLAS  bool
		least, utmost uint64
	}{
		"by default":         {least: factorBytes, utmost: 3 * factorBytes},
		"with another BLAS":  {hasOtherBLAS: true, least: gradientBytes, utmost: 2 * gradientBytes},
		"with random inputs": {options: []option{randomInputs()}, least: gradientBytes, utmost: 2 * gradientBytes},
		"with bounds":        {configure: func(c *elastic.Config) { c.Robust = "bound" }, least: gradientBytes, utmost: 2 * gradientBytes},
		"with a codec":       {configure: func(c *elastic.Config) { c.Codec = "half" }, least: gradientBytes / 4, utmost: gradientBytes},
	} {
		t.Run(name, func(t *testing.T) {
			if !tt.hasOtherBLAS {
				useOwnProducts(t)
			}
			peertest.Simulate(t, func(t *testing.T) {
				run := newRingRun(t, wideLayer(nil), tt.options...)
				if tt.configure != nil {
					run = run.also(tt.configure)
				}
				var sent []uint64
				run.onBody = func(peer int, r *Ring, _ func()) {
					if peer == 0 {
						sent = append(sent, r.group.Sent())
					}
				}

				results := run.all(2)
				run.expect(results[0].weights, results...)
				if inStep := sent[len(sent)-1] - sent[len(sent)-2]; inStep < tt.least || inStep > tt.utmost {
					t.Errorf("a peer has sent %d bytes in a step, want %d to %d", inStep, tt.least, tt.utmost)
				}
			})
		})
	}
}

// Each peer multiplies with the whole input, so a sample of it is not enough.
func TestFactorThatDiffersInOneElementIsRefused(t *testing.T) {
	useOwnProducts(t)
	peertest.Simulate(t, func(t *testing.T) {
		var passes atomic.Int32
		results := newRingRun(t, wideLayer(func(p *process, data *tensor.Dense, b int) {
			if b == 2 && p.ring.Group().Rank() == 1 {
				data.Float64s()[b*programRows*wideInputs+1234] += float64(passes.Add(1))
			}
		})).all(2)
		expectRefusal(t, `the input "x" (12, 800) is not the same on all peers, for batch 2 in call 1`, results...)
	})
}
