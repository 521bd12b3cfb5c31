// Recipes fits a linear model with Gorgonia. It accumulates gradients over four batches, clips them by their global norm, warms the
// learning rate up, saves the best weights to best.safetensors, and stops early. docs/go/loops.md explains each part.
package main

import (
	"fmt"
	"log"
	"math"
	"math/rand"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/elastic/safetensors/weights"
	bridge "github.com/ringrun/ringrun/gorgonia_bridge"
)

const (
	features, batchSize, batches = 6, 12, 8
	rate, warmUp, maxNorm        = 0.5, 8, 4
)

func main() {
	ring := bridge.MustJoin()
	defer ring.Close()

	random := rand.New(rand.NewSource(1))
	inputs, targets := drawPoints(random, batches*batchSize)
	testInputs, testTargets := drawPoints(random, 100)

	g := gorgonia.NewGraph()
	x, y := newMatrix(g, "x", batchSize, features), newMatrix(g, "y", batchSize, 2)
	w := newMatrix(g, "w", features, 2)
	params := gorgonia.Nodes{w}
	miss := gorgonia.Must(gorgonia.Sub(gorgonia.Must(gorgonia.Mul(x, w)), y))
	_, err := gorgonia.Grad(gorgonia.Must(gorgonia.Mean(gorgonia.Must(gorgonia.Square(miss)))), params...)
	check(err)

	evaluate := func() float64 { return meanSquaredError(floatsOf(w), testInputs, testTargets) }
	write := func() error {
		model, err := bridge.Weights(params)
		if err != nil {
			return err
		}
		return weights.Write("best.safetensors", model)
	}

	vm := gorgonia.NewTapeMachine(g, ring.VM(params...))
	adam := ring.Solver(gorgonia.NewAdamSolver(gorgonia.WithBatchSize(4)))
	steps := 0
	ring.Keep("steps", &steps)
	best, patience := math.Inf(1), 3
	ring.Keep("best", &best)
	ring.Keep("patience", &patience)

	for epoch := range ring.Epochs(100) {
		for b := range ring.Batches(batches) {
			copy(floatsOf(x), inputs[b*batchSize*features:])
			copy(floatsOf(y), targets[b*batchSize*2:])
			check(vm.RunAll())
			vm.Reset()

			if b%4 == 3 {
				clip(params)
				steps++
				gorgonia.WithLearnRate(rate * min(1, float64(steps)/warmUp))(adam)
				check(adam.Step(gorgonia.NodesToValueGrads(params)))
			}
		}

		loss := evaluate()
		ring.Once(func() { fmt.Printf("epoch %d: test loss %.4f\n", epoch+1, loss) })
		patience--
		if loss < best {
			best, patience = loss, 3
			ring.Save(write)
		}
		if patience == 0 {
			break
		}
	}
}

// clip scales the gradients down if their global norm exceeds maxNorm.
func clip(params gorgonia.Nodes) {
	gradients, squares := [][]float32{}, 0.0
	for _, p := range params {
		gradient, err := p.Grad()
		check(err)
		gradients = append(gradients, gradient.Data().([]float32))
		for _, x := range gradient.Data().([]float32) {
			squares += float64(x * x)
		}
	}

	scale := float32(min(1, maxNorm/math.Sqrt(squares)))
	for _, gradient := range gradients {
		for i := range gradient {
			gradient[i] *= scale
		}
	}
}

// drawPoints returns rows of features. The two targets of a row are their sum and its negative, with noise.
func drawPoints(random *rand.Rand, count int) (inputs, targets []float32) {
	for range count {
		sum := random.NormFloat64() / 10
		for range features {
			x := random.NormFloat64()
			inputs = append(inputs, float32(x))
			sum += x
		}
		targets = append(targets, float32(sum), float32(-sum))
	}
	return inputs, targets
}

func meanSquaredError(w, inputs, targets []float32) (mean float64) {
	for i, target := range targets {
		row, column := i/2, i%2
		miss := -target
		for f := range features {
			miss += inputs[row*features+f] * w[2*f+column]
		}
		mean += float64(miss*miss) / float64(len(targets))
	}
	return mean
}

func newMatrix(g *gorgonia.ExprGraph, name string, shape ...int) *gorgonia.Node {
	return gorgonia.NewMatrix(g, tensor.Float32, gorgonia.WithShape(shape...), gorgonia.WithName(name), gorgonia.WithInit(gorgonia.Zeroes()))
}

func floatsOf(n *gorgonia.Node) []float32 { return n.Value().Data().([]float32) }

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
