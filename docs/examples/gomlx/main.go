// Gomlx teaches a perceptron of GoMLX to read digits.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"math/rand/v2"
	"slices"

	"github.com/gomlx/compute/gobackend"
	"github.com/gomlx/gomlx/core/graph"
	"github.com/gomlx/gomlx/core/tensors"
	"github.com/gomlx/gomlx/ml/dataset"
	"github.com/gomlx/gomlx/ml/layers"
	"github.com/gomlx/gomlx/ml/layers/activation"
	"github.com/gomlx/gomlx/ml/model"
	"github.com/gomlx/gomlx/ml/train"
	"github.com/gomlx/gomlx/ml/train/loss"
	"github.com/gomlx/gomlx/ml/train/metric"
	"github.com/gomlx/gomlx/ml/train/optimizer"

	"github.com/ringrun/ringrun/docs/examples/digits"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/loop"
)

// perceptron builds the graph of a model with one hidden layer.
func perceptron(scope *model.Scope, images *graph.Node) *graph.Node {
	hidden := activation.Relu(layers.DenseWithBias(scope.In("hidden"), images, 32))
	return layers.DenseWithBias(scope.In("output"), hidden, digits.Classes)
}

// tensorsOf returns images and labels as the trainer takes them.
func tensorsOf(data digits.Set, samples []int) (images, labels *tensors.Tensor) {
	var x []float32
	var y []int32
	for _, i := range samples {
		x, y = append(x, data.Images[i]...), append(y, int32(data.Labels[i]))
	}
	return tensors.FromFlatDataAndDimensions(x, len(samples), digits.Pixels), tensors.FromFlatDataAndDimensions(y, len(samples), 1)
}

// learn makes one step on the mean loss of a batch.
func learn(trainer *train.Trainer, data digits.Set, batch []int) {
	images, labels := tensorsOf(data, batch)
	_, err := trainer.TrainStep(train.Batch{Inputs: []*tensors.Tensor{images}, Labels: []*tensors.Tensor{labels}})
	check(err)
}

// report tells how many digits of a data set are read right, and the checksum of the weights.
func report(trainer *train.Trainer, data train.Dataset) {
	results, err := trainer.Eval(data)
	check(err)
	var all [][]float32
	forWeights(trainer, func(open opener) { open(func(w []float32) { all = append(all, slices.Clone(w)) }) })
	fmt.Printf("accuracy %.3f, weights %08x\n", results[len(results)-1].Value(), digits.Sum(all...))
}

// An opener gives access to the memory of a tensor.
type opener = func(use func([]float32))

func forWeights(trainer *train.Trainer, f func(open opener)) {
	for v := range trainer.Store().IterVariables() {
		if v.Trainable {
			f(func(use func([]float32)) { tensors.MustMutableFlatData(v.MustValue(), use) })
		}
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	epochs := flag.Int("epochs", 5, "walks through the training data")
	flag.Parse()
	data := digits.New(1, 4000)
	images, labels := tensorsOf(digits.New(2, 500), rand.Perm(500))
	test, err := dataset.InMemoryFromData(gobackend.GetBackend(), "test", []any{images}, []any{labels})
	check(err)
	test.BatchSize(500, false)

	store := model.NewStore()
	check(store.SetRNGStateFromSeed(1))
	sgd := optimizer.StochasticGradientDescent().WithDecay(false).WithLearningRate(0.1).Done()
	accuracy := []metric.Interface{metric.NewSparseCategoricalAccuracy("accuracy", "accuracy")}
	trainer := train.NewTrainer(gobackend.GetBackend(), store, perceptron, loss.SparseCategoricalCrossEntropyLogits, sgd, nil, accuracy)
	report(trainer, test) // of weights that have learned nothing
	t, err := loop.Join(context.Background())
	check(err)
	forWeights(trainer, func(open opener) { t.Weights("", open) })
	for shard := range t.Shards(elastic.Samples{Count: 4000, Batch: 64, Epochs: *epochs}) {
		learn(trainer, data, shard.Samples)
		t.Step()
	}
	check(t.Close())
	report(trainer, test)
}
