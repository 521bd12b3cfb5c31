// Batches is a loop over Batches with only the names of 61ee11f: each peer computes whole batches.
package main

import (
	"fmt"
	"log"
	"math"
	"time"

	bridge "github.com/ringrun/ringrun/gorgonia_bridge"
	G "gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

const rows, features = 4, 3

func main() {
	ring := bridge.MustJoin()
	defer ring.Close()

	g := G.NewGraph()
	x := G.NewMatrix(g, G.Float64, G.WithShape(rows, features), G.WithName("x"))
	w := G.NewMatrix(g, G.Float64, G.WithShape(features, 2), G.WithName("w"), G.WithInit(G.RangedFrom(1)))
	_, err := G.Grad(G.Must(G.Mean(G.Must(G.Square(G.Must(G.Mul(x, w)))))), w)
	check(err)

	vm := G.NewTapeMachine(g, G.BindDualValues(w))
	solver := ring.Solver(G.NewAdamSolver(G.WithLearnRate(0.1)))
	for range 3 {
		for b := range ring.Batches(8) {
			check(G.Let(x, batch(b)))
			check(vm.RunAll())
			check(solver.Step(G.NodesToValueGrads(G.Nodes{w})))
			vm.Reset()
			time.Sleep(30 * time.Millisecond) // for the checkpoint of each step
		}
	}
	fmt.Printf("result: %.6f\n", w.Value().Data())
}

func batch(b int) tensor.Tensor {
	values := make([]float64, rows*features)
	for i := range values {
		n := float64(b*len(values) + i)
		values[i] = math.Sin(n * n)
	}
	return tensor.New(tensor.WithShape(rows, features), tensor.WithBacking(values))
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
