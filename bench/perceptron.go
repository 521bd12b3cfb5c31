package bench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"gonum.org/v1/gonum/blas/gonum"
	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/elastic"
	bridge "github.com/ringrun/ringrun/gorgonia_bridge"
	"github.com/ringrun/ringrun/gorgonia_bridge/blas"
	"github.com/ringrun/ringrun/gorgonia_bridge/solver"
)

// A Perceptron is ringrun's side of "ringbench versus-torch". It trains a real multi-layer
// perceptron in Gorgonia, through the bridge, with one batch on each peer: ReLU between the layers,
// cross-entropy. Weights and batch are those of versus/torch_train.py. Filters or an Embedding
// before the layers make it a convolutional net or a language model.
type Perceptron struct {
	Widths []int         `json:"widths"`
	Batch  int           `json:"batch"`  // samples per peer
	Time   time.Duration `json:"time"`   // how long to measure
	Warmup int           `json:"warmup"` // steps
	Rate   float64       `json:"rate"`   // learning rate
	Gonum  bool          `json:"gonum"`  // use gonum's BLAS instead of ringrun's

	Filters   []int  `json:"filters"`   // channels of 3×3 convolutions, each with ReLU and 2×2 max pooling, on a square image
	Embedding int    `json:"embedding"` // its width; the input is then Widths[0] tokens, with the classes as vocabulary
	Solver    string `json:"solver"`    // one of Solvers; default: sgd
	Foreign   bool   `json:"foreign"`   // use Gorgonia's own solver, wrapped, instead of ringrun's

	// Layers makes it a transformer with an Embedding, which predicts a class for each token. Only Torch can train that.
	Layers int `json:"layers,omitempty"`
}

// WithDefaults returns p with defaults for Time, Warmup, Solver and Rate where they are zero.
func (p Perceptron) WithDefaults() Perceptron {
	p.Time = cmp.Or(p.Time, time.Second)
	p.Warmup = cmp.Or(p.Warmup, 10)
	p.Solver = cmp.Or(p.Solver, "sgd")
	p.Rate = cmp.Or(p.Rate, solvers[p.Solver].rate)
	return p
}

// TrainResult is the speed at which ringrun or PyTorch trained a Perceptron.
type TrainResult struct {
	Contest  string  `json:"contest,omitempty"` // what was trained, in words
	Peer     string  `json:"peer"`
	Size     int     `json:"np"`
	MedianMS float64 `json:"median_ms"`     // of a step
	P90MS    float64 `json:"p90_ms"`        // its 90th percentile
	PassMS   float64 `json:"pass_ms"`       // the median forward and backward pass
	PassP90  float64 `json:"pass_p90_ms"`   // its 90th percentile
	Rate     float64 `json:"samples_per_s"` // of all peers
	Loss     float64 `json:"loss"`          // mean over the peers, in the last step of the warm-up
	Steps    int     `json:"steps"`         // that were measured
}

// Run executes this peer's part of the training. All peers must call it; rank 0 reports.
func (p Perceptron) Run(g *elastic.Group, report func(Result)) error {
	p = p.WithDefaults()
	if _, ok := solvers[p.Solver]; !ok {
		return fmt.Errorf("bench: solver %q, expected one of %v", p.Solver, Solvers())
	}
	if p.Layers > 0 {
		return errors.New("bench: only PyTorch can train the transformer")
	}
	gorgonia.Use(blas.Implementation{})
	if p.Gonum {
		gorgonia.Use(gonum.Implementation{})
	}
	n, err := p.build()
	if err != nil {
		return err
	}
	if err := n.attach(g); err != nil {
		return err
	}
	defer n.vm.Close()
	if err := g.Sync(context.Background()); err != nil { // ends with the group
		return err
	}
	n.fill(g.Rank())
	return n.train(g, report)
}

// train warms up, measures, and reports on rank 0.
func (n *perceptron) train(g *elastic.Group, report func(Result)) error {
	for range n.Warmup {
		if _, err := n.step(); err != nil {
			return err
		}
	}
	loss := n.bridge.Metric("loss")
	t, err := n.measure()
	if err == nil && g.Rank() == 0 {
		report(Result{Train: n.result(g.Size(), loss, t)})
	}
	return err
}

func (p Perceptron) result(peers int, loss float64, t stepTimes) *TrainResult {
	r := &TrainResult{
		Peer: "ringrun", Size: peers, Loss: loss, Steps: len(t.steps),
		MedianMS: millis(quantile(t.steps, 0.5)), P90MS: millis(quantile(t.steps, 0.9)),
		PassMS: millis(quantile(t.passes, 0.5)), PassP90: millis(quantile(t.passes, 0.9)),
	}
	if p.Gonum {
		r.Peer = "ringrun-gonum"
	}
	r.Rate = ratio(float64(len(t.steps)*p.Batch*peers), t.wall.Seconds())
	return r
}

// perceptron is a Perceptron's graph and training state on one peer.
type perceptron struct {
	Perceptron
	graph      *gorgonia.ExprGraph
	params     gorgonia.Nodes
	input      batch
	y          []float32
	load       func()         // if not nil, changes the input before each step
	loss, late gorgonia.Value // late becomes 1 when Time has elapsed on this peer
	vm         gorgonia.VM
	bridge     *bridge.Bridge
	solver     gorgonia.Solver
}

func (p Perceptron) build() (*perceptron, error) {
	n := &perceptron{Perceptron: p, graph: gorgonia.NewGraph(), late: gorgonia.NewF64(0)}
	out, err := n.front()
	if err != nil {
		return nil, err
	}
	for i, width := range p.Widths[1:] {
		if i > 0 {
			if out, err = gorgonia.Rectify(out); err != nil {
				return nil, err
			}
		}
		if out, err = n.layer(out, i, width); err != nil {
			return nil, err
		}
	}
	n.y = make([]float32, p.Batch*p.classes())
	return n, n.cost(out, n.node("y", n.y, p.Batch, p.classes()))
}

func (p Perceptron) classes() int { return p.Widths[len(p.Widths)-1] }

func (n *perceptron) node(name string, memory any, shape ...int) *gorgonia.Node {
	t := tensor.New(tensor.WithShape(shape...), tensor.WithBacking(memory))
	return gorgonia.NodeFromAny(n.graph, t, gorgonia.WithName(name))
}

// param adds a parameter with pseudo-random values within ±scale/2; zeros if scale is 0.
func (n *perceptron) param(name string, seed int, scale float64, shape ...int) *gorgonia.Node {
	weights := make([]float32, tensor.Shape(shape).TotalSize())
	if scale > 0 {
		noise(weights, seed, float32(scale))
	}
	w := n.node(name, weights, shape...)
	n.params = append(n.params, w)
	return w
}

func (n *perceptron) layer(x *gorgonia.Node, i, width int) (*gorgonia.Node, error) {
	in := x.Shape()[1]
	xw, err := gorgonia.Mul(x, n.param(fmt.Sprint("w", i), i+1, math.Sqrt(24/float64(in)), in, width))
	if err != nil {
		return nil, err
	}
	return gorgonia.BroadcastAdd(xw, n.param(fmt.Sprint("b", i), 0, 0, 1, width), nil, []byte{0})
}

// cost adds the cross-entropy of the logits x and the one-hot labels y, and its gradients.
func (n *perceptron) cost(x, y *gorgonia.Node) error {
	logp, err := gorgonia.LogSoftMax(x)
	if err != nil {
		return err
	}
	hits, err := gorgonia.HadamardProd(y, logp)
	if err != nil {
		return err
	}
	return n.total(hits, -1/float32(n.Batch))
}

// total adds the loss, the sum of x times a factor, and its gradients.
func (n *perceptron) total(x *gorgonia.Node, by float32) error {
	sum, err := gorgonia.Sum(x)
	if err != nil {
		return err
	}
	loss, err := gorgonia.Mul(sum, gorgonia.NewConstant(by))
	if err != nil {
		return err
	}
	gorgonia.Read(loss, &n.loss)
	_, err = gorgonia.Grad(loss, n.params...)
	return err
}

// attach connects the graph to the group, and creates the VM and the solver.
func (n *perceptron) attach(g *elastic.Group) error {
	var err error
	n.bridge, err = bridge.Attach(g, n.params, bridge.Average("loss", &n.loss), bridge.Average("late", &n.late))
	if err != nil {
		return err
	}
	pruned, err := bridge.Pruned(n.graph, n.params)
	if err != nil {
		return err
	}
	n.vm = gorgonia.NewTapeMachine(n.graph, pruned, n.bridge.VM())
	n.solver = n.bridge.Solver(n.newSolver())
	return nil
}

// fill makes a peer's batch. The labels have nothing to do with the inputs: only
// the time of the computation matters.
func (n *perceptron) fill(rank int) {
	n.input.fill(100+rank, n.classes())
	clear(n.y)
	for row := range n.Batch {
		n.y[row*n.classes()+(row*7+rank)%n.classes()] = 1
	}
}

// noise fills x with numbers from -scale/2 to scale/2, the same on every machine.
func noise(x []float32, seed int, scale float32) {
	for i := range x {
		v := uint32(uint64(i)*2654435761 + uint64(seed)*40503 + 12345)
		v = v*69069 + 1
		x[i] = float32(float64(v)/(1<<32)-0.5) * scale
	}
}

// step trains one step, and returns the duration of its forward and backward pass.
func (n *perceptron) step() (pass time.Duration, err error) {
	if n.load != nil {
		n.load()
	}
	began := time.Now()
	if err := n.vm.RunAll(); err != nil {
		return 0, err
	}
	pass = time.Since(began)
	if err := n.solver.Step(gorgonia.NodesToValueGrads(n.params)); err != nil {
		return 0, err
	}
	n.vm.Reset()
	return pass, nil
}

// stepTimes holds the durations of the measured steps and of their passes.
type stepTimes struct {
	steps, passes []time.Duration
	wall          time.Duration
}

// measure trains until Time has elapsed on any peer. The flag "late" is averaged over the
// peers, so all stop after the same step.
func (n *perceptron) measure() (t stepTimes, err error) {
	began := time.Now()
	for last := began; n.bridge.Metric("late") == 0; {
		if time.Since(began) > n.Time {
			n.late = gorgonia.NewF64(1)
		}
		pass, err := n.step()
		if err != nil {
			return t, err
		}
		now := time.Now()
		t.steps, t.passes = append(t.steps, now.Sub(last)), append(t.passes, pass)
		last = now
	}
	t.wall = time.Since(began)
	return t, nil
}

// solvers maps each solver's name to its default learning rate and to its constructors in ringrun and Gorgonia.
var solvers = map[string]struct {
	rate    float64
	ours    func(...solver.Option) *solver.Solver
	foreign func(rate float64) gorgonia.Solver
}{
	"sgd": {0.05, solver.NewSGD, func(rate float64) gorgonia.Solver {
		return gorgonia.NewVanillaSolver(gorgonia.WithLearnRate(rate))
	}},
	"momentum": {0.01, solver.NewMomentum, func(rate float64) gorgonia.Solver {
		return gorgonia.NewMomentum(gorgonia.WithLearnRate(rate), gorgonia.WithMomentum(0.9))
	}},
	"rmsprop": {0.0001, solver.NewRMSProp, func(rate float64) gorgonia.Solver {
		return gorgonia.NewRMSPropSolver(gorgonia.WithLearnRate(rate))
	}},
	"adam": {0.0003, solver.NewAdam, func(rate float64) gorgonia.Solver {
		return gorgonia.NewAdamSolver(gorgonia.WithLearnRate(rate))
	}},
	"adamw": {0.0003, solver.NewAdamW, func(rate float64) gorgonia.Solver { // Gorgonia has none
		return solver.NewAdamW(solver.WithLearnRate(rate))
	}},
}

// Solvers returns the valid values of Perceptron.Solver. They match PyTorch's, except that
// PyTorch's rmsprop adds eps outside the square root.
func Solvers() []string { return slices.Sorted(maps.Keys(solvers)) }

func (p Perceptron) newSolver() gorgonia.Solver {
	s := solvers[p.Solver]
	if p.Foreign {
		return s.foreign(p.Rate)
	}
	return s.ours(solver.WithLearnRate(p.Rate))
}

// batch holds a Perceptron's input: floats, or token indices for an embedding.
type batch struct {
	numbers []float32
	symbols []int
}

func (in batch) fill(seed, symbols int) {
	if in.symbols == nil {
		noise(in.numbers, seed, 1)
		return
	}
	at := make([]float32, len(in.symbols))
	noise(at, seed, 1)
	for i, x := range at {
		in.symbols[i] = min(int((x+0.5)*float32(symbols)), symbols-1)
	}
}

// front adds the input node and any embedding or convolutions, and returns the input of the dense layers.
func (n *perceptron) front() (*gorgonia.Node, error) {
	rows, width := n.Batch, n.Widths[0]
	if n.Embedding > 0 {
		n.input.symbols = make([]int, rows*width)
		table := n.param("embedding", 90, math.Sqrt(12), n.classes(), n.Embedding)
		out, err := gorgonia.ByIndices(table, n.node("x", n.input.symbols, rows*width), 0)
		if err != nil {
			return nil, err
		}
		return gorgonia.Reshape(out, tensor.Shape{rows, width * n.Embedding})
	}
	n.input.numbers = make([]float32, rows*width)
	if len(n.Filters) == 0 {
		return n.node("x", n.input.numbers, rows, width), nil
	}
	side := int(math.Sqrt(float64(width)))
	if side*side != width {
		return nil, fmt.Errorf("bench: %d pixels do not form a square image", width)
	}
	out := n.node("x", n.input.numbers, rows, 1, side, side)
	var err error
	for i, filters := range n.Filters {
		if out, err = n.convolution(out, i, filters); err != nil {
			return nil, err
		}
	}
	return gorgonia.Reshape(out, tensor.Shape{rows, out.Shape().TotalSize() / rows})
}

// convolution adds 3×3 filters with a bias each, ReLU and 2×2 max pooling.
func (n *perceptron) convolution(x *gorgonia.Node, i, filters int) (*gorgonia.Node, error) {
	in := x.Shape()[1]
	w := n.param(fmt.Sprint("wc", i), 50+i, math.Sqrt(24/float64(9*in)), filters, in, 3, 3)
	b := n.param(fmt.Sprint("bc", i), 0, 0, 1, filters, 1, 1)
	x, err := blas.Conv2d(x, w, tensor.Shape{3, 3}, []int{1, 1}, []int{1, 1}, []int{1, 1})
	if err != nil {
		return nil, err
	}
	if x, err = gorgonia.BroadcastAdd(x, b, nil, []byte{0, 2, 3}); err != nil {
		return nil, err
	}
	if x, err = gorgonia.Rectify(x); err != nil {
		return nil, err
	}
	return blas.MaxPool2D(x, tensor.Shape{2, 2}, []int{0, 0}, []int{2, 2})
}
