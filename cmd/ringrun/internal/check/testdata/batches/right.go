package main

import (
	"log"
	"math"
	"os"
	"time"

	bridge "github.com/ringrun/ringrun/gorgonia_bridge"
	G "gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

func plain(ring *bridge.Ring) {
	m := newModel(ring, ring.BatchSize(batchSize), design{})
	m.fit(ring, ring.Solver(sgd()))
	m.save(ring, "model.safetensors")
}

func unseededAdamWithBestModel(ring *bridge.Ring) {
	file, err := os.OpenFile("train.log", os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	check(err)
	defer file.Close()
	logger := log.New(file, "", log.LstdFlags)

	random.Seed(time.Now().UnixNano())
	m := newModel(ring, ring.BatchSize(batchSize), design{})
	adam := G.NewAdamSolver()
	solver := ring.Solver(adam)
	best := math.Inf(1)
	ring.Keep("best", &best)

	for epoch := range ring.Epochs(epochs) {
		setRate(adam, rate/float64(1+epoch))
		order := ring.Rand().Perm(rows)
		for b := range ring.Batches(rows / m.size) {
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
	size := ring.BatchSize(batchSize)
	for _, name := range []string{"first", "second"} {
		m := newModel(ring, size, design{prefix: name + ".", loss: sumOfSquares})
		solver := ring.Solver(sgd(G.WithBatchSize(float64(size))))
		for range ring.Epochs(3) {
			for b := range ring.Batches(rows / size) {
				m.learn(b, solver)
			}
		}
		m.save(ring, name+".safetensors")
	}
}

func noise(ring *bridge.Ring) {
	m := newModel(ring, ring.BatchSize(batchSize), design{})
	solver := ring.Solver(sgd())
	for range ring.Epochs(epochs) {
		for b := range ring.Batches(rows / m.size) {
			x, y := m.batch(b, nil)
			generator := ring.Rand()
			for i := range x {
				x[i] += 0.3 * float32(generator.NormFloat64())
			}
			m.run(x, y)
			m.step(solver)
		}
	}
}

func dropout(ring *bridge.Ring) {
	drop := func(h *G.Node) *G.Node { return G.Must(G.Dropout(h, 0.5)) }
	m := newModel(ring, ring.BatchSize(batchSize), design{layer: drop})
	m.fit(ring, ring.Solver(sgd()))
	m.save(ring, "model.safetensors")
}

func batchNorm(ring *bridge.Ring) {
	size := ring.BatchSize(batchSize)
	normalize := func(h *G.Node) *G.Node {
		shape := G.WithShape(1, units, 1, 1)
		scale := G.NewTensor(h.Graph(), G.Float32, 4, shape, G.WithName("scale"), G.WithInit(G.Ones()))
		bias := G.NewTensor(h.Graph(), G.Float32, 4, shape, G.WithName("bias"), G.WithInit(G.Zeroes()))
		images := G.Must(G.Reshape(h, tensor.Shape{size, units, 1, 1}))
		normalized, _, _, _, err := G.BatchNorm(images, scale, bias, 0.9, 1e-5)
		check(err)
		return G.Must(G.Reshape(normalized, tensor.Shape{size, units}))
	}
	m := newModel(ring, size, design{layer: normalize})
	m.fit(ring, ring.Solver(sgd()))
}

// writes shrinks the weights before and after Step, and keeps their moving average in another graph.
func writes(ring *bridge.Ring) {
	m := newModel(ring, ring.BatchSize(batchSize), design{})
	average := newGraph(batchSize, design{prefix: "average "})
	average.vm = G.NewTapeMachine(average.graph, ring.VM())
	solver := ring.Solver(sgd())

	blend := func(to, from *G.Node, kept, added float32) {
		values := to.Value().Data().([]float32)
		for i, value := range from.Value().Data().([]float32) {
			values[i] = kept*values[i] + added*value
		}
	}
	for range ring.Epochs(epochs) {
		for b := range ring.Batches(rows / m.size) {
			m.run(m.batch(b, nil))
			blend(m.params[0], m.params[0], 0.99, 0)
			m.step(solver)
			blend(m.params[1], m.params[1], 0.99, 0)
			for i, param := range m.params {
				blend(average.params[i], param, 0.9, 0.1)
			}
		}
	}
	average.save(ring, "average.safetensors")
}
