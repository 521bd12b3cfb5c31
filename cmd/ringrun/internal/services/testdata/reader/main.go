// Reader is a wrapped Gorgonia loop with one batch for each byte of the file that its argument names.
package main

import (
	"flag"
	"fmt"
	"log"
	"os"
	"time"

	G "gorgonia.org/gorgonia"

	bridge "github.com/ringrun/ringrun/gorgonia_bridge"
)

func main() {
	epochs := flag.Int("epochs", 2, "epochs to train")
	early := flag.Bool("early", false, "meet the other peers before reading the file")
	own := flag.Bool("own", false, "each host has its own file")
	pause := flag.Duration("pause", 10*time.Millisecond, "time of a step")
	flag.Parse()

	var options []bridge.RingOption
	if *own {
		options = append(options, bridge.RandomInputs())
	}
	ring := bridge.MustJoin(options...)
	defer ring.Close()
	if *early {
		ring.Group()
	}

	data, err := os.ReadFile(flag.Arg(0))
	check(err)
	host, _ := os.Hostname()
	fmt.Printf("%s reads %s\n", host, data)

	g := G.NewGraph()
	x := G.NewVector(g, G.Float32, G.WithName("x"), G.WithShape(2), G.WithInit(G.Ones()))
	w := G.NewVector(g, G.Float32, G.WithName("w"), G.WithShape(2), G.WithInit(G.Ones()))
	_, err = G.Grad(G.Must(G.Sum(G.Must(G.HadamardProd(x, w)))), w)
	check(err)
	vm := G.NewTapeMachine(g, ring.VM(w))
	solver := ring.Solver(G.NewVanillaSolver())

	for range *epochs {
		for b := range ring.Batches(len(data)) {
			x.Value().Data().([]float32)[0] = float32(data[b])
			check(vm.RunAll())
			fmt.Println("in batch", b)
			time.Sleep(*pause) // stands for more computation
			check(solver.Step(G.NodesToValueGrads(G.Nodes{w})))
			vm.Reset()
		}
	}
	ring.Save(func() error { return os.WriteFile("model", fmt.Append(nil, w.Value()), 0o666) })
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
