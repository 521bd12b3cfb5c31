package main

import (
	"log"
	"math"
	"math/rand"
	"os"
	"time"

	bridge "github.com/ringrun/ringrun/gorgonia_bridge"
	G "gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

func plain(ring *bridge.Ring) {
	m := newModel(ring, design{})
	m.fit(ring, ring.Solver(sgd()))
	m.save(ring, "model.safetensors")
}

func unseededAdamWithBestModel(ring *bridge.Ring) {
	file, err := os.OpenFile("train.log", os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	check(err)
	defer file.Close()
	logger := log.New(file, "", log.LstdFlags)

	random.Seed(time.Now().UnixNano())
	m := newModel(ring, design{})
	adam := G.NewAdamSolver()
	solver := ring.Solver(adam)
	best := math.Inf(1)
	ring.Keep("best", &best)

	for epoch := range ring.Epochs(epochs) {
		setRate(adam, rate/float64(1+epoch))
		order := ring.Rand().Perm(rows)
		for b := range ring.Batches(batches) {
			m.run(m.batch(b, order))
			m.step(solver)
		}

		loss := m.validate()
		logger.Printf("epoch %d: loss %.4f", epoch, loss)
		if loss < best {
			best = loss
			m.save(ring, "best.safetensors")
		}
	}
}

func twoModelsWithSummedLoss(ring *bridge.Ring) {
	for _, name := range []string{"first", "second"} {
		m := newModel(ring, design{prefix: name + ".", loss: sumOfSquares})
		solver := ring.Solver(sgd(G.WithBatchSize(batchSize)))
		for range ring.Epochs(3) {
			for b := range ring.Batches(batches) {
				m.learn(b, solver)
			}
		}
		m.save(ring, name+".safetensors")
	}
}

func noise(ring *bridge.Ring) { fitWithNoise(ring, ring.Rand) }

// fitWithNoise calls generator once for each batch.
func fitWithNoise(ring *bridge.Ring, generator func() *rand.Rand) {
	m := newModel(ring, design{})
	solver := ring.Solver(sgd())
	for range ring.Epochs(epochs) {
		for b := range ring.Batches(batches) {
			x, y := m.batch(b, nil)
			numbers := generator()
			for i := range x {
				x[i] += 0.3 * float32(numbers.NormFloat64())
			}
			m.run(x, y)
			m.step(solver)
		}
	}
}

func dropout(ring *bridge.Ring) {
	drop := func(h *G.Node) *G.Node { return G.Must(G.Dropout(h, 0.5)) }
	m := newModel(ring, design{layer: drop})
	m.fit(ring, ring.Solver(sgd()))
	m.save(ring, "model.safetensors")
}

func batchNorm(ring *bridge.Ring) {
	normalize := func(h *G.Node) *G.Node {
		shape := G.WithShape(1, units, 1, 1)
		scale := G.NewTensor(h.Graph(), G.Float32, 4, shape, G.WithName("scale"), G.WithInit(G.Ones()))
		bias := G.NewTensor(h.Graph(), G.Float32, 4, shape, G.WithName("bias"), G.WithInit(G.Zeroes()))
		images := G.Must(G.Reshape(h, tensor.Shape{batchSize, units, 1, 1}))
		normalized, _, _, _, err := G.BatchNorm(images, scale, bias, 0.9, 1e-5)
		check(err)
		return G.Must(G.Reshape(normalized, tensor.Shape{batchSize, units}))
	}
	m := newModel(ring, design{layer: normalize})
	m.fit(ring, ring.Solver(sgd()))
}

// writes shrinks the weights before and after Step, and keeps their moving average in another graph.
func writes(ring *bridge.Ring) {
	m := newModel(ring, design{})
	average := newGraph(design{prefix: "average "})
	average.vm = G.NewTapeMachine(average.graph, ring.VM())
	solver := ring.Solver(sgd())

	hidden, output := floats(m.params[0].Value()), floats(m.params[1].Value())
	for range ring.Epochs(epochs) {
		for b := range ring.Batches(batches) {
			m.run(m.batch(b, nil))
			blend(hidden, hidden, 0.99, 0)
			m.step(solver)
			blend(output, output, 0.99, 0)
			for i, param := range m.params {
				blend(floats(average.params[i].Value()), floats(param.Value()), 0.9, 0.1)
			}
		}
	}
	average.save(ring, "average.safetensors")
}

// comparedRows has a ranking loss: only the differences between the rows of a batch count.
func comparedRows(ring *bridge.Ring) {
	variance := func(errs *G.Node) *G.Node {
		return meanOfSquares(G.Must(G.Sub(errs, G.Must(G.Mean(errs)))))
	}
	m := newModel(ring, design{loss: variance})
	m.fit(ring, ring.Solver(sgd()))
}

// clippedSums adds up the gradients of three batches, also beyond the end of an epoch, and clips them before Step.
func clippedSums(ring *bridge.Ring) {
	m := newModel(ring, design{})
	solver := ring.Solver(sgd())
	for epoch := range ring.Epochs(epochs) {
		for b := range ring.Batches(batches) {
			m.run(m.batch(b, nil))
			if (epoch*batches+b)%3 < 2 {
				m.vm.Reset()
				continue
			}

			for _, param := range m.params {
				values := gradientOf(param)
				for i, value := range values {
					values[i] = max(-0.5, min(value, 0.5))
				}
			}
			m.step(solver)
		}
	}
}

// keptCounters takes its batches from a cursor, skips a damaged one, and lowers its rate with each update.
func keptCounters(ring *bridge.Ring) {
	const damaged = 4
	m := newModel(ring, design{})
	solver := ring.Solver(sgd())
	var count struct{ Cursor, Updates int }
	ring.Keep("count", &count)

	for range ring.Epochs(epochs) {
		for range ring.Batches(batches) {
			count.Cursor = (count.Cursor + 3) % batches
			if count.Cursor == damaged {
				continue
			}

			count.Updates++
			setRate(solver, rate/math.Sqrt(float64(count.Updates)))
			m.learn(count.Cursor, solver)
		}
	}
}
