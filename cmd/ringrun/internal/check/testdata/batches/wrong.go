package main

import (
	"context"
	"errors"
	"math"

	"github.com/ringrun/ringrun/elastic"
	bridge "github.com/ringrun/ringrun/gorgonia_bridge"
	G "gorgonia.org/gorgonia"
)

// summedLoss divides a sum by the rows of a step, and not by those of a batch.
func summedLoss(ring *bridge.Ring) {
	m := newModel(ring, ring.BatchSize(batchSize), design{loss: sumOfSquares})
	m.fit(ring, ring.Solver(sgd(G.WithBatchSize(batchSize))))
}

// dividedMean divides a mean by a size that depends on the number of peers.
func dividedMean(ring *bridge.Ring) {
	m := newModel(ring, ring.BatchSize(batchSize), design{})
	m.fit(ring, ring.Solver(sgd(G.WithBatchSize(float64(m.size)))))
}

// comparedRows has a ranking loss: only the differences between the rows of a batch count.
func comparedRows(ring *bridge.Ring) {
	variance := func(errs *G.Node) *G.Node {
		return meanOfSquares(G.Must(G.Sub(errs, G.Must(G.Mean(errs)))))
	}
	m := newModel(ring, ring.BatchSize(batchSize), design{loss: variance})
	m.fit(ring, ring.Solver(sgd()))
}

func noBatchSize(ring *bridge.Ring) {
	m := newModel(ring, batchSize, design{})
	m.fit(ring, ring.Solver(sgd()))
}

func scheduleByBatch(ring *bridge.Ring) {
	fitWithSchedule(ring, func(b, _ int) float64 { return rate / float64(1+b) })
}

func rateFromCounter(ring *bridge.Ring) {
	seen := 0
	fitWithSchedule(ring, func(_, size int) float64 {
		seen += size
		return rate / (1 + float64(seen)/rows)
	})
}

func fitWithSchedule(ring *bridge.Ring, schedule func(b, size int) float64) {
	m := newModel(ring, ring.BatchSize(batchSize), design{})
	own := sgd()
	solver := ring.Solver(own)
	for range ring.Epochs(epochs) {
		for b := range ring.Batches(rows / m.size) {
			setRate(own, schedule(b, m.size))
			m.learn(b, solver)
		}
	}
}

// rateOnWrapper follows its schedule only without the launcher.
func rateOnWrapper(ring *bridge.Ring) {
	m := newModel(ring, ring.BatchSize(batchSize), design{})
	solver := ring.Solver(sgd())
	for epoch := range ring.Epochs(epochs) {
		setRate(solver, rate/float64(1+epoch))
		for b := range ring.Batches(rows / m.size) {
			m.learn(b, solver)
		}
	}
}

func clippedBatches(ring *bridge.Ring) {
	m := newGraph(ring.BatchSize(batchSize), design{})
	solver := ring.Solver(sgd())

	// With ring.VM, a gradient could be sent before it is clipped.
	m.vm = G.NewTapeMachine(m.graph, G.BindDualValues(m.params...))

	for range ring.Epochs(epochs) {
		for b := range ring.Batches(rows / m.size) {
			m.run(m.batch(b, nil))
			for _, param := range m.params {
				gradient, err := param.Grad()
				check(err)
				values := gradient.Data().([]float32)
				for i, value := range values {
					values[i] = max(-0.2, min(value, 0.2))
				}
			}
			m.step(solver)
		}
	}
}

// skippedBatches leaves out the batch with a damaged row, and so fewer rows if the batches are smaller.
func skippedBatches(ring *bridge.Ring) {
	const damagedRow = 100
	m := newModel(ring, ring.BatchSize(batchSize), design{})
	solver := ring.Solver(sgd())
	for range ring.Epochs(epochs) {
		for b := range ring.Batches(rows / m.size) {
			if b == damagedRow/m.size {
				continue
			}
			m.learn(b, solver)
		}
	}
}

// strayGradients first trains only the output layer. Without the launcher, the other gradients add up meanwhile.
func strayGradients(ring *bridge.Ring) {
	m := newModel(ring, ring.BatchSize(batchSize), design{})
	solver := ring.Solver(sgd())
	all := m.params
	for epoch := range ring.Epochs(epochs) {
		m.params = all
		if epoch == 0 {
			m.params = all[1:]
		}
		for b := range ring.Batches(rows / m.size) {
			m.learn(b, solver)
		}
	}
}

func unkeptRate(ring *bridge.Ring) {
	m := newModel(ring, ring.BatchSize(batchSize), design{})
	own := sgd()
	solver := ring.Solver(own)
	decayed := rate
	for range ring.Epochs(epochs) {
		for b := range ring.Batches(rows / m.size) {
			m.learn(b, solver)
		}
		decayed *= 0.7
		setRate(own, decayed)
	}
}

// unkeptBestLoss is wrong only in its file.
func unkeptBestLoss(ring *bridge.Ring) {
	m := newModel(ring, ring.BatchSize(batchSize), design{})
	solver := ring.Solver(sgd())
	best := math.Inf(1)
	for range ring.Epochs(epochs) {
		for b := range ring.Batches(rows / m.size) {
			m.learn(b, solver)
		}
		if loss := m.validate(); loss < best {
			best = loss
			m.save(ring, "best.safetensors")
		}
	}
}

// cursor ignores the number of the batch. With BatchSize or Epochs it would be refused.
func cursor(ring *bridge.Ring) {
	const batches = rows / batchSize
	m := newModel(ring, batchSize, design{})
	solver := ring.Solver(sgd())
	for range epochs {
		next := 0
		for range ring.Batches(batches) {
			m.learn(next%batches, solver)
			next++
		}
	}
}

// ownVocabulary chooses its batches without a Ring, and numbers the words in the order in which this peer meets them.
func ownVocabulary() {
	m := newGraph(batchSize, design{})
	b, leave, err := bridge.Join(context.Background(), m.params)
	check(err)
	m.vm = G.NewTapeMachine(m.graph, b.VM())
	solver := b.Solver(sgd())
	group := b.Group()

	words := [features]string{"a", "an", "the", "those"}
	numbers := map[string]int{}
	err = group.Sync(context.Background())
	for err == nil && group.Steps() < 50 {
		// Every batch has each word equally often, so only the numbering depends on the rank.
		x := make([]float32, batchSize*features)
		y := make([]float32, batchSize)
		for row := range batchSize {
			word := words[(row+group.Rank())%features]
			if _, ok := numbers[word]; !ok {
				numbers[word] = len(numbers)
			}
			x[row*features+numbers[word]] = 1
			y[row] = float32(len(word))
		}

		m.run(x, y)
		err = solver.Step(G.NodesToValueGrads(m.params))
		m.vm.Reset()
	}

	if err := leave(err); !errors.Is(err, elastic.ErrDrained) {
		check(err)
	}
}
