package main

import (
	"math"
	"slices"

	bridge "github.com/ringrun/ringrun/gorgonia_bridge"
	G "gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

const samples, batchSize, features, epochs = 48, 12, 3, 4

// A design selects a variant of the model.
type design struct {
	prefix string                        // of the weights' names
	layer  func(hidden *G.Node) *G.Node  // follows the hidden layer
	loss   func(squares *G.Node) *G.Node // the default is their mean
}

// A model is an autoencoder with two square layers, for batches of size rows.
type model struct {
	size   int
	x      *G.Node
	params G.Nodes
	vm     G.VM
	loss   G.Value
}

func newModel(ring *bridge.Ring, d design) *model {
	return modelOver(ring, d, randomWeights(), randomWeights())
}

// modelOver returns a model that trains the given tensors.
func modelOver(ring *bridge.Ring, d design, encoder, decoder tensor.Tensor) *model {
	g := G.NewGraph()
	m := &model{size: ring.BatchSize(batchSize)}
	m.x = G.NewMatrix(g, G.Float64, G.WithShape(m.size, features), G.WithName("x"))
	m.params = G.Nodes{G.NodeFromAny(g, encoder, G.WithName(d.prefix+"encoder")), G.NodeFromAny(g, decoder, G.WithName(d.prefix+"decoder"))}

	hidden := G.Must(G.Tanh(G.Must(G.Mul(m.x, m.params[0]))))
	if d.layer != nil {
		hidden = d.layer(hidden)
	}
	if d.loss == nil {
		d.loss = func(squares *G.Node) *G.Node { return G.Must(G.Mean(squares)) }
	}
	loss := d.loss(G.Must(G.Square(G.Must(G.Sub(G.Must(G.Mul(hidden, m.params[1])), m.x)))))
	_, err := G.Grad(loss, m.params...)
	check(err)
	G.Read(loss, &m.loss)

	m.vm = G.NewTapeMachine(g, ring.VM(m.params...))
	return m
}

func (m *model) fit(ring *bridge.Ring, solver G.Solver) {
	for range ring.Epochs(epochs) {
		m.epoch(ring, solver)
	}
}

func (m *model) epoch(ring *bridge.Ring, solver G.Solver) {
	for b := range ring.Batches(samples / m.size) {
		m.learn(b, solver)
	}
}

func (m *model) learn(b int, solver G.Solver) {
	m.run(m.batch(b, nil))
	m.step(solver)
}

// batch returns the rows of batch b. They are in the given order, unless that is nil.
func (m *model) batch(b int, order []int) (values []float64) {
	for i := range m.size {
		row := b*m.size + i
		if order != nil {
			row = order[row]
		}
		values = append(values, waves(row*features, features)...)
	}
	return values
}

func (m *model) run(batch []float64) {
	check(G.Let(m.x, matrix(batch)))
	check(m.vm.RunAll())
}

func (m *model) step(solver G.Solver) {
	check(solver.Step(G.NodesToValueGrads(m.params)))
	m.vm.Reset()
	dawdle()
}

func (m *model) weights() []float64 {
	return slices.Concat(floats(m.params[0].Value()), floats(m.params[1].Value()))
}

func adam(rate float64) G.Solver { return G.NewAdamSolver(G.WithLearnRate(rate)) }

// drawn counts the calls of randomWeights.
var drawn int

func randomWeights() tensor.Tensor {
	drawn++
	first := 1000 * drawn
	if *forgets {
		first += 500
	}
	return matrix(waves(first, features*features))
}

// waves returns a part of a fixed sequence of numbers that look random.
func waves(first, count int) []float64 {
	values := make([]float64, count)
	for i := range values {
		n := float64(first + i)
		values[i] = math.Sin(n * n)
	}
	return values
}

func matrix(values []float64) tensor.Tensor {
	return tensor.New(tensor.WithShape(len(values)/features, features), tensor.WithBacking(values))
}

func floats(v G.Value) []float64 { return v.Data().([]float64) }
