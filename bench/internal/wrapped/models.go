package main

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	G "gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

// models has the functions that add the layers to a model. Each returns the cost, and a solver for it.
var models = map[string]func(*model) (*G.Node, G.Solver){
	"shallow": onImages((*model).shallow),
	"mlp":     onImages((*model).perceptron),
	"convnet": onImages((*model).convnet),
	"normnet": onImages((*model).normnet),
	"vae":     onImages((*model).autoencoder),
	"lstm":    onImages((*model).lstm),
	"table":   onImages((*model).table),
	"gpt64":   gptOf(64, 8),
	"gpt192":  gptOf(192, 4),
	"gpt256":  gptOf(256, 4),

	"recommender": (*model).recommender,
	"wide":        onImages(stackOf(7, 4096)),  // 100 million weights
	"deep":        onImages(stackOf(2500, 16)), // 5,000 tensors
}

var modelNames = strings.Join(slices.Sorted(maps.Keys(models)), ", ")

type model struct {
	graph          *G.ExprGraph
	batch          int
	inputs, labels *G.Node
	weights        G.Nodes
	// scores is the output of a classifier.
	scores *G.Node

	// dataset returns the inputs and the labels of so many rows.
	dataset func(rows int) (inputs, labels *tensor.Dense)
	// multiplications counts those of the matrix products for one row, forwards and backwards. It is 0 if it is not known.
	multiplications int
}

func elementType() tensor.Dtype {
	if *isFloat32 {
		return G.Float32
	}
	return G.Float64
}

// number returns x with the element type of the model.
func number(x float64) any {
	if *isFloat32 {
		return float32(x)
	}
	return x
}

func constant(x float64) *G.Node { return G.NewConstant(number(x)) }

// onImages gives a model images and their classes, before it adds the layers.
func onImages(addLayers func(*model) (*G.Node, G.Solver)) func(*model) (*G.Node, G.Solver) {
	return func(m *model) (*G.Node, G.Solver) {
		m.dataset = pictures
		m.inputs = G.NewMatrix(m.graph, elementType(), G.WithShape(m.batch, pixels), G.WithName("images"))
		m.labels = G.NewMatrix(m.graph, elementType(), G.WithShape(m.batch, classes), G.WithName("labels"))
		return addLayers(m)
	}
}

func (m *model) shallow() (*G.Node, G.Solver) {
	return m.classify(G.Must(G.Rectify(m.dense(m.inputs, 128)))), adam(defaultRate, 1)
}

func (m *model) perceptron() (*G.Node, G.Solver) {
	x := G.Must(G.Rectify(m.dense(m.inputs, 300)))
	x = G.Must(G.Rectify(m.dense(x, 100)))
	return m.classify(x), rmsProp(0)
}

// stackOf returns a perceptron whose layers all have one width.
func stackOf(layers, width int) func(*model) (*G.Node, G.Solver) {
	return func(m *model) (*G.Node, G.Solver) {
		x := m.inputs
		for range layers {
			x = G.Must(G.Tanh(m.dense(x, width)))
		}
		return m.classify(x), adam(defaultRate, 1)
	}
}

// convnet has the sizes of the one among Gorgonia's examples.
func (m *model) convnet() (*G.Node, G.Solver) {
	x := G.Must(G.Reshape(m.inputs, tensor.Shape{m.batch, 1, side, side}))
	ones := []int{1, 1}
	for _, filters := range []int{32, 64, 128} {
		x = G.Must(G.Conv2d(x, m.weight(filters, x.Shape()[1], 3, 3), tensor.Shape{3, 3}, ones, ones, ones))
		x = G.Must(G.Rectify(x))
		x = G.Must(G.MaxPool2D(x, tensor.Shape{2, 2}, []int{0, 0}, []int{2, 2}))
		x = G.Must(G.Dropout(x, 0.2))
	}

	x = G.Must(G.Reshape(x, tensor.Shape{m.batch, x.Shape().TotalSize() / m.batch}))
	x = G.Must(G.Rectify(m.dense(x, 625)))
	x = G.Must(G.Dropout(x, 0.5))
	return m.classify(x), rmsProp(0)
}

// normnet is a convnet with batch norm after each convolution.
func (m *model) normnet() (*G.Node, G.Solver) {
	x := G.Must(G.Reshape(m.inputs, tensor.Shape{m.batch, 1, side, side}))
	ones := []int{1, 1}
	for _, filters := range []int{16, 32, 64} {
		x = G.Must(G.Conv2d(x, m.weight(filters, x.Shape()[1], 3, 3), tensor.Shape{3, 3}, ones, ones, ones))

		var err error
		x, _, _, _, err = G.BatchNorm(x, m.initialized(G.Ones(), 1, filters, 1, 1), m.initialized(G.Zeroes(), 1, filters, 1, 1), 0.1, 1e-5)
		check(err)
		x = G.Must(G.MaxPool2D(G.Must(G.Rectify(x)), tensor.Shape{2, 2}, []int{0, 0}, []int{2, 2}))
	}

	x = G.Must(G.Reshape(x, tensor.Shape{m.batch, x.Shape().TotalSize() / m.batch}))
	return m.classify(x), adam(defaultRate, 1)
}

// autoencoder is a variational one, whose decoder also gets the label.
func (m *model) autoencoder() (*G.Node, G.Solver) {
	const latent = 8
	x := G.Must(G.Rectify(m.dense(m.inputs, 256)))
	x = G.Must(G.Tanh(m.dense(x, 128)))
	mean, logDeviation := m.dense(x, latent), m.dense(x, latent)
	deviation := G.Must(G.Exp(logDeviation))

	noise := G.GaussianRandomNode(m.graph, elementType(), 0, 1, m.batch, latent)
	x = G.Must(G.Add(mean, G.Must(G.HadamardProd(deviation, noise))))
	x = G.Must(G.Tanh(G.Must(G.Add(m.dense(x, 128), m.dense(m.labels, 128)))))
	x = G.Must(G.Rectify(m.dense(x, 256)))
	x = G.Must(G.Sigmoid(m.dense(x, pixels)))

	misfit := G.Must(G.Square(G.Must(G.Sub(x, m.inputs))))
	squares := G.Must(G.Add(G.Must(G.Square(mean)), G.Must(G.Square(deviation))))
	divergence := G.Must(G.Sub(G.Must(G.Mul(squares, constant(0.5))), logDeviation))
	cost := G.Must(G.Add(G.Must(G.Mean(misfit)), G.Must(G.Mean(divergence))))
	return cost, adam(defaultRate, stepRows)
}

// classify adds the last layer, and returns its cross-entropy.
func (m *model) classify(x *G.Node) *G.Node {
	return m.crossEntropy(m.dense(x, classes))
}

func (m *model) crossEntropy(logits *G.Node) *G.Node {
	m.scores = G.Must(G.Log(G.Must(G.SoftMax(logits))))
	if *readsScores {
		G.Read(m.scores, new(G.Value))
	}
	return G.Must(G.Neg(G.Must(G.Mean(G.Must(G.HadamardProd(m.scores, m.labels))))))
}

func (m *model) dense(x *G.Node, width int) *G.Node {
	product := G.Must(G.Mul(x, m.weight(x.Shape()[1], width)))
	return G.Must(G.BroadcastAdd(product, m.weight(1, width), nil, []byte{0}))
}

func (m *model) weight(shape ...int) *G.Node { return m.initialized(G.GlorotN(1), shape...) }

func (m *model) initialized(init G.InitWFn, shape ...int) *G.Node {
	name := fmt.Sprint("w", len(m.weights))
	w := G.NewTensor(m.graph, elementType(), len(shape), G.WithShape(shape...), G.WithName(name), G.WithInit(init))
	m.weights = append(m.weights, w)
	return w
}
