// Command wrapped trains float64 models on random images, with the ops and the loop of an ordinary Gorgonia program.
// Its benchmark compares the plain loop with the wrapped one:
//
//	go test ./bench/internal/wrapped -bench . -benchtime 3x -timeout 30m
package main

import (
	"flag"
	"fmt"
	"iter"
	"log"
	"math/rand/v2"

	G "gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	bridge "github.com/ringrun/ringrun/gorgonia_bridge"
)

var (
	modelName = flag.String("model", "mlp", "mlp, convnet or vae")
	isPlain   = flag.Bool("plain", false, "train without ringrun")
	rows      = flag.Int("rows", 5000, "rows in an epoch")
	epochs    = flag.Int("epochs", 1, "passes over the data")
)

const (
	side     = 28
	pixels   = side * side
	classes  = 10
	stepRows = 100
)

func main() {
	log.SetFlags(0)
	flag.Parse()
	build, ok := models[*modelName]
	if !ok {
		log.Fatalf("unknown -model %q: use mlp, convnet or vae", *modelName)
	}

	var ring *bridge.Ring
	batch := stepRows
	if !*isPlain {
		ring = bridge.MustJoin()
		defer ring.Close()
		batch = ring.BatchSize(stepRows)
	}

	m := newModel(batch)
	cost, solver := build(m)
	var loss G.Value
	G.Read(cost, &loss)
	_, err := G.Grad(cost, m.weights...)
	check(err)

	option := G.BindDualValues(m.weights...)
	batches := upTo
	if ring != nil {
		option = ring.VM(m.weights...)
		solver = ring.Solver(solver)
		batches = ring.Batches
	}
	vm := G.NewTapeMachine(m.graph, option)
	defer vm.Close()

	images, labels := dataset(*rows)
	for range *epochs {
		for b := range batches(*rows / batch) {
			feed(m.images, images, b)
			feed(m.labels, labels, b)
			check(vm.RunAll())
			check(solver.Step(G.NodesToValueGrads(m.weights)))
			vm.Reset()
		}
	}
	fmt.Println("loss of the last batch:", loss)
}

func upTo(n int) iter.Seq[int] {
	return func(yield func(int) bool) {
		for i := range n {
			if !yield(i) {
				return
			}
		}
	}
}

// dataset returns noise in which each class brightens one row of the image, and one-hot labels.
func dataset(rows int) (images, labels *tensor.Dense) {
	random := rand.New(rand.NewPCG(1, 2))
	x, y := make([]float64, rows*pixels), make([]float64, rows*classes)
	for i := range x {
		x[i] = random.Float64() / 2
	}

	for row := range rows {
		class := random.IntN(classes)
		y[row*classes+class] = 1
		for column := range side {
			x[row*pixels+2*class*side+column] += 0.1
		}
	}

	images = tensor.New(tensor.WithShape(rows, pixels), tensor.WithBacking(x))
	labels = tensor.New(tensor.WithShape(rows, classes), tensor.WithBacking(y))
	return images, labels
}

// feed gives an input batch b of the data.
func feed(input *G.Node, data *tensor.Dense, b int) {
	size := input.Shape()[0]
	part, err := data.Slice(G.S(b*size, (b+1)*size))
	check(err)
	check(G.Let(input, part))
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
