package bridge_test

import (
	"fmt"
	"log"
	"math"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	bridge "github.com/ringrun/ringrun/gorgonia_bridge"
)

// This loop reports the loss of each epoch, evaluates on other points, saves the best model, and stops early.
// It prints the same lines with any number of peers.
func ExampleRing() {
	const rows, size = 48, 24
	ring := bridge.MustJoin()
	defer ring.Close()

	g := gorgonia.NewGraph()
	xs, ys := make([]float64, size), make([]float64, size)
	x := gorgonia.NodeFromAny(g, tensor.New(tensor.WithBacking(xs)), gorgonia.WithName("x"))
	y := gorgonia.NodeFromAny(g, tensor.New(tensor.WithBacking(ys)), gorgonia.WithName("y"))
	slope := gorgonia.NewScalar(g, gorgonia.Float64, gorgonia.WithName("slope"), gorgonia.WithValue(0.0))
	miss := gorgonia.Must(gorgonia.Sub(gorgonia.Must(gorgonia.Mul(x, slope)), y))
	cost := gorgonia.Must(gorgonia.Mean(gorgonia.Must(gorgonia.Square(miss))))
	var batchLoss gorgonia.Value
	gorgonia.Read(cost, &batchLoss)
	check := func(err error) {
		if err != nil {
			log.Fatal(err)
		}
	}
	_, err := gorgonia.Grad(cost, slope)
	check(err)

	vm := gorgonia.NewTapeMachine(g, ring.VM(slope))
	defer vm.Close()
	solver := ring.Solver(gorgonia.NewVanillaSolver(gorgonia.WithLearnRate(0.5)))

	best := math.Inf(1)
	ring.Keep("best", &best) // a peer that joins late gets it from the others
	for epoch := range ring.Epochs(100) {
		loss := 0.0
		ring.Keep("loss", &loss) // for a peer that joins in the middle of the epoch
		for b := range ring.Batches(rows / size) {
			for row := range size {
				xs[row] = float64(b*size+row) / rows
				ys[row] = 2 * xs[row]
			}
			check(vm.RunAll())
			loss += batchLoss.Data().(float64) * size
			check(solver.Step(gorgonia.NodesToValueGrads(gorgonia.Nodes{slope})))
			vm.Reset()
		}

		learned := slope.Value().Data().(float64)
		testError := make([]float64, 1)
		ring.Sum(10, testError, func(b int, sums []float64) { // the peers divide 10 test points
			point := float64(b) / 10
			sums[0] += math.Abs(learned*point-2*point) / 10
		})
		ring.Once(func() { fmt.Printf("epoch %d: loss %.3f, test error %.3f\n", epoch, loss/rows, testError[0]) })

		if testError[0] < best {
			best = testError[0]
			ring.Save(func() error { // a real program writes a file here
				_, err := fmt.Printf("saved y = %.2f x\n", learned)
				return err
			})
		}
		if best < 0.1 {
			break
		}
	}
	// Output:
	// epoch 0: loss 1.121, test error 0.359
	// saved y = 1.20 x
	// epoch 1: loss 0.178, test error 0.143
	// saved y = 1.68 x
	// epoch 2: loss 0.028, test error 0.057
	// saved y = 1.87 x
}
