package main

import (
	"fmt"
	"math"
	"math/rand"

	"github.com/ringrun/ringrun/elastic/safetensors/weights"
	bridge "github.com/ringrun/ringrun/gorgonia_bridge"
	G "gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

const (
	rows      = 240
	batchSize = 24
	batches   = rows / batchSize
	epochs    = 5
	features  = 4
	units     = 8
	rate      = 0.02
)

var (
	random = rand.New(rand.NewSource(1))
	inputs = normal(rows*features, 1)
)

// A design selects a variant of the model. The zero value has a mean squared error.
type design struct {
	prefix string                     // of the weights' names
	layer  func(*G.Node) *G.Node      // follows the hidden layer
	loss   func(errs *G.Node) *G.Node // reduces the errors of the rows
}

// A model is a regression with one hidden layer.
type model struct {
	graph  *G.ExprGraph
	x, y   *G.Node
	params G.Nodes
	vm     G.VM
}

func newModel(ring *bridge.Ring, d design) *model {
	m := newGraph(d)
	m.vm = G.NewTapeMachine(m.graph, ring.VM(m.params...))
	return m
}

// newGraph returns a model that has no machine yet.
func newGraph(d design) *model {
	g := G.NewGraph()
	x := G.NewMatrix(g, G.Float32, G.WithShape(batchSize, features), G.WithName("x"))
	y := G.NewMatrix(g, G.Float32, G.WithShape(batchSize, 1), G.WithName("y"))
	hidden := G.NodeFromAny(g, matrix(normal(features*units, 0.3), units), G.WithName(d.prefix+"hidden"))
	output := G.NodeFromAny(g, matrix(normal(units, 0.3), 1), G.WithName(d.prefix+"output"))

	h := G.Must(G.Tanh(G.Must(G.Mul(x, hidden))))
	if d.layer != nil {
		h = d.layer(h)
	}
	if d.loss == nil {
		d.loss = meanOfSquares
	}
	errs := G.Must(G.Sub(G.Must(G.Mul(h, output)), y))
	_, err := G.Grad(d.loss(errs), hidden, output)
	check(err)

	return &model{graph: g, x: x, y: y, params: G.Nodes{hidden, output}}
}

// fit trains on all epochs in order.
func (m *model) fit(ring *bridge.Ring, solver G.Solver) {
	for range ring.Epochs(epochs) {
		for b := range ring.Batches(batches) {
			m.learn(b, solver)
		}
	}
}

func (m *model) learn(b int, solver G.Solver) {
	m.run(m.batch(b, nil))
	m.step(solver)
}

// batch returns a copy of batch b. The rows are in the given order, unless that is nil.
func (m *model) batch(b int, order []int) (x, y []float32) {
	for i := range batchSize {
		row := b*batchSize + i
		if order != nil {
			row = order[row]
		}
		input := inputs[row*features:][:features]
		x = append(x, input...)
		y = append(y, target(input))
	}
	return x, y
}

func (m *model) run(x, y []float32) {
	check(G.Let(m.x, matrix(x, features)))
	check(G.Let(m.y, matrix(y, 1)))
	check(m.vm.RunAll())
}

func (m *model) step(solver G.Solver) {
	check(solver.Step(G.NodesToValueGrads(m.params)))
	m.vm.Reset()
}

// validate returns the loss on opposite targets, which rises as the model learns. So an early epoch is the best.
func (m *model) validate() float64 {
	hidden := m.params[0].Value().Data().([]float32)
	output := m.params[1].Value().Data().([]float32)

	var loss float64
	for row := range rows {
		input := inputs[row*features:][:features]
		miss := float64(target(input))
		for unit, weight := range output {
			var sum float32
			for i, x := range input {
				sum += x * hidden[i*units+unit]
			}
			miss += float64(weight) * math.Tanh(float64(sum))
		}
		loss += miss * miss / rows
	}

	fmt.Printf("validation loss %.4f\n", loss)
	return loss
}

func (m *model) save(ring *bridge.Ring, path string) {
	ring.Save(func() error {
		tensors, err := bridge.Weights(m.params)
		if err != nil {
			return err
		}
		return weights.Write(path, tensors)
	})
}

func sgd(options ...G.SolverOpt) G.Solver {
	return G.NewVanillaSolver(append(options, G.WithLearnRate(rate))...)
}

func meanOfSquares(errs *G.Node) *G.Node {
	return G.Must(G.Mean(G.Must(G.Square(errs))))
}

func sumOfSquares(errs *G.Node) *G.Node {
	return G.Must(G.Sum(G.Must(G.Square(errs))))
}

func target(input []float32) float32 {
	return input[0] - input[1] + input[2]*input[3]/2
}

func floats(v G.Value) []float32 { return v.Data().([]float32) }

func gradientOf(param *G.Node) []float32 {
	gradient, err := param.Grad()
	check(err)
	return floats(gradient)
}

// blend makes some values a weighted sum of themselves and others.
func blend(values, others []float32, kept, added float32) {
	for i, other := range others {
		values[i] = kept*values[i] + added*other
	}
}

func matrix(values []float32, columns int) *tensor.Dense {
	return tensor.New(tensor.WithShape(len(values)/columns, columns), tensor.WithBacking(values))
}

func normal(count int, deviation float64) []float32 {
	values := make([]float32, count)
	for i := range values {
		values[i] = float32(random.NormFloat64() * deviation)
	}
	return values
}

func setRate(s G.Solver, value float64) {
	G.WithLearnRate(value)(s)
}
