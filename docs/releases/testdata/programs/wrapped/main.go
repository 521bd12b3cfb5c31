// Wrapped is a loop with BatchSize, Epochs and a kept variable, with only the names of 162cbb5.
package main

import (
	"flag"
	"fmt"
	"log"
	"math"
	"time"

	bridge "github.com/ringrun/ringrun/gorgonia_bridge"
	G "gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

const samples, features = 32, 3

func main() {
	hasAverage := flag.Bool("average", false, "write a moving average of the weights in the body of the loop")
	flag.Parse()

	ring := bridge.MustJoin()
	defer ring.Close()
	size := ring.BatchSize(8)

	g := G.NewGraph()
	x := G.NewMatrix(g, G.Float64, G.WithShape(size, features), G.WithName("x"))
	w := G.NewMatrix(g, G.Float64, G.WithShape(features, 2), G.WithName("w"), G.WithInit(G.RangedFrom(1)))
	average := G.NewMatrix(g, G.Float64, G.WithShape(features, 2), G.WithName("average"), G.WithInit(G.Zeroes()))
	_, err := G.Grad(G.Must(G.Mean(G.Must(G.Square(G.Must(G.Mul(x, w)))))), w)
	check(err)

	vm := G.NewTapeMachine(g, ring.VM(w))
	solver := ring.Solver(G.NewAdamSolver(G.WithLearnRate(0.1)))
	firstWeights := 0.0
	ring.Keep("first weights", &firstWeights)

	for range ring.Epochs(3) {
		for b := range ring.Batches(samples / size) {
			check(G.Let(x, batch(b, size)))
			check(vm.RunAll())
			check(solver.Step(G.NodesToValueGrads(G.Nodes{w})))
			vm.Reset()
			time.Sleep(30 * time.Millisecond) // for the checkpoint of each step

			if *hasAverage {
				for i, weight := range floats(w) {
					floats(average)[i] += (weight - floats(average)[i]) / 10
				}
			}
		}
		firstWeights += floats(w)[0]
	}
	fmt.Printf("result: %.6f %.6f %.6f\n", floats(w), floats(average), firstWeights)
}

func floats(n *G.Node) []float64 { return n.Value().Data().([]float64) }

func batch(b, size int) tensor.Tensor {
	values := make([]float64, size*features)
	for i := range values {
		n := float64(b*len(values) + i)
		values[i] = math.Sin(n * n)
	}
	return tensor.New(tensor.WithShape(size, features), tensor.WithBacking(values))
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
