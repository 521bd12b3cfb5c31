package bridge_test

import (
	"fmt"
	"log"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	bridge "github.com/ringrun/ringrun/gorgonia_bridge"
)

// This loop fits a slope to points. Started by itself it trains alone; under ringrun the peers divide each batch.
func Example() {
	const rows, size = 48, 24
	xs, ys := make([]float64, rows), make([]float64, rows)
	for i := range rows {
		xs[i] = float64(i) / rows
		ys[i] = 2 * xs[i]
	}

	ring := bridge.MustJoin()
	defer ring.Close()

	g := gorgonia.NewGraph()
	x := gorgonia.NewVector(g, gorgonia.Float64, gorgonia.WithShape(size), gorgonia.WithName("x"))
	y := gorgonia.NewVector(g, gorgonia.Float64, gorgonia.WithShape(size), gorgonia.WithName("y"))
	slope := gorgonia.NewScalar(g, gorgonia.Float64, gorgonia.WithName("slope"), gorgonia.WithValue(0.0))
	miss := gorgonia.Must(gorgonia.Sub(gorgonia.Must(gorgonia.Mul(x, slope)), y))
	loss := gorgonia.Must(gorgonia.Mean(gorgonia.Must(gorgonia.Square(miss))))
	check := func(err error) {
		if err != nil {
			log.Fatal(err)
		}
	}
	_, err := gorgonia.Grad(loss, slope)
	check(err)

	vm := gorgonia.NewTapeMachine(g, ring.VM(slope))
	defer vm.Close()
	solver := ring.Solver(gorgonia.NewVanillaSolver(gorgonia.WithLearnRate(0.5)))
	for range ring.Epochs(20) {
		for b := range ring.Batches(rows / size) {
			lo, hi := b*size, (b+1)*size
			check(gorgonia.Let(x, tensor.New(tensor.WithBacking(xs[lo:hi]))))
			check(gorgonia.Let(y, tensor.New(tensor.WithBacking(ys[lo:hi]))))
			check(vm.RunAll())
			check(solver.Step(gorgonia.NodesToValueGrads(gorgonia.Nodes{slope})))
			vm.Reset()
		}
	}

	ring.Once(func() { fmt.Printf("y = %.2f x\n", slope.Value().Data()) })
	// Output: y = 2.00 x
}
