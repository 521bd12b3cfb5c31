package main

import (
	"slices"

	bridge "github.com/ringrun/ringrun/gorgonia_bridge"
	"github.com/ringrun/ringrun/gorgonia_bridge/solver"
	G "gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

func plain(ring *bridge.Ring) []float64 {
	m := newModel(ring, design{})
	m.fit(ring, ring.Solver(adam(0.05)))
	return m.weights()
}

// batchNorm has two such layers. The first is frozen, and keeps the statistics of an earlier training.
func batchNorm(ring *bridge.Ring) []float64 {
	var frozen, trained *G.BatchNormOp
	m := newModel(ring, design{layer: func(hidden *G.Node) *G.Node {
		hidden, frozen = normalize(hidden, "frozen")
		hidden, trained = normalize(G.Must(G.Tanh(hidden)), "trained")
		return hidden
	}})

	check(frozen.SetTraining(false))
	mean, variance := frozen.Stats()
	copy(floats(mean), []float64{0.1, -0.2, 0.3})
	copy(floats(variance), []float64{0.5, 1, 2})

	m.fit(ring, ring.Solver(adam(0.05)))
	trainedMean, trainedVariance := trained.Stats()
	return slices.Concat(m.weights(), floats(mean), floats(variance), floats(trainedMean), floats(trainedVariance))
}

func normalize(hidden *G.Node, name string) (*G.Node, *G.BatchNormOp) {
	rows, shape := hidden.Shape()[0], G.WithShape(1, features, 1, 1)
	scale := G.NewTensor(hidden.Graph(), G.Float64, 4, shape, G.WithName(name+" scale"), G.WithInit(G.Ones()))
	bias := G.NewTensor(hidden.Graph(), G.Float64, 4, shape, G.WithName(name+" bias"), G.WithInit(G.Zeroes()))

	normalized, _, _, op, err := G.BatchNorm(G.Must(G.Reshape(hidden, tensor.Shape{rows, features, 1, 1})), scale, bias, 0.9, 1e-5)
	check(err)
	return G.Must(G.Reshape(normalized, tensor.Shape{rows, features})), op
}

// twoSolvers has two Steps in its body, as a GAN does. Only their rates show which solver is which.
func twoSolvers(ring *bridge.Ring) []float64 {
	generator, critic := newModel(ring, design{prefix: "generator "}), newModel(ring, design{prefix: "critic "})
	ofGenerator, ofCritic := ring.Solver(adam(0.02)), ring.Solver(adam(0.05))
	for range ring.Epochs(epochs) {
		for b := range ring.Batches(samples / critic.size) {
			critic.learn(b, ofCritic)
			generator.learn(b, ofGenerator)
		}
	}
	return slices.Concat(generator.weights(), critic.weights())
}

// solversInTurns trains one model in the even epochs, and another in the odd ones. Their solvers are alike.
func solversInTurns(ring *bridge.Ring) []float64 {
	models := []*model{newModel(ring, design{prefix: "even "}), newModel(ring, design{prefix: "odd "})}
	solvers := []G.Solver{ring.Solver(adam(0.05)), ring.Solver(adam(0.05))}
	for epoch := range ring.Epochs(epochs) {
		models[epoch%2].epoch(ring, solvers[epoch%2])
	}
	return slices.Concat(models[0].weights(), models[1].weights())
}

// solverForEachEpoch counts its epochs itself, so its states also have solvers that it has replaced.
func solverForEachEpoch(ring *bridge.Ring) []float64 {
	m := newModel(ring, design{})
	for range epochs {
		m.epoch(ring, ring.Solver(adam(0.05)))
	}
	return m.weights()
}

// oneLastingSolver has two solvers that are alike, and replaces one of them in each epoch.
func oneLastingSolver(ring *bridge.Ring) []float64 {
	first, second := newModel(ring, design{prefix: "first "}), newModel(ring, design{prefix: "second "})
	lasting := ring.Solver(adam(0.05))
	for range ring.Epochs(epochs) {
		fresh := ring.Solver(adam(0.05))
		for b := range ring.Batches(samples / first.size) {
			second.learn(b, fresh)
			first.learn(b, lasting)
		}
	}
	return slices.Concat(first.weights(), second.weights())
}

// twoTrainings gives both models the same names, and solvers that are alike.
func twoTrainings(ring *bridge.Ring) []float64 {
	var models []*model
	for range 2 {
		m := newModel(ring, design{})
		s := ring.Solver(adam(0.05))
		for range ring.Epochs(epochs / 2) {
			m.epoch(ring, s)
		}
		models = append(models, m)
	}
	return slices.Concat(models[0].weights(), models[1].weights())
}

func schedule(ring *bridge.Ring) []float64 {
	m := newModel(ring, design{})
	m.fit(ring, ring.Solver(solver.NewAdamW(solver.WithSchedule(solver.Cosine(0.1, 0.01, 16)), solver.WithWeightDecay(0.1))))
	return m.weights()
}

// totals shuffles in place, adds up the losses of all rows, and follows those and a metric from epoch to epoch.
func totals(ring *bridge.Ring) []float64 {
	m := newModel(ring, design{})
	s := ring.Solver(adam(0.05), bridge.Average("loss", &m.loss))
	order := ring.Rand().Perm(samples)
	history := make([]float64, 2*epochs)
	rows := 0
	ring.Keep("order", order)
	ring.Keep("history", history)
	ring.Keep("rows", &rows)
	ring.Total("rows", &rows)

	for epoch := range ring.Epochs(epochs) {
		ring.Rand().Shuffle(samples, func(i, j int) { order[i], order[j] = order[j], order[i] })
		losses := 0.0
		ring.Total("losses", &losses)
		for b := range ring.Batches(samples / m.size) {
			m.run(m.batch(b, order))
			losses += float64(m.size) * m.loss.Data().(float64)
			rows += m.size
			m.step(s)
		}
		history[2*epoch], history[2*epoch+1] = losses, ring.Metric("loss")
	}
	return slices.Concat(m.weights(), history, []float64{float64(rows)})
}

// movingAverage keeps that of the encoder under the same name in a second graph, and that of the decoder in a slice.
func movingAverage(ring *bridge.Ring) []float64 {
	m := newModel(ring, design{})
	g := G.NewGraph()
	encoder := G.NodeFromAny(g, randomWeights(), G.WithName("encoder"))
	G.Must(G.Mul(G.NewMatrix(g, G.Float64, G.WithShape(samples, features), G.WithName("x")), encoder))
	vm := G.NewTapeMachine(g, ring.VM())
	defer vm.Close()

	decoder := floats(randomWeights())
	ring.Keep("decoder", decoder)
	s := ring.Solver(adam(0.05))
	for range ring.Epochs(epochs) {
		for b := range ring.Batches(samples / m.size) {
			m.learn(b, s)
			for i, average := range [][]float64{floats(encoder.Value()), decoder} {
				for j, weight := range floats(m.params[i].Value()) {
					average[j] += (weight - average[j]) / 10
				}
			}
		}
	}
	return slices.Concat(m.weights(), floats(encoder.Value()), decoder)
}

// summedLoss has the factor that the manual asks for in a variable of its graph.
func summedLoss(ring *bridge.Ring) []float64 {
	scaledSum := func(squares *G.Node) *G.Node {
		parts := G.NewScalar(squares.Graph(), G.Float64, G.WithName("parts"), G.WithValue(float64(batchSize/squares.Shape()[0])))
		return G.Must(G.Mul(G.Must(G.Sum(squares)), parts))
	}
	m := newModel(ring, design{loss: scaledSum})
	m.fit(ring, ring.Solver(G.NewMomentum(G.WithLearnRate(0.002))))
	return m.weights()
}

// settings gives two variables of its graph new values in each epoch.
func settings(ring *bridge.Ring) []float64 {
	var mixer, temperature *G.Node
	mix := func(hidden *G.Node) *G.Node {
		mixer = G.NewMatrix(hidden.Graph(), G.Float64, G.WithShape(features, features), G.WithName("mixer"))
		temperature = G.NewScalar(hidden.Graph(), G.Float64, G.WithName("temperature"))
		return G.Must(G.Mul(G.Must(G.Mul(hidden, mixer)), temperature))
	}
	m := newModel(ring, design{layer: mix})
	s := ring.Solver(adam(0.05))
	for epoch := range ring.Epochs(epochs) {
		check(G.Let(mixer, matrix(waves(epoch, features*features))))
		check(G.Let(temperature, 1/float64(1+epoch)))
		m.epoch(ring, s)
	}
	return m.weights()
}

// thawedLayer has a random layer that is never trained, and an encoder that is trained only in the later epochs.
func thawedLayer(ring *bridge.Ring) []float64 {
	project := func(hidden *G.Node) *G.Node {
		return G.Must(G.Mul(hidden, G.NodeFromAny(hidden.Graph(), randomWeights(), G.WithName("projection"))))
	}
	m := newModel(ring, design{layer: project})
	ofHead, ofAll := ring.Solver(adam(0.05)), ring.Solver(adam(0.05))

	for epoch := range ring.Epochs(epochs) {
		if epoch >= epochs/2 {
			m.epoch(ring, ofAll)
			continue
		}
		for b := range ring.Batches(samples / m.size) {
			m.run(m.batch(b, nil))
			check(ofHead.Step(G.NodesToValueGrads(m.params[1:])))
			gradient, err := m.params[0].Grad()
			check(err)
			clear(floats(gradient))
			m.vm.Reset()
			dawdle()
		}
	}
	return m.weights()
}

func graphForEachBatch(ring *bridge.Ring) []float64 {
	size := ring.BatchSize(batchSize)
	encoder, decoder := randomWeights(), randomWeights()
	s := ring.Solver(adam(0.05))
	for range ring.Epochs(epochs) {
		for b := range ring.Batches(samples / size) {
			modelOver(ring, design{}, encoder, decoder).learn(b, s)
		}
	}
	return slices.Concat(floats(encoder), floats(decoder))
}

// earlyStop ends its first loop early, which a resumed run does not notice, and then fine-tunes in a second one.
func earlyStop(ring *bridge.Ring) []float64 {
	m := newModel(ring, design{})
	s := ring.Solver(adam(0.05))
	for epoch := range epochs {
		m.epoch(ring, s)
		if ring.Current() && epoch == 1 {
			break
		}
	}

	for range epochs / 2 {
		for b := range ring.Batches(samples / m.size) {
			m.learn(b+samples/m.size, s)
		}
	}
	return m.weights()
}

// stepLimit ends its training in the middle of an epoch.
func stepLimit(ring *bridge.Ring) []float64 {
	m := newModel(ring, design{})
	s := ring.Solver(adam(0.05))
training:
	for epoch := range ring.Epochs(epochs) {
		for b := range ring.Batches(samples / m.size) {
			if step := (epoch*samples + b*m.size) / batchSize; step >= 10 {
				break training
			}
			m.learn(b, s)
		}
	}
	return m.weights()
}

// shortEpochs leaves out the second half of each epoch, and goes on with the next one.
func shortEpochs(ring *bridge.Ring) []float64 {
	m := newModel(ring, design{})
	s := ring.Solver(adam(0.05))
	for range ring.Epochs(epochs) {
		for b := range ring.Batches(samples / m.size) {
			if b*m.size >= 2*batchSize {
				dawdle()
				break
			}
			m.learn(b, s)
		}
	}
	return m.weights()
}

// lateBreak is stepLimit with the break after Step.
func lateBreak(ring *bridge.Ring) []float64 {
	m := newModel(ring, design{})
	s := ring.Solver(adam(0.05))
training:
	for epoch := range ring.Epochs(epochs) {
		for b := range ring.Batches(samples / m.size) {
			m.learn(b, s)
			if step := (epoch*samples + b*m.size) / batchSize; step >= 9 {
				break training
			}
		}
	}
	return m.weights()
}
