package main

import (
	G "gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

// table is a narrow network in the manner of TabNet. Its features are the middle column of an image. In each of
// several steps it masks the features, and splits what it computes from them into a decision and the next mask.
func (m *model) table() (*G.Node, G.Solver) {
	const steps, width = 3, 16
	images := G.Must(G.Reshape(m.inputs, tensor.Shape{m.batch, side, side}))
	features := m.normalize(G.Must(G.Slice(images, nil, nil, G.S(side/2))))

	var decisions G.Nodes
	_, attention := halves(m.gated(features, 2*width))
	for range steps {
		mask := G.Must(G.SoftMax(m.normalized(attention, side)))
		x := m.gated(G.Must(G.HadamardProd(features, mask)), 2*width)
		x = G.Must(G.Add(x, m.gated(x, 2*width)))

		var decision *G.Node
		decision, attention = halves(x)
		decisions = append(decisions, G.Must(G.Rectify(decision)))
	}
	return m.classify(G.Must(G.Concat(1, decisions...))), adam(defaultRate, 1)
}

// gated is a layer with a gated linear unit.
func (m *model) gated(x *G.Node, width int) *G.Node {
	values, gates := halves(m.normalized(x, 2*width))
	return G.Must(G.HadamardProd(values, G.Must(G.Sigmoid(gates))))
}

// halves returns the left and the right columns of a matrix.
func halves(x *G.Node) (left, right *G.Node) {
	width := x.Shape()[1]
	return G.Must(G.Slice(x, nil, G.S(0, width/2))), G.Must(G.Slice(x, nil, G.S(width/2, width)))
}

// normalized is a linear layer with batch norm.
func (m *model) normalized(x *G.Node, width int) *G.Node {
	return m.normalize(G.Must(G.Mul(x, m.weight(x.Shape()[1], width))))
}

func (m *model) normalize(x *G.Node) *G.Node {
	width := x.Shape()[1]
	y, _, _, _, err := G.BatchNorm(x, m.initialized(G.Ones(), 1, width), m.initialized(G.Zeroes(), 1, width), 0.1, 1e-5)
	check(err)
	return y
}
