// Loop is a wrapped Gorgonia loop that overwrites the file "model" after each epoch.
package main

import (
	"flag"
	"fmt"
	"log"
	"math/rand/v2"
	"net"
	"os"
	"time"

	G "gorgonia.org/gorgonia"

	bridge "github.com/ringrun/ringrun/gorgonia_bridge"
)

const rows = 24

var (
	epochs       = flag.Int("epochs", 1e6, "epochs to train")
	batches      = flag.Int("batches", 20, "batches in an epoch")
	validate     = flag.Duration("validate", 0, "sleep for this time after each epoch, in place of an evaluation")
	width        = flag.Int("width", 64, "the weights are a square of this width")
	pause        = flag.Duration("pause", 0, "sleep for this time for each of this peer's rows, in place of a larger model")
	tell         = flag.String("tell", "", "send the types of the kernels to this UDP address")
	needsKernels = flag.Bool("needs-kernels", false, "fail with Gorgonia's own kernels")
)

func main() {
	flag.Parse()
	ring := bridge.MustJoin()
	defer ring.Close()

	g := G.NewGraph()
	x := G.NewMatrix(g, G.Float32, G.WithName("x"), G.WithShape(rows, *width), G.WithInit(G.Zeroes()))
	input, random := x.Value().Data().([]float32), rand.New(rand.NewPCG(1, 2))
	for i := range input {
		input[i] = float32(random.NormFloat64())
	}
	w := G.NewMatrix(g, G.Float32, G.WithName("w"), G.WithShape(*width, *width), G.WithInit(G.GlorotN(1)))
	_, err := G.Grad(G.Must(G.Mean(G.Must(G.Square(G.Must(G.Mul(x, w)))))), w)
	check(err)
	vm := G.NewTapeMachine(g, ring.VM(w))
	solver := ring.Solver(G.NewVanillaSolver())
	if _, isGorgonias := vm.Engine.(G.StandardEngine); *needsKernels && isGorgonias {
		log.Fatal("no kernels")
	}

	if *tell != "" {
		parts, err := net.Dial("udp", *tell)
		check(err)
		fmt.Fprintf(parts, "%T %T\n", G.WhichBLAS(), vm.Engine)
		check(parts.Close())
	}

	for range ring.Epochs(*epochs) {
		for b := range ring.Batches(*batches) {
			input[0] = float32(b)
			time.Sleep(rows * *pause / time.Duration(ring.Group().Size())) // stands for the computation
			check(vm.RunAll())
			check(solver.Step(G.NodesToValueGrads(G.Nodes{w})))
			vm.Reset()
		}

		time.Sleep(*validate)
		steps := ring.Group().Steps()
		ring.Save(func() error { return os.WriteFile("model", fmt.Append(nil, steps), 0o666) })
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
