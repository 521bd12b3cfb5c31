package main

import (
	"math"
	"math/rand/v2"
	"slices"

	kernels "github.com/ringrun/ringrun/gorgonia_bridge/blas"
	"gonum.org/v1/gonum/blas"
)

const (
	hiddenUnits = 32
	classes     = 10
)

// peakRates has the learning rate of each optimizer.
var peakRates = map[string]float64{"sgd": 0.3, "momentum": 0.05, "adamw": 0.005}

// A model is a perceptron with one hidden layer.
type model struct {
	hidden, output *layer

	// These have a row for each sample of the last pass.
	input, hiddenGradient []float32
}

func newModel(seed uint64) *model {
	rng := rand.New(rand.NewPCG(seed, 0))
	return &model{hidden: newLayer(features, hiddenUnits, rng), output: newLayer(hiddenUnits, classes, rng)}
}

func (m *model) layers() []*layer { return []*layer{m.hidden, m.output} }

func (m *model) forward(batch []sample) (active, scores []float32) {
	m.input = m.input[:0]
	for _, s := range batch {
		m.input = append(m.input, s.x...)
	}

	active = m.hidden.forward(m.input)
	for i, v := range active {
		active[i] = max(v, 0)
	}
	return active, m.output.forward(active)
}

// backward returns the sum of the samples' cross-entropies, and adds its gradient.
func (m *model) backward(batch []sample) (loss float64) {
	active, scores := m.forward(batch)
	for i, s := range batch {
		row := scores[i*classes:][:classes]
		softmax(row)
		loss -= math.Log(float64(row[s.digit]))
		row[s.digit]--
	}
	m.output.addGradient(active, scores)

	m.hiddenGradient = resized(m.hiddenGradient, len(active))
	kernel.Sgemm(blas.NoTrans, blas.Trans, len(batch), hiddenUnits, classes, 1, scores, classes, m.output.weights, classes, 0, m.hiddenGradient, hiddenUnits)
	for i, v := range active {
		if v == 0 {
			m.hiddenGradient[i] = 0
		}
	}
	m.hidden.addGradient(m.input, m.hiddenGradient)
	return loss
}

// accuracy returns the percentage of samples that the model classifies correctly.
func (m *model) accuracy(samples []sample) float64 {
	_, scores := m.forward(samples)
	correct := 0
	for i, s := range samples {
		if row := scores[i*classes:][:classes]; slices.Index(row, slices.Max(row)) == s.digit {
			correct++
		}
	}
	return 100 * float64(correct) / float64(len(samples))
}

func resized(x []float32, n int) []float32 { return slices.Grow(x[:0], n)[:n] }

func softmax(scores []float32) {
	top := slices.Max(scores)
	var sum float32
	for i, v := range scores {
		scores[i] = float32(math.Exp(float64(max(v-top, -30)))) // the floor avoids subnormal numbers, which are slow
		sum += scores[i]
	}
	for i := range scores {
		scores[i] /= sum
	}
}

var kernel kernels.Implementation

// A layer is a matrix with a row for each input, and its optimizer state.
type layer struct {
	inputs, outputs             int
	weights, gradient           []float32
	firstMoments, secondMoments []float32
	result                      []float32 // of the last call of forward
}

func newLayer(inputs, outputs int, rng *rand.Rand) *layer {
	matrix := func() []float32 { return make([]float32, inputs*outputs) }
	l := &layer{inputs, outputs, matrix(), matrix(), matrix(), matrix(), nil}
	for i := range l.weights {
		l.weights[i] = float32(rng.NormFloat64() / math.Sqrt(float64(inputs)))
	}
	return l
}

func (l *layer) forward(x []float32) []float32 {
	rows := len(x) / l.inputs
	l.result = resized(l.result, rows*l.outputs)
	kernel.Sgemm(blas.NoTrans, blas.NoTrans, rows, l.outputs, l.inputs, 1, x, l.inputs, l.weights, l.outputs, 0, l.result, l.outputs)
	return l.result
}

func (l *layer) addGradient(x, ofResult []float32) {
	kernel.Sgemm(blas.Trans, blas.NoTrans, l.inputs, l.outputs, len(x)/l.inputs, 1, x, l.inputs, ofResult, l.outputs, 1, l.gradient, l.outputs)
}

// update takes a step, counted from 1, of one of the optimizers in peakRates.
func (l *layer) update(optimizer string, rate float32, step int) {
	const beta1, beta2, epsilon, weightDecay = 0.9, 0.999, 1e-8, 0.01
	w, first, second := l.weights, l.firstMoments, l.secondMoments

	switch optimizer {
	case "sgd":
		kernel.Saxpy(len(w), -rate, l.gradient, 1, w, 1)
	case "momentum":
		for i, g := range l.gradient {
			first[i] = beta1*first[i] + g
			w[i] -= rate * first[i]
		}
	case "adamw":
		correction1 := float32(1 / (1 - math.Pow(beta1, float64(step))))
		correction2 := float32(1 / (1 - math.Pow(beta2, float64(step))))
		for i, g := range l.gradient {
			first[i] += (1 - beta1) * (g - first[i])
			second[i] += (1 - beta2) * (g*g - second[i])
			deviation := float32(math.Sqrt(float64(second[i] * correction2)))
			w[i] -= rate * (first[i]*correction1/(deviation+epsilon) + weightDecay*w[i])
		}
	}
}
