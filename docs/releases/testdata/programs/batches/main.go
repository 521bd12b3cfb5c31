// Batches is a loop over Batches with the names of 61ee11f, in which each of two peers has computed one batch of a step.
// With -upgraded it has the changes that later versions need to train the same model.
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

const rows, features = 4, 3

func main() {
	isUpgraded := flag.Bool("upgraded", false, "use ring.VM, and add up the gradients of two batches")
	flag.Parse()

	ring := bridge.MustJoin()
	defer ring.Close()

	g := G.NewGraph()
	x := G.NewMatrix(g, G.Float64, G.WithShape(rows, features), G.WithName("x"))
	w := G.NewMatrix(g, G.Float64, G.WithShape(features, 2), G.WithName("w"), G.WithInit(G.RangedFrom(1)))
	_, err := G.Grad(G.Must(G.Mean(G.Must(G.Square(G.Must(G.Mul(x, w)))))), w)
	check(err)

	option, perStep := G.BindDualValues(w), 1
	if *isUpgraded {
		option, perStep = ring.VM(w), 2
	}

	vm := G.NewTapeMachine(g, option)
	solver := ring.Solver(G.NewAdamSolver(G.WithLearnRate(0.1), G.WithBatchSize(float64(perStep))))
	for range 3 {
		for b := range ring.Batches(8) {
			check(G.Let(x, batch(b)))
			check(vm.RunAll())
			if (b+1)%perStep == 0 {
				check(solver.Step(G.NodesToValueGrads(G.Nodes{w})))
			}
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
