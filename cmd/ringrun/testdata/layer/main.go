// Layer trains one large layer on few rows with bridge.MustJoin, so that its peers spend much of a pass in their sum. It prints
// a hash of the weights, and the sum of its losses.
package main

import (
	"flag"
	"fmt"
	"hash/crc32"
	"log"
	"math"
	"os"
	"runtime"
	"syscall"
	"time"

	G "gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	bridge "github.com/ringrun/ringrun/gorgonia_bridge"
)

const rows, stepsPerEpoch = 4, 8

func main() {
	width := flag.Int("width", 1000, "of the layer")
	epochs := flag.Int("epochs", 3, "passes over the data")
	dieAfter := flag.Float64("die-after", 0, "in the second epoch the peer of rank 1 dies, after this fraction of a pass")
	flag.Parse()
	runtime.GOMAXPROCS(2) // for the timer of a kill

	ring := bridge.MustJoin()
	defer ring.Close()

	g := G.NewGraph()
	x := G.NewMatrix(g, G.Float32, G.WithShape(rows, *width), G.WithName("x"))
	weights := waves(*width, *width, 0)
	w := G.NodeFromAny(g, weights, G.WithName("w"))
	cost := G.Must(G.Mean(G.Must(G.Square(G.Must(G.Sub(G.Must(G.Mul(x, w)), x))))))
	_, err := G.Grad(cost, w)
	check(err)
	var loss G.Value
	G.Read(cost, &loss)

	vm := G.NewTapeMachine(g, ring.VM(w))
	solver := ring.Solver(G.NewAdamSolver())
	losses := 0.0
	ring.Keep("losses", &losses)

	var passTime time.Duration
	for epoch := range ring.Epochs(*epochs) {
		for b := range ring.Batches(stepsPerEpoch) {
			check(G.Let(x, waves(rows, *width, b*rows**width)))

			isDue := *dieAfter > 0 && epoch == 1 && b == stepsPerEpoch/2 && ring.Group().Rank() == 1
			isDying := isDue && os.Mkdir(flag.Arg(0), 0o700) == nil // only once
			if isDying {
				delay := time.Duration(*dieAfter * float64(passTime))
				time.AfterFunc(delay, func() { syscall.Kill(os.Getpid(), syscall.SIGKILL) })
			}

			began := time.Now()
			check(vm.RunAll())
			passTime = time.Since(began)
			if isDying {
				select {} // this pass was faster than the last
			}

			losses += float64(loss.Data().(float32))
			check(solver.Step(G.NodesToValueGrads(G.Nodes{w})))
			vm.Reset()
		}
	}

	ring.Save(func() error {
		_, err := fmt.Printf("result: %08x %.8g\n", crc32.ChecksumIEEE(weights.Raw), losses)
		return err
	})
}

func waves(rows, columns, first int) *tensor.Dense {
	values := make([]float32, rows*columns)
	for i := range values {
		values[i] = float32(math.Sin(float64(first+i))) / 10
	}
	return tensor.New(tensor.WithShape(rows, columns), tensor.WithBacking(values))
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
