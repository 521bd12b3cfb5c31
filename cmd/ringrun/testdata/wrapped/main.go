// Wrapped trains an autoencoder with bridge.MustJoin. It has the habits of Gorgonia's users: it relies on rand.Seed,
// ignores the error of Step, and exits at once on Ctrl-C.
package main

import (
	"flag"
	"fmt"
	"math/rand"
	"os"
	"os/signal"
	"slices"
	"syscall"
	"time"

	G "gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	bridge "github.com/ringrun/ringrun/gorgonia_bridge"
)

const samples, width = 480, 6

func main() {
	rows := flag.Int("rows", 4, "of a batch")
	fault := flag.String("fault", "", "in the third epoch: die, panic or dawdle")
	divides := flag.Bool("divides", false, "use BatchSize and Epochs")
	flag.Parse()

	signals := make(chan os.Signal, 1)
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM)
	go func() {
		fmt.Println("got", <-signals)
		os.Exit(1)
	}()

	ring := bridge.MustJoin()
	defer ring.Close()

	rand.Seed(7)
	data := random(samples, width)
	encoder, decoder := random(width, 2), random(2, width)
	epochs := slices.Values([]int{0, 1, 2, 3, 4, 5})
	if *divides {
		*rows = ring.BatchSize(3 * *rows)
		epochs = ring.Epochs(6)
	}

	g := G.NewGraph()
	x := G.NewMatrix(g, G.Float32, G.WithShape(*rows, width))
	weights := G.Nodes{G.NodeFromAny(g, encoder), G.NodeFromAny(g, decoder)}
	output := G.Must(G.Mul(G.Must(G.Tanh(G.Must(G.Mul(x, weights[0])))), weights[1]))
	G.Grad(G.Must(G.Mean(G.Must(G.Square(G.Must(G.Sub(output, x)))))), weights...)
	vm := G.NewTapeMachine(g, G.BindDualValues(weights...))

	adam := G.NewAdamSolver()
	solver := ring.Solver(adam)
	for epoch := range epochs {
		G.WithLearnRate(0.01 / float64(1+epoch))(adam)
		for b := range ring.Batches(samples / *rows) {
			batch, _ := data.Slice(G.S(b**rows, (b+1)**rows))
			G.Let(x, batch)
			vm.RunAll()
			if epoch >= 2 && b >= 10 {
				suffer(*fault)
			}
			solver.Step(G.NodesToValueGrads(weights))
			vm.Reset()
		}
	}

	ring.Save(func() error {
		_, err := fmt.Println(ring.Group().Steps(), "steps:", weights[0].Value().Data())
		return err
	})
}

func random(rows, columns int) *tensor.Dense {
	d := tensor.New(tensor.WithShape(rows, columns), tensor.Of(tensor.Float32))
	for i := range d.Float32s() {
		d.Float32s()[i] = rand.Float32() - 0.5
	}
	return d
}

func suffer(fault string) {
	switch fault {
	case "die":
		if os.Getenv("RANK") == "0" && os.Mkdir(flag.Arg(0), 0o700) == nil { // only once
			syscall.Kill(os.Getpid(), syscall.SIGKILL)
		}
	case "panic":
		panic("on purpose")
	case "dawdle":
		fmt.Println("dawdling")
		time.Sleep(300 * time.Millisecond) // it cannot block, since a drain takes further steps
	}
}
