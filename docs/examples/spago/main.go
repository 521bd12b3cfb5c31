// Spago teaches a perceptron of spaGO to read digits.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"

	"github.com/nlpodyssey/spago/ag"
	"github.com/nlpodyssey/spago/initializers"
	"github.com/nlpodyssey/spago/losses"
	"github.com/nlpodyssey/spago/mat"
	"github.com/nlpodyssey/spago/mat/rand"
	"github.com/nlpodyssey/spago/nn"
	"github.com/nlpodyssey/spago/nn/linear"
	"github.com/nlpodyssey/spago/optimizers"
	"github.com/nlpodyssey/spago/optimizers/sgd"

	"github.com/ringrun/ringrun/docs/examples/digits"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/loop"
)

// A Perceptron has one hidden layer.
type Perceptron struct {
	nn.Module
	Hidden, Output *linear.Model
}

func newPerceptron(hidden int) *Perceptron {
	m := &Perceptron{Hidden: linear.New[float32](digits.Pixels, hidden), Output: linear.New[float32](hidden, digits.Classes)}
	rng := rand.NewLockedRand(1)
	initializers.XavierUniform(m.Hidden.W.Value().(mat.Matrix), 1, rng)
	initializers.XavierUniform(m.Output.W.Value().(mat.Matrix), 1, rng)
	return m
}

func (m *Perceptron) scores(image []float32) mat.Tensor {
	return m.Output.Forward(ag.ReLU(m.Hidden.Forward(mat.NewDense[float32](mat.WithBacking(image)))[0]))[0]
}

// learn makes one step on the mean loss of a batch.
func (m *Perceptron) learn(solver optimizers.OptimizationStrategy, data digits.Set, batch []int) {
	share := mat.Scalar(1 / float32(len(batch)))
	for _, i := range batch {
		check(ag.Backward(ag.ProdScalar(losses.CrossEntropy(m.scores(data.Images[i]), data.Labels[i]), share)))
	}

	// Optimizer.Optimize of spaGO 1.1.0 returns before its updates have ended, so Step would miss some of them.
	nn.ForEachParam(m, func(p *nn.Param) { check(solver.OptimizeParams(p)) })
}

func (m *Perceptron) accuracy(data digits.Set) float64 {
	right := 0
	for i, image := range data.Images {
		if m.scores(image).Value().(mat.Matrix).ArgMax() == data.Labels[i] {
			right++
		}
	}
	return float64(right) / float64(len(data.Images))
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	epochs := flag.Int("epochs", 5, "walks through the training data")
	flag.Parse()
	train, test := digits.New(1, 4000), digits.New(2, 500)
	model := newPerceptron(32)
	solver := sgd.New[float32](sgd.NewConfig(0.1, 0, false))
	t, err := loop.Join(context.Background())
	check(err)
	nn.ForEachParam(model, func(p *nn.Param) { t.Weights("", func(use func([]float32)) { use(p.Data().F32()) }) })
	for shard := range t.Shards(elastic.Samples{Count: 4000, Batch: 64, Epochs: *epochs}) {
		model.learn(solver, train, shard.Samples)
		t.Step()
	}
	check(t.Close())
	fmt.Printf("accuracy %.3f, weights %08x\n", model.accuracy(test), digits.Sum(model.Hidden.W.Data().F32(), model.Output.W.Data().F32()))
}
