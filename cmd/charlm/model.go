package main

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"

	"github.com/ringrun/ringrun/cmd/internal/example"
	"github.com/ringrun/ringrun/elastic"
	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

// A model predicts the next character, as in Bengio et al. (2003): the concatenated embeddings of the
// preceding characters go through hidden layers with ReLU into a softmax over all symbols.
type model struct {
	example.Classifier
	shape shape
	rng   *rand.Rand
	xs    []int     // backs the input node: rows×context symbols
	ys    []float32 // backs the one-hot labels: rows×symbols
}

// A shape holds a model's dimensions.
type shape struct {
	context, embedding, hidden int
	deeper                     int // hidden layers after the first
	symbols                    int
	sum                        uint32 // CRC-32 of the text
}

// newModel builds the graph, with gradients if it is to be trained. The same seed
// makes the same weights.
func newModel(rows int, s shape, seed uint64, trained bool) (*model, error) {
	m := &model{shape: s, rng: rand.New(rand.NewPCG(seed, 'c'))}
	return m, m.Build(rows, trained, m.layers)
}

func (m *model) layers() (logits, labels *gorgonia.Node, err error) {
	return m.addLayers(nil, 0, m.shape.layers())
}

// addLayers adds the dense layers from lo up to hi, with the input x. The embedding comes with layer 0, and the
// labels with the last one.
func (m *model) addLayers(x *gorgonia.Node, lo, hi int) (out, labels *gorgonia.Node, err error) {
	s := m.shape
	m.xs, m.ys = make([]int, m.Rows*s.context), make([]float32, m.Rows*s.symbols)
	if out = x; lo == 0 {
		x := m.Input("x", m.xs, len(m.xs))
		out, err = gorgonia.ByIndices(m.Param(s.table(), example.Normal(m.rng, 1), s.symbols, s.embedding), x, 0)
		if err == nil {
			out, err = gorgonia.Reshape(out, tensor.Shape{m.Rows, s.context * s.embedding})
		}
	}
	for i := lo; i < min(hi, s.layers()-1) && err == nil; i++ {
		if out, err = m.layer(out, hiddenName(i), s.hidden, math.Sqrt2); err == nil {
			out, err = gorgonia.Rectify(out)
		}
	}
	if err == nil && hi == s.layers() {
		labels = m.Input("y", m.ys, m.Rows, s.symbols)
		out, err = m.layer(out, "1", s.symbols, 1)
	}
	return out, labels, err
}

// layers counts the dense layers, with the output layer.
func (s shape) layers() int { return 2 + s.deeper }

// hiddenName names hidden layer i: 0, 2, 3, … The output layer is 1.
func hiddenName(i int) string { return fmt.Sprint(i + min(i, 1)) }

// table names the parameter with the embeddings. The name has the checksum of the text, so that a peer
// with another text is refused.
func (s shape) table() string { return fmt.Sprintf("embedding of text %08x", s.sum) }

func (m *model) layer(x *gorgonia.Node, name string, out int, gain float64) (*gorgonia.Node, error) {
	return m.Dense(x, name, out, example.Normal(m.rng, gain/math.Sqrt(float64(x.Shape()[1]))), example.Normal(m.rng, 0))
}

// clone returns a model for evaluation, with the same parameters in a graph of its own. The caller closes
// its VM.
func (m *model) clone(rows int) (*model, error) {
	c, err := newModel(rows, m.shape, 0, false)
	if err != nil {
		return nil, err
	}
	c.StartWith(m.Params)
	return c, nil
}

// bits returns how many bits per character the model needs for a text. The peers of g, if it is not nil, divide the work.
func (m *model) bits(ctx context.Context, g *elastic.Group, symbols []byte) (float64, error) {
	const rows = 256
	m, err := m.clone(rows)
	if err != nil {
		return 0, err
	}
	defer m.VM.Close()

	windows := elastic.Samples{Count: len(symbols) - m.shape.context, Batch: rows}
	nats, err := example.MeanScore(ctx, g, windows, func(numbers []int) (float64, error) {
		defer m.VM.Reset()
		m.shape.fill(symbols, m.xs, m.ys, numbers)
		if err := m.VM.RunAll(); err != nil {
			return 0, err
		}
		return float64(m.Loss.Data().(float32)) * rows, nil
	})
	return nats / math.Ln2, err
}

// generate samples n symbols from the model. The prompt is the first context symbols of
// beginning, and is included in the result.
func (m *model) generate(beginning []byte, n int, rng *rand.Rand) ([]byte, error) {
	m, err := m.clone(1)
	if err != nil {
		return nil, err
	}
	defer m.VM.Close()
	symbols := append([]byte(nil), beginning[:m.shape.context]...)
	for range n {
		m.shape.fill(append(symbols, 0), m.xs, m.ys, []int{len(symbols) - m.shape.context})
		if err := m.VM.RunAll(); err != nil {
			return nil, err
		}
		symbols = append(symbols, draw(m.LogP.Data().([]float32), rng))
		m.VM.Reset()
	}
	return symbols, nil
}

// draw samples an index, given the log-probability of each.
func draw(logp []float32, rng *rand.Rand) byte {
	at := rng.Float64()
	for i, l := range logp {
		if at -= math.Exp(float64(l)); at < 0 {
			return byte(i)
		}
	}
	return byte(len(logp) - 1)
}
