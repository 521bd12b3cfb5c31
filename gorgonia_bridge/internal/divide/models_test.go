package divide_test

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	G "gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/blas"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// The models of bench/internal/wrapped, which is a command and cannot be imported.

var benchmarkModels = map[string]func(m *model, rows int) *G.Node{
	"shallow": func(m *model, rows int) *G.Node {
		return m.classify(G.Must(G.Rectify(m.dense(m.input(rows, 784), 128))))
	},
	"mlp":     perceptron,
	"convnet": convnet,
	"normnet": normnet,
	"vae":     autoencoder,
	"table":   table,
	"gpt64":   func(m *model, rows int) *G.Node { return gpt(m, rows, 64, 8) },
	"gpt256":  func(m *model, rows int) *G.Node { return gpt(m, rows, 256, 4) },
}

func TestModelsOfTheBenchmarkAreFullyDivided(t *testing.T) {
	for name, build := range benchmarkModels {
		// All but the first are also the width of a layer, or the length of a sequence.
		for _, rows := range []int{7, 8, 10, 64, 100} {
			if name == "gpt256" && rows != 8 {
				continue
			}

			plan := newModel(func(m *model) *G.Node { return build(m, rows) }).start().peer.Machine.Plan()
			hasNorms := name == "normnet" || name == "table"
			if plan.Rows != rows || plan.Undivided != nil || plan.Waits != hasNorms || plan.Gathers {
				t.Errorf("%s of %d rows: the plan has %d rows, waits %t, gathers %t, and leaves out %q", name, rows, plan.Rows, plan.Waits, plan.Gathers, plan.Undivided)
			}
		}
	}
}

func TestModelsOfTheBenchmarkWaitOnlyForBatchNorm(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	gorgoniaUses(t, blas.Implementation{})

	for name, layers := range map[string]int{"mlp": 0, "convnet": 0, "normnet": 3, "vae": 0, "table": 11, "gpt64": 0} {
		t.Run(name, func(t *testing.T) {
			g := checkDivided(t, func(m *model) *G.Node { return benchmarkModels[name](m, 5) }, 5, 3, 1)

			// The input of the table has no gradient.
			want := 2 * layers
			if name == "table" {
				want--
			}
			if got := g.models[0].peer.Calls; got != want {
				t.Errorf("Compute has called the ring %d times, want %d", got, want)
			}
		})
	}
}

func TestModelsOfTheBenchmarkComputeAsInGorgonia(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	gorgoniaUses(t, blas.Implementation{})

	for _, name := range []string{"mlp", "normnet", "table", "gpt64"} { // the others have random numbers
		t.Run(name, func(t *testing.T) { checkLikePlain(t, func(m *model) *G.Node { return benchmarkModels[name](m, 3) }) })
	}
}

func perceptron(m *model, rows int) *G.Node {
	x := G.Must(G.Rectify(m.dense(m.input(rows, 784), 300)))
	return m.classify(G.Must(G.Rectify(m.dense(x, 100))))
}

func convolve(m *model, x *G.Node, filters int) *G.Node {
	ones := []int{1, 1}
	return G.Must(G.Conv2d(x, m.weight(filters, x.Shape()[1], 3, 3), tensor.Shape{3, 3}, ones, ones, ones))
}

func halve(x *G.Node) *G.Node {
	return G.Must(G.MaxPool2D(G.Must(G.Rectify(x)), tensor.Shape{2, 2}, []int{0, 0}, []int{2, 2}))
}

func flatten(x *G.Node) *G.Node { return reshaped(x, x.Shape()[0], x.DataSize()/x.Shape()[0]) }

func convnet(m *model, rows int) *G.Node {
	x := reshaped(m.input(rows, 784), rows, 1, 28, 28)
	for _, filters := range []int{32, 64, 128} {
		x = G.Must(G.Dropout(halve(convolve(m, x, filters)), 0.2))
	}
	return m.classify(G.Must(G.Dropout(G.Must(G.Rectify(m.dense(flatten(x), 625))), 0.5)))
}

func normnet(m *model, rows int) *G.Node {
	x := reshaped(m.input(rows, 784), rows, 1, 28, 28)
	for _, filters := range []int{16, 32, 64} {
		x = halve(m.normalize(convolve(m, x, filters)))
	}
	return m.classify(flatten(x))
}

func autoencoder(m *model, rows int) *G.Node {
	const latent = 8
	images, labels := m.input(rows, 784), m.input(rows, 10)
	x := G.Must(G.Tanh(m.dense(G.Must(G.Rectify(m.dense(images, 256))), 128)))
	mean, logDeviation := m.dense(x, latent), m.dense(x, latent)
	deviation := G.Must(G.Exp(logDeviation))

	noise := G.GaussianRandomNode(m.graph, m.dtype, 0, 1, rows, latent)
	x = G.Must(G.Add(mean, G.Must(G.HadamardProd(deviation, noise))))
	x = G.Must(G.Tanh(G.Must(G.Add(m.dense(x, 128), m.dense(labels, 128)))))
	m.scores = G.Must(G.Sigmoid(m.dense(G.Must(G.Rectify(m.dense(x, 256))), 784)))

	squares := G.Must(G.Add(G.Must(G.Square(mean)), G.Must(G.Square(deviation))))
	divergence := G.Must(G.Sub(G.Must(G.Mul(squares, m.constant(0.5))), logDeviation))
	return G.Must(G.Add(squaredError(m.scores, images), G.Must(G.Mean(divergence))))
}

func table(m *model, rows int) *G.Node {
	const steps, width, side = 3, 16, 28
	halves := func(x *G.Node) (left, right *G.Node) {
		width := x.Shape()[1]
		return G.Must(G.Slice(x, nil, G.S(0, width/2))), G.Must(G.Slice(x, nil, G.S(width/2, width)))
	}
	normalized := func(x *G.Node, width int) *G.Node {
		return m.normalize(G.Must(G.Mul(x, m.weight(x.Shape()[1], width))))
	}
	gated := func(x *G.Node) *G.Node {
		values, gates := halves(normalized(x, 4*width))
		return G.Must(G.HadamardProd(values, G.Must(G.Sigmoid(gates))))
	}

	features := m.normalize(G.Must(G.Slice(reshaped(m.input(rows, 784), rows, side, side), nil, nil, G.S(side/2))))
	var decisions G.Nodes
	_, attention := halves(gated(features))
	for range steps {
		x := gated(G.Must(G.HadamardProd(features, G.Must(G.SoftMax(normalized(attention, side))))))
		var decision *G.Node
		decision, attention = halves(G.Must(G.Add(x, gated(x))))
		decisions = append(decisions, G.Must(G.Rectify(decision)))
	}
	return m.classify(G.Must(G.Concat(1, decisions...)))
}

func gpt(m *model, rows, width, heads int) *G.Node {
	const layers, context, vocabulary = 3, 64, 96
	tokens, depth := rows*context, width/heads
	mask := m.frozen(1, context, context)

	attention := func(x *G.Node) *G.Node {
		byHeads := func() *G.Node {
			y := reshaped(m.dense(x, width), rows, context, heads, depth)
			return reshaped(G.Must(G.Transpose(y, 0, 2, 1, 3)), rows*heads, context, depth)
		}
		queries, keys, values := byHeads(), byHeads(), byHeads()

		scores := G.Must(G.Mul(G.Must(G.BatchedMatMul(queries, keys, false, true)), m.constant(1/math.Sqrt(float64(depth)))))
		y := G.Must(G.BatchedMatMul(G.Must(G.SoftMax(G.Must(G.BroadcastAdd(scores, mask, nil, []byte{0})))), values))
		return m.dense(reshaped(G.Must(G.Transpose(reshaped(y, rows, heads, context, depth), 0, 2, 1, 3)), tokens, width), width)
	}

	x := reshaped(G.Must(G.ByIndices(m.weight(vocabulary, width), m.indices(vocabulary, tokens), 0)), rows, context, width)
	x = reshaped(G.Must(G.BroadcastAdd(x, m.weight(1, context, width), nil, []byte{0})), tokens, width)
	for range layers {
		x = G.Must(G.Add(x, attention(layerNorm(m, x))))
		x = G.Must(G.Add(x, m.dense(gelu(m, m.dense(layerNorm(m, x), 4*width)), width)))
	}

	m.scores = G.Must(G.LogSoftMax(m.dense(layerNorm(m, x), vocabulary)))
	return G.Must(G.Neg(G.Must(G.Mean(G.Must(G.Sum(G.Must(G.HadamardProd(m.scores, m.input(tokens, vocabulary))), 1))))))
}

func layerNorm(m *model, x *G.Node) *G.Node {
	centered := G.Must(G.BroadcastSub(x, G.Must(G.Mean(x, 1)), nil, []byte{1}))
	deviation := G.Must(G.Sqrt(G.Must(G.Add(G.Must(G.Mean(G.Must(G.Square(centered)), 1)), m.constant(1e-5)))))

	y := G.Must(G.BroadcastHadamardDiv(centered, deviation, nil, []byte{1}))
	y = G.Must(G.BroadcastHadamardProd(y, m.weight(1, x.Shape()[1]), nil, []byte{0}))
	return G.Must(G.BroadcastAdd(y, m.weight(1, x.Shape()[1]), nil, []byte{0}))
}

func gelu(m *model, x *G.Node) *G.Node {
	cubic := G.Must(G.Mul(G.Must(G.Pow(x, m.constant(3))), m.constant(0.044715)))
	inner := G.Must(G.Mul(G.Must(G.Add(x, cubic)), m.constant(math.Sqrt(2/math.Pi))))
	return G.Must(G.HadamardProd(G.Must(G.Mul(x, m.constant(0.5))), G.Must(G.Add(G.Must(G.Tanh(inner)), m.constant(1)))))
}

// lstm takes one sequence, so its products are of a matrix and a vector.
func lstm(m *model) *G.Node {
	const side, width = 28, 100
	newGate := func(activation func(*G.Node) (*G.Node, error)) func(x *G.Node) *G.Node {
		matrix, bias := m.weight(width, side+width), m.weight(width)
		return func(x *G.Node) *G.Node { return G.Must(activation(G.Must(G.Add(G.Must(G.Mul(matrix, x)), bias)))) }
	}
	input, forget, output, update := newGate(G.Sigmoid), newGate(G.Sigmoid), newGate(G.Sigmoid), newGate(G.Tanh)

	lines := reshaped(m.input(1, 784), side, side)
	hidden, cell := m.weight(width), m.weight(width)
	for line := range side {
		x := G.Must(G.Concat(0, G.Must(G.Slice(lines, G.S(line))), hidden))
		cell = G.Must(G.Add(G.Must(G.HadamardProd(forget(x), cell)), G.Must(G.HadamardProd(input(x), update(x)))))
		hidden = G.Must(G.HadamardProd(output(x), G.Must(G.Tanh(cell))))
	}
	return m.crossEntropy(reshaped(G.Must(G.Mul(m.weight(10, width), hidden)), 1, 10))
}

// The pieces of which the tests build graphs.

func (m *model) variable(prefix string, scale float64, shape ...int) *G.Node {
	name := fmt.Sprint(prefix, len(m.graph.AllNodes()))
	return G.NodeFromAny(m.graph, m.numbers(scale, shape...), G.WithName(name))
}

// numbers returns a new tensor, or a scalar if there is no axis.
func (m *model) numbers(scale float64, shape ...int) G.Value {
	elements := make([]float64, tensor.Shape(shape).TotalSize())
	for i := range elements {
		elements[i] = scale * (2*m.random.Float64() - 1)
	}

	switch {
	case len(shape) == 0 && m.dtype == tensor.Float32:
		return G.NewF32(float32(elements[0]))
	case len(shape) == 0:
		return G.NewF64(elements[0])
	case m.dtype == tensor.Float32:
		narrow := make([]float32, len(elements))
		for i, x := range elements {
			narrow[i] = float32(x)
		}
		return tensor.New(tensor.WithShape(shape...), tensor.WithBacking(narrow))
	}
	return tensor.New(tensor.WithShape(shape...), tensor.WithBacking(elements))
}

// input adds a variable that gets new numbers for each pass.
func (m *model) input(shape ...int) *G.Node {
	x := m.variable("x", 1, shape...)
	m.beforePass = append(m.beforePass, func() { check(G.Let(x, m.numbers(1, shape...))) })
	return x
}

// indices adds a vector of integers below a bound, which is filled in place.
func (m *model) indices(bound, count int) *G.Node {
	numbers := make([]int, count)
	m.beforePass = append(m.beforePass, func() {
		for i := range numbers {
			numbers[i] = m.random.IntN(bound)
		}
	})
	return m.integers(numbers, count)
}

func (m *model) integers(numbers []int, shape ...int) *G.Node {
	return G.NodeFromAny(m.graph, tensor.New(tensor.WithShape(shape...), tensor.WithBacking(numbers)), G.WithName(fmt.Sprint("i", len(m.graph.AllNodes()))))
}

func (m *model) frozen(shape ...int) *G.Node {
	return m.variable("f", 1/math.Sqrt(float64(slices.Max(append(shape, 1)))), shape...)
}

func (m *model) weight(shape ...int) *G.Node {
	w := m.frozen(shape...)
	m.weights = append(m.weights, w)
	return w
}

func (m *model) constant(x float64) *G.Node {
	if m.dtype == tensor.Float32 {
		return G.NewConstant(float32(x))
	}
	return G.NewConstant(x)
}

func (m *model) dense(x *G.Node, width int) *G.Node {
	product := G.Must(G.Mul(x, m.weight(x.Shape()[1], width)))
	return G.Must(G.BroadcastAdd(product, m.weight(1, width), nil, []byte{0}))
}

func (m *model) layer(x *G.Node, width int) *G.Node { return G.Must(G.Tanh(m.dense(x, width))) }

func (m *model) normalize(x *G.Node) *G.Node {
	channels := slices.Repeat([]int{1}, x.Dims())
	channels[1] = x.Shape()[1]
	y, _, _, op, err := G.BatchNorm(x, m.weight(channels...), m.weight(channels...), 0.1, 1e-3)
	check(err)
	m.norms = append(m.norms, op)
	return y
}

func (m *model) classify(x *G.Node) *G.Node { return m.crossEntropy(m.dense(x, 10)) }

func (m *model) crossEntropy(logits *G.Node) *G.Node {
	m.scores = G.Must(G.LogSoftMax(logits))
	return G.Must(G.Neg(G.Must(G.Mean(G.Must(G.HadamardProd(m.scores, m.input(logits.Shape()...)))))))
}

// fit returns the squared error against new targets.
func (m *model) fit(y *G.Node) *G.Node { return squaredError(y, m.input(y.Shape()...)) }

func squaredError(y, targets *G.Node) *G.Node {
	return G.Must(G.Mean(G.Must(G.Square(G.Must(G.Sub(y, targets))))))
}

func reshaped(x *G.Node, shape ...int) *G.Node { return G.Must(G.Reshape(x, shape)) }

func newRandom() *rand.Rand { return rand.New(rand.NewPCG(1, 2)) }
