package main

import (
	"log"

	G "gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

// lstm reads an image row by row. It is unrolled, and takes one sequence at a time, so its products are of a matrix and a vector.
func (m *model) lstm() (*G.Node, G.Solver) {
	if m.batch > 4 {
		log.Fatal("the graph of lstm grows with the batch, and would take too long to compile: use -batch 1")
	}

	const width = 100
	input, forget, output, update := m.newGate(width), m.newGate(width), m.newGate(width), m.newGate(width)
	firstHidden, firstCell := m.vector(width), m.vector(width)
	readout := m.weight(classes, width)

	lines := G.Must(G.Reshape(m.inputs, tensor.Shape{m.batch * side, side}))
	var scores G.Nodes
	for image := range m.batch {
		hidden, cell := firstHidden, firstCell
		for line := range side {
			x := G.Must(G.Slice(lines, G.S(image*side+line)))
			x = G.Must(G.Concat(0, x, hidden))

			kept := G.Must(G.HadamardProd(forget.apply(G.Sigmoid, x), cell))
			added := G.Must(G.HadamardProd(input.apply(G.Sigmoid, x), update.apply(G.Tanh, x)))
			cell = G.Must(G.Add(kept, added))
			hidden = G.Must(G.HadamardProd(output.apply(G.Sigmoid, x), G.Must(G.Tanh(cell))))
		}
		scores = append(scores, G.Must(G.Mul(readout, hidden)))
	}

	all := scores[0]
	if m.batch > 1 {
		all = G.Must(G.Concat(0, scores...))
	}
	return m.crossEntropy(G.Must(G.Reshape(all, tensor.Shape{m.batch, classes}))), rmsProp(5)
}

// A gate has the weights of one gate of an LSTM, which all time steps share.
type gate struct{ matrix, bias *G.Node }

func (m *model) newGate(width int) gate {
	return gate{m.weight(width, side+width), m.vector(width)}
}

func (g gate) apply(activation func(*G.Node) (*G.Node, error), x *G.Node) *G.Node {
	return G.Must(activation(G.Must(G.Add(G.Must(G.Mul(g.matrix, x)), g.bias))))
}

// vector adds a weight that starts at zero.
func (m *model) vector(length int) *G.Node { return m.initialized(G.Zeroes(), length) }
