package main

import (
	"math"
	"math/rand/v2"

	G "gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

// The sizes that both GPTs have. Their twins in bench/versus/wrapped.py have the same.
const (
	gptLayers  = 3
	gptContext = 64
	vocabulary = 96
)

// A gpt is a transformer that predicts the next token, with the layers of GPT-2. A row of its batch is a sequence. Between
// the layers, a matrix has a row for each token.
type gpt struct {
	*model
	width, heads int
	// mask is added to the scores of attention, so that no token sees a later one.
	mask *G.Node
}

// gptOf returns an entry for the table of models.
func gptOf(width, heads int) func(*model) (*G.Node, G.Solver) {
	return func(m *model) (*G.Node, G.Solver) {
		g := &gpt{model: m, width: width, heads: heads}
		return g.build(), adam(3e-4, 1)
	}
}

func (g *gpt) build() *G.Node {
	tokens := g.batch * gptContext
	g.dataset = sentences
	g.inputs = G.NewVector(g.graph, tensor.Int, G.WithShape(tokens), G.WithName("tokens"))
	g.labels = G.NewMatrix(g.graph, elementType(), G.WithShape(tokens, vocabulary), G.WithName("next tokens"))
	g.mask = G.NodeFromAny(g.graph, causalMask(), G.WithName("mask"))
	g.multiplications = 3 * gptContext * (gptLayers*(12*g.width+2*gptContext) + vocabulary) * g.width

	x := G.Must(G.ByIndices(g.small(vocabulary, g.width), g.inputs, 0))
	x = reshaped(x, g.batch, gptContext, g.width)
	x = G.Must(G.BroadcastAdd(x, g.small(1, gptContext, g.width), nil, []byte{0}))
	x = reshaped(x, tokens, g.width)

	for range gptLayers {
		x = G.Must(G.Add(x, g.attention(g.layerNorm(x))))
		x = G.Must(G.Add(x, g.linear(gelu(g.linear(g.layerNorm(x), 4*g.width)), g.width)))
	}

	logarithms := G.Must(G.LogSoftMax(g.linear(g.layerNorm(x), vocabulary)))
	return G.Must(G.Neg(G.Must(G.Mean(G.Must(G.Sum(G.Must(G.HadamardProd(logarithms, g.labels)), 1))))))
}

func (g *gpt) attention(x *G.Node) *G.Node {
	depth := g.width / g.heads
	byHeads := func() *G.Node {
		y := reshaped(g.linear(x, g.width), g.batch, gptContext, g.heads, depth)
		return reshaped(G.Must(G.Transpose(y, 0, 2, 1, 3)), g.batch*g.heads, gptContext, depth)
	}
	queries, keys, values := byHeads(), byHeads(), byHeads()

	scores := G.Must(G.BatchedMatMul(queries, keys, false, true))
	scores = G.Must(G.Mul(scores, constant(1/math.Sqrt(float64(depth)))))
	scores = G.Must(G.BroadcastAdd(scores, g.mask, nil, []byte{0}))
	y := G.Must(G.BatchedMatMul(G.Must(G.SoftMax(scores)), values))

	y = G.Must(G.Transpose(reshaped(y, g.batch, g.heads, gptContext, depth), 0, 2, 1, 3))
	return g.linear(reshaped(y, g.batch*gptContext, g.width), g.width)
}

func (g *gpt) layerNorm(x *G.Node) *G.Node {
	centered := G.Must(G.BroadcastSub(x, G.Must(G.Mean(x, 1)), nil, []byte{1}))
	variance := G.Must(G.Mean(G.Must(G.Square(centered)), 1))
	deviation := G.Must(G.Sqrt(G.Must(G.Add(variance, constant(1e-5)))))

	y := G.Must(G.BroadcastHadamardDiv(centered, deviation, nil, []byte{1}))
	y = G.Must(G.BroadcastHadamardProd(y, g.initialized(G.Ones(), 1, g.width), nil, []byte{0}))
	return G.Must(G.BroadcastAdd(y, g.initialized(G.Zeroes(), 1, g.width), nil, []byte{0}))
}

// gelu is the approximation x/2 · (1 + tanh(√(2/π) · (x + 0.044715·x³))).
func gelu(x *G.Node) *G.Node {
	cubic := G.Must(G.Mul(G.Must(G.Pow(x, constant(3))), constant(0.044715)))
	inner := G.Must(G.Mul(G.Must(G.Add(x, cubic)), constant(math.Sqrt(2/math.Pi))))
	gate := G.Must(G.Add(G.Must(G.Tanh(inner)), constant(1)))
	return G.Must(G.HadamardProd(G.Must(G.Mul(x, constant(0.5))), gate))
}

func (g *gpt) linear(x *G.Node, width int) *G.Node {
	product := G.Must(G.Mul(x, g.small(x.Shape()[1], width)))
	return G.Must(G.BroadcastAdd(product, g.initialized(G.Zeroes(), 1, width), nil, []byte{0}))
}

// small adds a weight with the initial values of GPT-2.
func (g *gpt) small(shape ...int) *G.Node { return g.initialized(G.Gaussian(0, 0.02), shape...) }

func reshaped(x *G.Node, shape ...int) *G.Node { return G.Must(G.Reshape(x, shape)) }

func causalMask() *tensor.Dense {
	numbers := make([]float64, gptContext*gptContext)
	for query := range gptContext {
		for key := query + 1; key < gptContext; key++ {
			numbers[query*gptContext+key] = -1e9
		}
	}

	mask := matrixOf(numbers, gptContext)
	check(mask.Reshape(1, gptContext, gptContext))
	return mask
}

// sentences returns the tokens of some sequences, and the one-hot tokens that follow them. A token is 1 to 3 above the last.
func sentences(rows int) (tokens, next *tensor.Dense) {
	random := rand.New(rand.NewPCG(1, 2))
	x := make([]int, rows*gptContext)
	next = tensor.New(tensor.Of(elementType()), tensor.WithShape(len(x), vocabulary))

	token := 0
	for i := range x {
		x[i] = token
		token = (token + 1 + random.IntN(3)) % vocabulary
		next.Set(i*vocabulary+token, number(1))
	}
	return tensor.New(tensor.WithBacking(x)), next
}
