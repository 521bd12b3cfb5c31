// Wrapped trains an autoencoder with bridge.MustJoin. It has the habits of Gorgonia's users: it relies on rand.Seed, sums its
// loss, counts its steps for a schedule, ignores errors, and exits at once on Ctrl-C.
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

const samples, rows, width = 480, 12, 6

var (
	fault        = flag.String("fault", "", "in the third epoch: die, panic or dawdle")
	countsEpochs = flag.Bool("count-epochs", false, "do not use Epochs")
	lacksVM      = flag.Bool("no-vm", false, "compute with Gorgonia's own machine")
	marksRows    = flag.Bool("mark-rows", false, "mark the rows with this peer's rank, and print the sum of a pass's marks")
)

func main() {
	flag.Parse()
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM)
	go func() {
		fmt.Println("got", <-signals)
		os.Exit(1)
	}()

	var options []bridge.RingOption
	if *marksRows {
		options = append(options, bridge.RandomInputs())
	}
	ring := bridge.MustJoin(options...)
	defer ring.Close()

	rand.Seed(7)
	data := random(samples, width)
	marks := tensor.New(tensor.WithShape(rows, width), tensor.Of(tensor.Float32))

	g := G.NewGraph()
	x := G.NewMatrix(g, G.Float32, G.WithShape(rows, width))
	weights := G.Nodes{G.NodeFromAny(g, random(width, 2)), G.NodeFromAny(g, random(2, width))}
	output := G.Must(G.Mul(G.Must(G.Tanh(G.Must(G.Mul(x, weights[0])))), weights[1]))
	cost := G.Must(G.Sum(G.Must(G.Square(G.Must(G.Sub(output, x))))))
	inputSum := G.Must(G.Sum(x))
	G.Grad(cost, weights...)

	option := ring.VM
	if *lacksVM {
		option = G.BindDualValues
	}
	vm := G.NewTapeMachine(g, option(weights...))
	solver := ring.Solver(G.NewAdamSolver())
	steps, loss := 0, float32(0)
	ring.Keep("steps", &steps)
	ring.Total("loss", &loss)

	epochs := ring.Epochs(6)
	if *countsEpochs {
		epochs = slices.Values([]int{0, 1, 2, 3, 4, 5})
	}
	for epoch := range epochs {
		loss = 0
		for b := range ring.Batches(samples / rows) {
			batch, _ := data.Slice(G.S(b*rows, (b+1)*rows))
			if *marksRows {
				marks.Memset(float32(ring.Group().Rank()))
				batch = marks
			}
			G.Let(x, batch)
			if epoch >= 2 && b >= 10 {
				suffer(ring)
			}
			vm.RunAll()
			loss += cost.Value().Data().(float32)

			steps++
			G.WithLearnRate(0.01 / (1 + float64(steps)/100))(solver)
			solver.Step(G.NodesToValueGrads(weights))
			vm.Reset()
		}
	}

	ring.Save(func() error {
		if *marksRows {
			fmt.Println("marks:", inputSum.Value().Data().(float32)/width)
		}
		_, err := fmt.Println(steps, "steps:", append([]float32{loss / samples}, weights[0].Value().Data().([]float32)...))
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

// suffer is called just before a pass.
func suffer(ring *bridge.Ring) {
	switch *fault {
	case "die":
		dieInPass(ring.Group().Rank(), flag.Arg(0))
	case "panic":
		panic("on purpose")
	case "dawdle":
		fmt.Println("dawdling")
		time.Sleep(300 * time.Millisecond) // it cannot block, since a drain takes further steps
	}
}

// dieInPass kills rank 0, once in a run. Rank 1 stays out of the pass until then, so no peer can have finished it.
func dieInPass(rank int, sign string) {
	hasDied := func() bool {
		_, err := os.Stat(sign)
		return err == nil
	}

	if rank == 0 && !hasDied() {
		time.AfterFunc(200*time.Millisecond, func() {
			os.Mkdir(sign, 0o700)
			syscall.Kill(os.Getpid(), syscall.SIGKILL)
		})
	}
	for rank == 1 && !hasDied() {
		time.Sleep(10 * time.Millisecond)
	}
}
