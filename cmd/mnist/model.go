package main

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/cmd/internal/example"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/gorgonia_bridge/blas"
)

// A model is the digit classifier as a Gorgonia graph: the layers of its shape, with ReLU between them.
type model struct {
	example.Classifier
	shape  shape
	rng    *rand.Rand
	x, y   *gorgonia.Node // rows×784 (or rows×1×28×28) pixels, rows×10 one-hot labels
	xs, ys []float32      // their memory
}

// A shape says how a model is built: hidden dense layers, and before them, for a
// convolutional net, layers of 3×3 filters, each followed by 2×2 max pooling.
type shape struct {
	channels []int
	hidden   []int
}

// convChannels are the filters of -model conv.
var convChannels = []int{8, 16}

// denseWeights returns how many parameters the dense layers have.
func (s shape) denseWeights() (n uint64) {
	in := uint64(s.inputs())
	for _, out := range append(slices.Clone(s.hidden), classes) {
		n += (in + 1) * uint64(out)
		in = uint64(out)
	}
	return n
}

// newModel builds the graph, with gradients if it is to be trained. The same seed
// makes the same weights.
func newModel(rows int, s shape, seed uint64, trained bool) (*model, error) {
	m := &model{shape: s, rng: rand.New(rand.NewPCG(seed, 'w'))}
	return m, m.Build(rows, trained, m.layers)
}

func (m *model) layers() (logits, labels *gorgonia.Node, err error) {
	m.xs, m.ys = make([]float32, m.Rows*imageBytes), make([]float32, m.Rows*classes)
	m.y = m.Input("y", m.ys, m.Rows, classes)
	out, err := m.features()
	for i, n := range append(slices.Clone(m.shape.hidden), classes) {
		if i > 0 && err == nil {
			out, err = gorgonia.Rectify(out)
		}
		if err == nil {
			out, err = m.Dense(out, fmt.Sprint(i), n, he(m.rng, out.Shape()[1]), example.Zeros)
		}
	}
	return out, m.y, err
}

// he returns He initialization for a layer with in inputs: normal, with variance 2/in.
func he(rng *rand.Rand, in int) example.Initial { return example.Normal(rng, math.Sqrt(2/float64(in))) }

// features adds the input node and any convolutions, and returns the input of the dense layers.
func (m *model) features() (*gorgonia.Node, error) {
	if len(m.shape.channels) == 0 {
		m.x = m.Input("x", m.xs, m.Rows, imageBytes)
		return m.x, nil
	}
	m.x = m.Input("x", m.xs, m.Rows, 1, side, side)
	out := m.x
	var err error
	for i, n := range m.shape.channels {
		if out, err = m.convolution(out, fmt.Sprint("c", i), n); err != nil {
			return nil, err
		}
	}
	return gorgonia.Reshape(out, tensor.Shape{m.Rows, out.Shape().TotalSize() / m.Rows})
}

// convolution adds 3×3 filters with a bias each, ReLU and 2×2 max pooling.
func (m *model) convolution(x *gorgonia.Node, name string, filters int) (*gorgonia.Node, error) {
	in := x.Shape()[1]
	w := m.Param("w"+name, he(m.rng, in*9), filters, in, 3, 3)
	b := m.Param("b"+name, example.Zeros, 1, filters, 1, 1)
	x, err := blas.Conv2d(x, w, tensor.Shape{3, 3}, []int{1, 1}, []int{1, 1}, []int{1, 1})
	if err != nil {
		return nil, err
	}
	if x, err = blas.AddRectify(x, b); err != nil {
		return nil, err
	}
	return blas.MaxPool2D(x, tensor.Shape{2, 2}, []int{0, 0}, []int{2, 2})
}

// accuracy returns the share of the samples that a model with these parameters
// gets right. The peers of g, if it is not nil, divide the work.
func accuracy(ctx context.Context, g *elastic.Group, params gorgonia.Nodes, sh shape, s *samples, set string) (float64, error) {
	m := &model{shape: sh}
	if err := m.BuildEvaluation(min(s.count(), evaluatedRows), params, m.layers); err != nil {
		return 0, err
	}
	m.Start(gorgonia.WithEngine(blas.Engine{}))
	defer m.VM.Close()

	return example.MeanScore(ctx, g, elastic.Samples{Count: s.count(), Batch: m.Rows, Set: set}, func(numbers []int) (float64, error) {
		right := 0.0
		err := m.classifyBatch(s, numbers, func(i int, logp []float32) {
			if best(logp) == int(s.labels[i]) {
				right++
			}
		})
		return right, err
	})
}

// evaluatedRows is the batch size for testing and predicting.
const evaluatedRows = 250

// countRight returns how many samples the model gets right, and example.ErrNotFinite if it computes no
// numbers for one.
func (m *model) countRight(s *samples) (n int, err error) {
	var notFinite error
	err = m.classify(s, func(i int, logp []float32) {
		switch best(logp) {
		case int(s.labels[i]):
			n++
		case -1:
			notFinite = example.ErrNotFinite
		}
	})
	return n, cmp.Or(err, notFinite)
}

// best returns the digit that is most probable, or -1 if there is a NaN.
func best(logp []float32) int { return slices.Index(logp, slices.Max(logp)) }

// classify calls f for each sample, with the log-probability of each digit.
func (m *model) classify(s *samples, f func(i int, logp []float32)) error {
	for lo := 0; lo < s.count(); lo += m.Rows {
		if err := m.classifyBatch(s, sequence(lo, min(lo+m.Rows, s.count())), f); err != nil {
			return err
		}
	}
	return nil
}

// classifyBatch is classify for at most m.Rows samples.
func (m *model) classifyBatch(s *samples, numbers []int, f func(i int, logp []float32)) error {
	s.fill(m.xs, m.ys, numbers)
	if err := m.VM.RunAll(); err != nil {
		return err
	}
	logp := m.LogP.Data().([]float32)
	for row, i := range numbers {
		f(i, logp[row*classes:][:classes])
	}
	m.VM.Reset()
	return nil
}

func sequence(lo, hi int) []int {
	s := make([]int, hi-lo)
	for i := range s {
		s[i] = lo + i
	}
	return s
}
