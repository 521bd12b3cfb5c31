package methods

import (
	"math"
	"math/rand/v2"
	"slices"

	fast "github.com/ringrun/ringrun/gorgonia_bridge/blas"
	"gonum.org/v1/gonum/blas"
	"gonum.org/v1/gonum/blas/blas32"
)

// A task is a perceptron with ReLU, and the samples that it learns to classify. Its weights are one slice, which
// methods add and average.
type task struct {
	widths  []int   // of the input, and of each layer
	shapes  [][]int // of the tensors: a matrix and a bias for each layer, and for a text its embedding
	rate    float64 // the learning rate that suits SGD with momentum and 128 samples
	samples int

	inputs  []float32
	labels  []byte
	context int // of a text, which is in labels: the input is the embeddings of that many bytes before the label
}

// The first testSamples in the order of task.sample are for the test.
const testSamples = 4096

// sample returns the i-th sample in an order that spreads over all of a text: its factor is a prime.
func (t *task) sample(i int) int { return int(int64(i) * math.MaxInt32 % int64(t.samples)) }

// teacherTask has random inputs, which a fixed random network labels.
func teacherTask(hidden int) *task {
	t := newTask(0.1, 200_000, 32, hidden, hidden, 10)
	rng := rand.New(rand.NewPCG(1, 't'))
	t.inputs = normal(rng, 32*t.samples, 1)
	first, second := normal(rng, 32*48, math.Sqrt(2./32)), normal(rng, 48*10, 1)
	h, out := make([]float32, 48*t.samples), make([]float32, 10*t.samples)
	multiply(h, t.inputs, first, t.samples, 48, 32, blas.NoTrans, blas.NoTrans)
	for i, x := range h {
		h[i] = float32(math.Tanh(float64(x)))
	}
	multiply(out, h, second, t.samples, 10, 48, blas.NoTrans, blas.NoTrans)
	for scores := range slices.Chunk(out, 10) {
		t.labels = append(t.labels, byte(slices.Index(scores, slices.Max(scores))))
	}
	return t
}

// textTask predicts each byte of a text from the eight before it.
func textTask(text string) *task {
	const context, embedding = 8, 16
	alphabet := slices.Compact(slices.Sorted(slices.Values([]byte(text))))
	t := newTask(0.3, len(text)-context, context*embedding, 256, len(alphabet))
	t.context, t.shapes = context, append(t.shapes, []int{len(alphabet), embedding})
	for _, c := range []byte(text) {
		symbol, _ := slices.BinarySearch(alphabet, c)
		t.labels = append(t.labels, byte(symbol))
	}
	return t
}

func newTask(rate float64, samples int, widths ...int) *task {
	t := &task{widths: widths, rate: rate, samples: samples}
	for i, out := range widths[1:] {
		t.shapes = append(t.shapes, []int{widths[i], out}, []int{1, out})
	}
	return t
}

func normal(rng *rand.Rand, n int, sigma float64) []float32 {
	x := make([]float32, n)
	for i := range x {
		x[i] = float32(sigma * rng.NormFloat64())
	}
	return x
}

// initial returns the weights with which training begins.
func (t *task) initial(rng *rand.Rand) (weights []float32) {
	for i, s := range t.shapes {
		sigma := math.Sqrt(2 / float64(s[0]))
		if i%2 == 1 {
			sigma = 0
		} else if i == len(t.shapes)-1 { // the embedding
			sigma = 0.1
		}
		weights = append(weights, normal(rng, s[0]*s[1], sigma)...)
	}
	return weights
}

// tensors cuts weights, or their gradient, into its tensors.
func (t *task) tensors(x []float32) (all [][]float32) {
	for _, s := range t.shapes {
		all, x = append(all, x[:s[0]*s[1]]), x[s[0]*s[1]:]
	}
	return all
}

// A pass has the memory for forward and backward passes.
type pass struct {
	*task
	values, deltas [][]float32 // of the input and of each layer
}

// run returns the mean loss and the accuracy on some samples. Unless gradient is nil, it stores that of the loss.
func (p *pass) run(weights, gradient []float32, samples []int) (loss, accuracy float64) {
	w, n, layers := p.tensors(weights), len(samples), len(p.widths)-1
	if p.values == nil || len(p.values[0]) < n*p.widths[0] {
		p.values, p.deltas = nil, nil
		for _, width := range p.widths {
			p.values, p.deltas = append(p.values, make([]float32, n*width)), append(p.deltas, make([]float32, n*width))
		}
	}
	p.eachInput(samples, p.values[0], w[len(w)-1], func(input, source []float32) { copy(input, source) })
	for l := range layers {
		width := p.widths[l+1]
		out := p.values[l+1][:n*width]
		multiply(out, p.values[l], w[2*l], n, width, p.widths[l], blas.NoTrans, blas.NoTrans)
		for row := range slices.Chunk(out, width) {
			add(row, 1, w[2*l+1])
		}
		for i := 0; l < layers-1 && i < len(out); i++ {
			out[i] = math.Float32frombits(math.Float32bits(out[i]) &^ uint32(int32(math.Float32bits(out[i]))>>31)) // ReLU, without a branch
		}
	}
	loss, accuracy = p.softmax(samples)
	if gradient != nil {
		p.backward(w, gradient, samples)
	}
	return loss, accuracy
}

// eachInput calls f with the pieces of a batch's input, and what they come from: samples, or rows of the embedding.
func (p *pass) eachInput(samples []int, batch, embedding []float32, f func(input, source []float32)) {
	width := p.widths[0]
	for i, s := range samples {
		if p.context == 0 {
			f(batch[i*width:][:width], p.inputs[s*width:][:width])
		}
		for j, symbol := range p.labels[s : s+p.context] {
			size := width / p.context
			f(batch[i*width+j*size:][:size], embedding[int(symbol)*size:][:size])
		}
	}
}

// softmax returns the cross-entropy and the accuracy of the last layer's values, and stores their gradient.
func (p *pass) softmax(samples []int) (loss, accuracy float64) {
	last, n := len(p.widths)-1, float64(len(samples))
	classes := p.widths[last]
	for i, s := range samples {
		scores, delta, label := p.values[last][i*classes:][:classes], p.deltas[last][i*classes:][:classes], p.labels[s+p.context]
		top, sum := slices.Max(scores), 0.0
		for j, x := range scores {
			e := math.Exp(float64(max(x-top, -30))) // smaller ones would become denormal, which is slow
			delta[j], sum = float32(e), sum+e
		}
		scale(delta, 1/(sum*n))
		delta[label] -= float32(1 / n)
		if loss += (math.Log(sum) + float64(top-scores[label])) / n; scores[label] == top {
			accuracy += 1 / n
		}
	}
	return loss, accuracy
}

func (p *pass) backward(w [][]float32, gradient []float32, samples []int) {
	g, n := p.tensors(gradient), len(samples)
	for l := len(p.widths) - 2; l >= 0; l-- {
		in, out := p.widths[l], p.widths[l+1]
		delta := p.deltas[l+1][:n*out]
		multiply(g[2*l], p.values[l], delta, in, out, n, blas.Trans, blas.NoTrans)
		clear(g[2*l+1])
		for row := range slices.Chunk(delta, out) {
			add(g[2*l+1], 1, row)
		}
		if l > 0 || p.context > 0 {
			multiply(p.deltas[l], delta, w[2*l], n, in, out, blas.NoTrans, blas.Trans)
		}
		for i := 0; l > 0 && i < n*in; i++ {
			p.deltas[l][i] *= float32(min(math.Float32bits(p.values[l][i]), 1)) // 0 where ReLU has cut
		}
	}
	if embedding := g[len(g)-1]; p.context > 0 {
		clear(embedding)
		p.eachInput(samples, p.deltas[0], embedding, func(input, row []float32) { add(row, 1, input) })
	}
}

// multiply stores in c, of m×n elements, the product of a and b, which are m×k and k×n after transposing.
func multiply(c, a, b []float32, m, n, k int, tA, tB blas.Transpose) {
	lda, ldb := k, n
	if tA == blas.Trans {
		lda = m
	}
	if tB == blas.Trans {
		ldb = k
	}
	fast.Implementation{}.Sgemm(tA, tB, m, n, k, 1, a, lda, b, ldb, 0, c, n)
}

// add adds by times x to to.
func add(to []float32, by float64, x []float32) {
	blas32.Axpy(float32(by), blas32.Vector{N: len(x), Inc: 1, Data: x}, blas32.Vector{N: len(x), Inc: 1, Data: to})
}

func scale(x []float32, by float64) {
	blas32.Scal(float32(by), blas32.Vector{N: len(x), Inc: 1, Data: x})
}

// pull moves x by a share of the way to target.
func pull(x []float32, share float64, target []float32) {
	scale(x, 1-share)
	add(x, share, target)
}
