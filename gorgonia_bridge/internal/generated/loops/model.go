package loops

import (
	"fmt"
	"math"

	G "gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

// A network is a graph with the model in it.
type network struct {
	graph   *G.ExprGraph
	x, y    *G.Node
	weights G.Nodes
	norms   []*G.BatchNormOp

	hidden, prediction *G.Node
	loss               G.Value

	// These belong to habits of the training network, and may be nil.
	targets              G.Nodes
	goal                 *G.Node
	temperature, carried *G.Node
}

// A weightSource returns the value of the next weight.
type weightSource func(shape ...int) G.Value

// newWeights draws values, and sameAs takes those of other nodes, or copies of them.
func (p *program) newWeights(shape ...int) G.Value {
	inputs := tensor.Shape(shape).TotalSize() / shape[len(shape)-1]
	return p.randomTensor(p.initial, 1/math.Sqrt(float64(inputs)), shape...)
}

func sameAs(nodes G.Nodes, copies bool) weightSource {
	return func(...int) G.Value {
		value := nodes[0].Value()
		nodes = nodes[1:]
		if copies {
			return cloneOf(value)
		}
		return value
	}
}

func (p *program) input(g *G.ExprGraph, name string, shape ...int) *G.Node {
	if p.has("feeding", "in place") {
		return G.NodeFromAny(g, p.zeros(shape...), G.WithName(name))
	}
	return G.NewTensor(g, p.dtype(), len(shape), G.WithShape(shape...), G.WithName(name))
}

func (p *program) constant(x float64) *G.Node {
	if p.has("floats", "32") {
		return G.NewConstant(float32(x))
	}
	return G.NewConstant(x)
}

// newNetwork builds the model for some rows, up to its prediction.
func (p *program) newNetwork(rows int, source weightSource) *network {
	n := &network{graph: G.NewGraph()}
	n.x = p.input(n.graph, "x", rows, features)
	weight := func(shape ...int) *G.Node {
		n.weights = append(n.weights, G.NodeFromAny(n.graph, source(shape...), G.WithName(fmt.Sprint("w", len(n.weights)))))
		return n.weights[len(n.weights)-1]
	}
	normalize := func(h *G.Node) *G.Node {
		shape := []int{1, h.Shape()[1], 1, 1}[:h.Dims()]
		out, _, _, op, err := G.BatchNorm(h, weight(shape...), weight(shape...), 0.3, 1e-3)
		check(err)
		n.norms = append(n.norms, op)
		return out
	}

	h := p.firstLayer(n.x, weight)
	if !p.has("norm", "none") {
		h = normalize(h)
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
		h = normalize(h)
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

	case "wide": // the peers of a host share the weights of the next layer
		return G.Must(G.Mul(x, weight(features, 131)))
	}
	return G.Must(G.Mul(x, weight(features, 6)))
}

func meanSquare(a, b *G.Node) *G.Node { return G.Must(G.Mean(G.Must(G.Square(G.Must(G.Sub(a, b)))))) }

// newEvaluation builds the model with its loss.
func (p *program) newEvaluation(rows int, source weightSource) *network {
	n := p.newNetwork(rows, source)
	n.y = p.input(n.graph, "y", rows, outputs)
	G.Read(meanSquare(n.prediction, n.y), &n.loss)
	return n
}

func (p *program) newTrainingNetwork() *network {
	n := p.newNetwork(p.size, p.newWeights)
	n.y = p.input(n.graph, "y", p.size, outputs)

	// The residual is a node of its own, so that nothing overwrites the prediction.
	residual := G.Must(G.Sub(n.prediction, n.y))
	if !p.has("temperature", "none") {
		n.temperature = G.NodeFromAny(n.graph, cloneOf(p.constant(1).Value()), G.WithName("temperature"))
		residual = G.Must(G.Mul(residual, n.temperature))
	}
	if !p.has("recurrence", "none") {
		n.carried = G.NodeFromAny(n.graph, p.zeros(p.size, outputs), G.WithName("carried"))
		residual = G.Must(G.Add(residual, n.carried))
	}

	switch p.Habits["target"] {
	case "in the graph":
		n.targets = copiesIn(n.graph, "target", n.weights[len(n.weights)-2:])
		n.goal = G.Must(G.BroadcastAdd(G.Must(G.Mul(n.hidden, n.targets[0])), n.targets[1], nil, []byte{0}))
	case "in another graph":
		n.goal = p.input(n.graph, "goal", p.size, outputs)
	}
	if n.goal != nil {
		residual = G.Must(G.Sub(residual, G.Must(G.Mul(n.goal, p.constant(0.5)))))
	}

	cost := G.Must(G.Mean(G.Must(G.Square(residual))))
	G.Read(cost, &n.loss)
	_, err := G.Grad(cost, n.weights...)
	check(err)
	return n
}

// copiesIn adds copies of some weights to a graph.
func copiesIn(g *G.ExprGraph, name string, weights G.Nodes) (copies G.Nodes) {
	for i, w := range weights {
		copies = append(copies, G.NodeFromAny(g, cloneOf(w.Value()), G.WithName(fmt.Sprint(name, i))))
	}
	return copies
}
