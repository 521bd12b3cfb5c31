package loops

import (
	"fmt"
	"math"
	"sync"

	G "gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

// A network is a graph with the model in it.
type network struct {
	graph   *G.ExprGraph
	vm      G.VM
	x, y    *G.Node
	weights G.Nodes
	norms   []*G.BatchNormOp

	hidden, prediction, cost *G.Node
	// differentiated are the weights that have gradients.
	differentiated G.Nodes

	// These belong to habits of the training graph, and may be nil.
	targets, averages                  G.Nodes
	goal, temperature, carried         *G.Node
	importance, critic                 *G.Node
	hiddenValue, stateValue, predicted G.Value
}

// graphBuilding serializes the construction of graphs: Gorgonia's type inference is not safe for concurrent use.
var graphBuilding sync.Mutex

// A weightSource adds the next weight to a graph.
type weightSource func(n *network, shape ...int) *G.Node

// trainedWeights is the source of the training graph.
func (p *program) trainedWeights(n *network, shape ...int) *G.Node {
	return p.variable(n.graph, fmt.Sprint("w", len(n.weights)), func() G.Value {
		if len(shape) == 0 {
			return p.scalar(1 + p.initial.Float64()/4)
		}
		inputs := tensor.Shape(shape).TotalSize() / shape[len(shape)-1]
		return p.randomTensor(p.initial, 1/math.Sqrt(float64(inputs)), shape...)
	})
}

// sharedWeights have the tensors of the training graph, and copiedWeights their values.
func (p *program) sharedWeights(n *network, _ ...int) *G.Node {
	return p.node(n.graph, fmt.Sprint("w", len(n.weights)), p.net.weights[len(n.weights)].Value())
}

func (p *program) copiedWeights(n *network, _ ...int) *G.Node {
	return p.node(n.graph, fmt.Sprint("w", len(n.weights)), cloneOf(p.net.weights[len(n.weights)].Value()))
}

// variable adds a node with the value that its name has in the last training graph, or else with a first one.
func (p *program) variable(g *G.ExprGraph, name string, first func() G.Value) *G.Node {
	if last := p.variables[name]; last != nil {
		first = last.Value
	}
	p.variables[name] = p.node(g, name, first())
	return p.variables[name]
}

func (p *program) node(g *G.ExprGraph, name string, value G.Value) *G.Node {
	if _, isScalar := value.(G.Scalar); isScalar {
		return G.NewScalar(g, p.dtype(), G.WithName(name), G.WithValue(value))
	}
	if p.has("names", "none") && name[0] == 'w' {
		return G.NodeFromAny(g, value)
	}
	return G.NodeFromAny(g, value, G.WithName(name))
}

func (p *program) input(g *G.ExprGraph, name string, shape ...int) *G.Node {
	if p.has("feeding", "in place") {
		return G.NodeFromAny(g, p.zeros(shape...), G.WithName(name))
	}
	return G.NewTensor(g, p.dtype(), len(shape), G.WithShape(shape...), G.WithName(name))
}

func (p *program) constant(x float64) *G.Node { return G.NewConstant(p.scalar(x).Data()) }

// newNetwork builds the model for some rows, up to its prediction. The caller holds graphBuilding.
func (p *program) newNetwork(rows int, source weightSource) *network {
	n := &network{graph: G.NewGraph()}
	n.x = p.input(n.graph, "x", rows, features)
	weight := func(shape ...int) *G.Node {
		n.weights = append(n.weights, source(n, shape...))
		return n.weights[len(n.weights)-1]
	}

	h := p.firstLayer(n.x, weight)
	if !p.has("norm", "none") {
		h = p.normalize(n, h, weight)
	}
	h = G.Must(G.Tanh(h))
	if h.Dims() == 4 {
		h = G.Must(G.Reshape(h, tensor.Shape{rows, h.Shape().TotalSize() / rows}))
	}
	if p.has("dropout", "half") {
		h = G.Must(G.Dropout(h, 0.5))
	}

	width := 5
	if p.has("model", "wide") {
		width = 257
	}
	h = G.Must(G.Mul(h, weight(h.Shape()[1], width)))
	if p.has("norm", "two layers") {
		h = p.normalize(n, h, weight)
	}
	n.hidden = G.Must(G.Tanh(h))

	n.prediction = G.Must(G.BroadcastAdd(G.Must(G.Mul(n.hidden, weight(width, outputs))), weight(1, outputs), nil, []byte{0}))
	return n
}

func (p *program) firstLayer(x *G.Node, weight func(...int) *G.Node) *G.Node {
	switch p.Habits["model"] {
	case "convnet":
		images := G.Must(G.Reshape(x, tensor.Shape{x.Shape()[0], 1, 4, 4}))
		return G.Must(G.Conv2d(images, weight(3, 1, 3, 3), tensor.Shape{3, 3}, []int{0, 0}, []int{1, 1}, []int{1, 1}))

	case "pooled context":
		positions := G.Must(G.Add(G.Must(G.HadamardProd(weight(3, features), weight(3, features))), weight(3, features)))
		context := G.Must(G.Reshape(G.Must(G.Mean(positions, 0)), tensor.Shape{1, features}))
		x = G.Must(G.Tanh(G.Must(G.BroadcastAdd(x, context, nil, []byte{0}))))

	case "scalar gain":
		return G.Must(G.Mul(G.Must(G.Mul(x, weight(features, 6))), weight()))

	case "many features": // between hosts, the factors of the next layer's gradient are gathered
		return G.Must(G.Mul(G.Must(G.Tanh(G.Must(G.Mul(x, weight(features, 400))))), weight(400, 12)))

	case "wide": // the gradient of the next layer is sent in several pieces, or computed by each peer
		return G.Must(G.Mul(x, weight(features, 131)))
	}
	return G.Must(G.Mul(x, weight(features, 6)))
}

func (p *program) normalize(n *network, h *G.Node, weight func(...int) *G.Node) *G.Node {
	shape := []int{1, h.Shape()[1], 1, 1}[:h.Dims()]
	scale, bias := weight(shape...), weight(shape...)
	apply := func(h *G.Node) *G.Node {
		out, _, _, op, err := G.BatchNorm(h, scale, bias, 0.3, 1e-3)
		check(err)
		n.norms = append(n.norms, op)
		return out
	}
	if !p.has("norm", "ghost") {
		return apply(h)
	}

	// Each half of the rows has its own statistics.
	rows := h.Shape()[0]
	first, second := G.Must(G.Slice(h, G.S(0, rows/2))), G.Must(G.Slice(h, G.S(rows/2, rows)))
	return G.Must(G.Concat(0, apply(first), apply(second)))
}

// newEvaluation builds the model with a loss, and a machine without gradients.
func (p *program) newEvaluation(rows int, source weightSource) *network {
	graphBuilding.Lock()
	n := p.newNetwork(rows, source)
	n.y = p.input(n.graph, "y", rows, outputs)
	n.cost = G.Must(G.Mean(G.Must(G.Square(G.Must(G.Sub(n.y, n.prediction))))))
	G.Read(n.prediction, &n.predicted)
	graphBuilding.Unlock()

	n.vm = p.machine(n.graph, nil, G.EvalMode())
	return n
}

func (p *program) newTrainingNetwork(rows int) *network {
	graphBuilding.Lock()
	defer graphBuilding.Unlock()

	n := p.newNetwork(rows, p.trainedWeights)
	n.y = p.input(n.graph, "y", rows, outputs)
	n.cost = p.newCost(n, p.newResidual(n))
	if p.has("average", "in the graph") {
		n.averages = p.copiesIn(n.graph, "average", n.weights)
	}
	if p.has("feeding", "all data in the graph") {
		p.feed(n, p.data, 0)
	}

	n.differentiated = n.weights
	if p.isFrozen && !p.has("steps", "thawed by another solver") {
		n.differentiated = lastLayer(n.weights)
	}
	if p.has("building", "a Lisp machine for each batch") {
		return n
	}

	G.Read(n.cost, &p.loss)
	// Gorgonia overwrites the prediction, and in front of a critic it is a hidden layer.
	if p.isPlain() || p.has("machine", "plain") || p.has("steps", "with a critic") {
		G.Read(n.prediction, &n.predicted)
	}
	if p.has("held", "hidden values, by Read") {
		G.Read(n.hidden, &n.hiddenValue)
	}
	wanted := n.differentiated
	if p.has("model", "table outside the graph") {
		wanted = append(G.Nodes{n.x}, wanted...)
	}
	_, err := G.Grad(n.cost, wanted...)
	check(err)
	return n
}

// predictions returns those of the last pass.
func (n *network) predictions() G.Value {
	if n.predicted != nil {
		return cloneOf(n.predicted)
	}
	return n.prediction.Value()
}

// newResidual returns the error of the prediction, with what some habits add to it.
func (p *program) newResidual(n *network) *G.Node {
	rows := n.x.Shape()[0]
	residual := G.Must(G.Sub(n.prediction, n.y))
	if !p.has("temperature", "none") {
		n.temperature = p.variable(n.graph, "temperature", func() G.Value { return p.scalar(1) })
		residual = G.Must(G.Mul(residual, n.temperature))
	}
	if !p.has("recurrence", "none") {
		n.carried = p.variable(n.graph, "carried", func() G.Value { return p.zeros(rows, outputs) })
		residual = G.Must(G.Add(residual, n.carried))
		G.Read(G.Must(G.Tanh(n.prediction)), &n.stateValue)
	}

	switch p.Habits["target"] {
	case "in the graph":
		n.targets = p.copiesIn(n.graph, "target", lastLayer(n.weights))
		n.goal = G.Must(G.BroadcastAdd(G.Must(G.Mul(n.hidden, n.targets[0])), n.targets[1], nil, []byte{0}))
	case "in another graph":
		n.goal = p.input(n.graph, "goal", rows, outputs)
	}
	if n.goal != nil {
		residual = G.Must(G.Sub(residual, G.Must(G.Mul(n.goal, p.constant(0.5)))))
	}
	return residual
}

func (p *program) newCost(n *network, residual *G.Node) *G.Node {
	squares := G.Must(G.Square(residual))
	cost := G.Must(G.Mean(squares))

	switch p.Habits["loss"] {
	case "sum":
		cost = G.Must(G.Mul(G.Must(G.Sum(squares)), p.constant(0.05)))

	case "root of the mean":
		cost = G.Must(G.Sqrt(cost))

	case "class-weighted", "masked":
		n.importance = p.input(n.graph, "importance", n.y.Shape()...)
		cost = G.Must(G.Div(G.Must(G.Sum(G.Must(G.HadamardProd(squares, n.importance)))), G.Must(G.Sum(n.importance))))

	case "cross-entropy":
		chances := G.Must(G.Log(G.Must(G.SoftMax(residual))))
		cost = G.Must(G.Neg(G.Must(G.Mean(G.Must(G.HadamardProd(chances, G.Must(G.Square(n.y))))))))

	case "contrastive": // each row meets all others
		similarities := G.Must(G.Mul(n.hidden, G.Must(G.Transpose(n.hidden))))
		cost = G.Must(G.Add(cost, G.Must(G.Mean(G.Must(G.Square(G.Must(G.Tanh(similarities))))))))

	case "with a penalty":
		cost = G.Must(G.Add(cost, G.Must(G.Mean(G.Must(G.Square(lastLayer(n.weights)[0]))))))
	}

	if p.has("steps", "with a critic") {
		n.critic = p.variable(n.graph, "critic", func() G.Value { return p.randomTensor(p.initial, 0.2, outputs, 3) })
		cost = G.Must(G.Sub(cost, scoreOf(n.prediction, n.critic)))
	}
	return cost
}

func scoreOf(rows, critic *G.Node) *G.Node {
	return G.Must(G.Mean(G.Must(G.Tanh(G.Must(G.Mul(rows, critic))))))
}

func lastLayer(weights G.Nodes) G.Nodes { return weights[len(weights)-2:] }

// copiesIn adds variables to the training graph that begin as copies of some weights.
func (p *program) copiesIn(g *G.ExprGraph, name string, weights G.Nodes) (copies G.Nodes) {
	for i, w := range weights {
		copies = append(copies, p.variable(g, fmt.Sprint(name, i), func() G.Value { return cloneOf(w.Value()) }))
	}
	return copies
}

// model returns the weights and the running statistics, or nothing if the program has not built its graph.
func (p *program) model() []float64 {
	if p.net == nil {
		return nil
	}

	all := valuesOf(p.net.weights)
	for _, op := range p.net.norms {
		mean, variance := op.Stats()
		all = append(append(all, floatsOf(mean)...), floatsOf(variance)...)
	}
	return all
}
