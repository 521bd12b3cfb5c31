package example

import (
	"fmt"
	"io"
	"math/rand/v2"
	"sync"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/elastic/safetensors/weights"
	bridge "github.com/ringrun/ringrun/gorgonia_bridge"
	"github.com/ringrun/ringrun/gorgonia_bridge/blas"
)

// A Classifier is a graph that ends in softmax and cross-entropy; the models of the examples embed one and
// add their layers to it. Shapes in Gorgonia are static, so a graph takes a fixed number of rows; see Refit.
type Classifier struct {
	Params gorgonia.Nodes
	LogP   gorgonia.Value // after a run: rows×classes log-probabilities
	Loss   gorgonia.Value // after a run: the sum over the rows, in nats, divided by the shard size
	VM     gorgonia.VM
	Rows   int

	graph   *gorgonia.ExprGraph
	layers  func() (logits, labels *gorgonia.Node, err error)
	shard   int // the shard size: the rows of the first graph
	trained bool
	weights map[string][]float32 // the memory of Params, by name
}

// building is held while a graph is made: Gorgonia's graphs share some nodes and
// counters.
var building sync.Mutex

// Build builds the first graph: the nodes that layers adds, the loss, and, if trained is set, the gradients.
func (c *Classifier) Build(rows int, trained bool, layers func() (logits, labels *gorgonia.Node, err error)) error {
	c.layers, c.shard, c.trained, c.weights = layers, rows, trained, map[string][]float32{}
	return c.Resize(rows)
}

// BuildPart is Build for some of the layers of whole, whose weights it shares. If layers returns no labels the graph
// gets no loss, and layers adds the gradients itself.
func (c *Classifier) BuildPart(whole *Classifier, layers func() (logits, labels *gorgonia.Node, err error)) error {
	c.layers, c.shard, c.trained, c.weights = layers, whole.shard, true, whole.weights
	return c.Resize(whole.shard)
}

// BuildEvaluation is Build for a graph without gradients, which shares the parameters of another graph.
func (c *Classifier) BuildEvaluation(rows int, params gorgonia.Nodes, layers func() (logits, labels *gorgonia.Node, err error)) error {
	c.layers = layers
	c.shard = rows
	c.weights = map[string][]float32{}
	for _, p := range params {
		c.weights[p.Name()] = p.Value().Data().([]float32)
	}
	return c.Resize(rows)
}

// Resize builds the graph again, for another number of rows, with the same weights.
func (c *Classifier) Resize(rows int) error {
	building.Lock()
	defer building.Unlock()
	c.graph, c.Params, c.Rows = gorgonia.NewGraph(), nil, rows
	logits, labels, err := c.layers()
	if err != nil || labels == nil {
		return err
	}
	return c.cost(logits, labels)
}

// Refit is Resize during training: it also rebinds the bridge and replaces the VM. It lets a peer
// process all its samples of a step in one pass instead of one pass per shard.
func (c *Classifier) Refit(b *bridge.Bridge, rows int) error {
	if err := c.Resize(rows); err != nil {
		return err
	}
	if err := b.Rebind(c.Params); err != nil {
		return err
	}
	c.VM.Close()
	c.Start(b.VM())
	return nil
}

// Start makes the VM, which the caller closes.
func (c *Classifier) Start(opts ...gorgonia.VMOpt) {
	building.Lock()
	defer building.Unlock()
	c.VM = gorgonia.NewTapeMachine(c.graph, opts...)
}

// StartWith makes a VM for evaluation, with a copy of the parameters of another graph: two VMs on one
// graph would disturb each other.
func (c *Classifier) StartWith(params gorgonia.Nodes) {
	for i, p := range params {
		copy(c.Params[i].Value().Data().([]float32), p.Value().Data().([]float32))
	}
	c.Start(gorgonia.WithEngine(blas.Engine{}))
}

// Read loads the parameters from a safetensors file, for inference. It prints any doubts about the file to stderr.
func (c *Classifier) Read(path string, stderr io.Writer, opts ...weights.Option) error {
	all, err := bridge.Weights(c.Params)
	if err != nil {
		return err
	}

	found, err := weights.Read(path, all, opts...)
	for _, doubt := range found.Doubts {
		fmt.Fprintf(stderr, "%s: %s\n", path, doubt)
	}
	return err
}

// Input adds a node backed by memory, a slice that the caller fills.
func (c *Classifier) Input(name string, memory any, shape ...int) *gorgonia.Node {
	t := tensor.New(tensor.WithShape(shape...), tensor.WithBacking(memory))
	return gorgonia.NodeFromAny(c.graph, t, gorgonia.WithName(name))
}

// An Initial returns the n initial weights of a parameter.
type Initial func(n int) []float32

// Zeros is the Initial for biases.
func Zeros(n int) []float32 { return make([]float32, n) }

// Normal returns an Initial that draws from a normal distribution with standard deviation sigma.
func Normal(rng *rand.Rand, sigma float64) Initial {
	return func(n int) []float32 {
		weights := make([]float32, n)
		for i := range weights {
			weights[i] = float32(sigma * rng.NormFloat64())
		}
		return weights
	}
}

// Param adds a parameter. initial is used for the first graph only; after Resize the weights are kept.
func (c *Classifier) Param(name string, initial Initial, shape ...int) *gorgonia.Node {
	if c.weights[name] == nil {
		c.weights[name] = initial(tensor.Shape(shape).TotalSize())
	}
	n := c.Input(name, c.weights[name], shape...)
	c.Params = append(c.Params, n)
	return n
}

// Dense adds x·w+b.
func (c *Classifier) Dense(x *gorgonia.Node, name string, out int, weights, biases Initial) (*gorgonia.Node, error) {
	w := c.Param("w"+name, weights, x.Shape()[1], out)
	b := c.Param("b"+name, biases, 1, out)
	xw, err := gorgonia.Mul(x, w)
	if err != nil {
		return nil, err
	}
	return gorgonia.BroadcastAdd(xw, b, nil, []byte{0})
}

// cost adds the cross-entropy -Σ y·log softmax(x) / shard. Rows without a label add
// nothing.
func (c *Classifier) cost(x, y *gorgonia.Node) error {
	logp, err := gorgonia.LogSoftMax(x)
	if err != nil {
		return err
	}
	gorgonia.Read(logp, &c.LogP)
	hits, err := gorgonia.HadamardProd(y, logp)
	if err != nil {
		return err
	}
	sum, err := gorgonia.Sum(hits)
	if err != nil {
		return err
	}
	loss, err := gorgonia.Mul(sum, gorgonia.NewConstant(-1/float32(c.shard)))
	if err != nil {
		return err
	}
	gorgonia.Read(loss, &c.Loss)
	if c.trained {
		_, err = gorgonia.Grad(loss, c.Params...)
	}
	return err
}

// KeepZeros keeps a pruned model pruned: weights that are zero now get no gradient, so the others learn
// to do without them. All peers call it, after they have read the same file.
func (c *Classifier) KeepZeros(b *bridge.Bridge) {
	zeros := make([][]int, len(c.Params))
	pruned := false
	for i, p := range c.Params {
		if p.Shape()[0] == 1 {
			continue // a bias
		}
		for at, w := range p.Value().Data().([]float32) {
			if w == 0 {
				zeros[i] = append(zeros[i], at)
				pruned = true
			}
		}
	}
	if !pruned {
		return
	}
	b.Adjust(func() error {
		for i, p := range c.Params { // Refit replaces the nodes
			g, err := p.Grad()
			if err != nil {
				return fmt.Errorf("the gradient of %s: %w", p.Name(), err)
			}
			gradient := g.Data().([]float32)
			for _, at := range zeros[i] {
				gradient[at] = 0
			}
		}
		return nil
	})
}
