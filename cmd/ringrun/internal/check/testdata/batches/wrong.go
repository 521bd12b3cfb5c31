package main

import (
	"context"
	"errors"
	"math"
	"math/rand"
	"time"

	"github.com/ringrun/ringrun/elastic"
	bridge "github.com/ringrun/ringrun/gorgonia_bridge"
	G "gorgonia.org/gorgonia"
)

// noiseOfTheRank gives each peer other inputs.
func noiseOfTheRank(ring *bridge.Ring) {
	fitWithNoise(ring, func() *rand.Rand { return rand.New(rand.NewSource(ring.Rand().Int63() + int64(ring.Group().Rank()))) })
}

// noiseOfTheClock gives each run other inputs.
func noiseOfTheClock(ring *bridge.Ring) {
	fitWithNoise(ring, func() *rand.Rand { return rand.New(rand.NewSource(time.Now().UnixNano())) })
}

func noVM(ring *bridge.Ring) {
	m := newGraph(design{})
	m.vm = G.NewTapeMachine(m.graph, G.BindDualValues(m.params...))
	m.fit(ring, ring.Solver(sgd()))
}

func unkeptCounter(ring *bridge.Ring) {
	m := newModel(ring, design{})
	solver := ring.Solver(sgd())
	updates := 0
	for range ring.Epochs(epochs) {
		for b := range ring.Batches(batches) {
			updates++
			setRate(solver, rate/math.Sqrt(float64(updates)))
			m.learn(b, solver)
		}
	}
}

func unkeptRate(ring *bridge.Ring) {
	m := newModel(ring, design{})
	solver := ring.Solver(sgd())
	decayed := rate
	for range ring.Epochs(epochs) {
		for b := range ring.Batches(batches) {
			m.learn(b, solver)
		}
		decayed *= 0.7
		setRate(solver, decayed)
	}
}

// unkeptBestLoss is wrong only in its file.
func unkeptBestLoss(ring *bridge.Ring) {
	m := newModel(ring, design{})
	solver := ring.Solver(sgd())
	best := math.Inf(1)
	for range ring.Epochs(epochs) {
		for b := range ring.Batches(batches) {
			m.learn(b, solver)
		}
		if loss := m.validate(); loss < best {
			best = loss
			m.save(ring, "best.safetensors")
		}
	}
}

// unkeptCursor ignores the number of the batch.
func unkeptCursor(ring *bridge.Ring) {
	m := newModel(ring, design{})
	solver := ring.Solver(sgd())
	for range ring.Epochs(epochs) {
		next := 0
		for range ring.Batches(batches) {
			m.learn(next, solver)
			next++
		}
	}
}

// unkeptVelocity updates its weights itself. A resumed run has the right inputs, and nothing refuses it.
func unkeptVelocity(ring *bridge.Ring) {
	m := newModel(ring, design{})
	ring.Solver(nil)
	velocities := [][]float32{make([]float32, features*units), make([]float32, units)}
	for range ring.Epochs(epochs) {
		for b := range ring.Batches(batches) {
			m.run(m.batch(b, nil))
			for i, param := range m.params {
				blend(velocities[i], gradientOf(param), 0.9, 1)
				blend(floats(param.Value()), velocities[i], 1, -rate)
				clear(gradientOf(param))
			}
			m.vm.Reset()
		}
	}
}

// unkeptAverage saves a moving average from a graph that has no machine, and so is wrong only in its file.
func unkeptAverage(ring *bridge.Ring) {
	m := newModel(ring, design{})
	average := newGraph(design{prefix: "average "})
	solver := ring.Solver(sgd())
	for range ring.Epochs(epochs) {
		for b := range ring.Batches(batches) {
			m.learn(b, solver)
			for i, param := range m.params {
				blend(floats(average.params[i].Value()), floats(param.Value()), 0.95, 0.05)
			}
		}
	}
	average.save(ring, "average.safetensors")
}

// ownVocabulary chooses its batches without a Ring, and numbers the words in the order in which this peer meets them.
func ownVocabulary() {
	m := newGraph(design{})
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
