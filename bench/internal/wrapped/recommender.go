package main

import (
	"math/rand/v2"

	G "gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

// The sizes of the recommender. Its twin in bench/versus/wrapped.py has the same.
const (
	users, items   = 20_000, 10_000
	embeddingWidth = 32
)

// recommender predicts a rating from the embeddings of a user and an item, which are rows of one table.
func (m *model) recommender() (*G.Node, G.Solver) {
	m.dataset = ratings
	m.inputs = G.NewVector(m.graph, tensor.Int, G.WithShape(2*m.batch), G.WithName("users and items"))
	m.labels = G.NewMatrix(m.graph, elementType(), G.WithShape(m.batch, 1), G.WithName("ratings"))

	x := G.Must(G.ByIndices(m.initialized(G.Gaussian(0, 0.1), users+items, embeddingWidth), m.inputs, 0))
	x = G.Must(G.Rectify(m.dense(reshaped(x, m.batch, 2*embeddingWidth), 128)))
	x = G.Must(G.Rectify(m.dense(x, 64)))
	misfit := G.Must(G.Sub(G.Must(G.Mul(x, m.weight(64, 1))), m.labels))
	return G.Must(G.Mean(G.Must(G.Square(misfit)))), adam(defaultRate, 1)
}

// ratings returns a user and an item for each row, and a rating that follows from them.
func ratings(rows int) (pairs, labels *tensor.Dense) {
	random := rand.New(rand.NewPCG(1, 2))
	var x []int
	var y []float64
	for range rows {
		user, item := random.IntN(users), random.IntN(items)
		x = append(x, user, users+item)
		y = append(y, float64(user%3+item%3))
	}
	return tensor.New(tensor.WithBacking(x)), matrixOf(y, 1)
}
