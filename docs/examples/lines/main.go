// Lines trains a convolutional network with Gorgonia to tell horizontal from vertical lines, and writes its best weights
// to best.json. docs/go/tutorial.md explains it.
package main

import (
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"math"
	"math/rand"
	"os"

	bridge "github.com/ringrun/ringrun/gorgonia_bridge"
	G "gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

const side, rows = 16, 3072

var random = rand.New(rand.NewSource(1))

func main() {
	epochs := flag.Int("epochs", 3, "passes over the data")
	flag.Parse()
	images, labels := drawLines(rows)
	ring := bridge.MustJoin()
	defer ring.Close()
	size := ring.BatchSize(48)

	g := G.NewGraph()
	x := G.NewTensor(g, G.Float32, 4, G.WithShape(size, 1, side, side), G.WithName("x"))
	y := G.NewMatrix(g, G.Float32, G.WithShape(size, 2), G.WithName("y"))
	filter := newWeight(g, "filter", 8, 1, 3, 3)
	dense := newWeight(g, "dense", 2*side*side, 2)

	h := G.Must(G.Conv2d(x, filter, tensor.Shape{3, 3}, []int{1, 1}, []int{1, 1}, []int{1, 1}))
	h = G.Must(G.MaxPool2D(G.Must(G.Rectify(h)), tensor.Shape{2, 2}, []int{0, 0}, []int{2, 2}))
	h = G.Must(G.Mul(G.Must(G.Reshape(h, tensor.Shape{size, 2 * side * side})), dense))
	cost := G.Must(G.Mean(G.Must(G.Square(G.Must(G.Sub(h, y))))))
	var loss G.Value
	G.Read(cost, &loss)
	_, err := G.Grad(cost, filter, dense)
	check(err)

	vm := G.NewTapeMachine(g, ring.VM(filter, dense))
	solver := ring.Solver(G.NewAdamSolver(), bridge.Average("loss", &loss))
	best := math.Inf(1)
	ring.Keep("best", &best)
	for epoch := range ring.Epochs(*epochs) {
		for b := range ring.Batches(rows / size) {
			check(G.Let(x, batchOf(images, b, size)))
			check(G.Let(y, batchOf(labels, b, size)))
			check(vm.RunAll())
			check(solver.Step(G.NodesToValueGrads(G.Nodes{filter, dense})))
			vm.Reset()
		}

		last := ring.Metric("loss")
		fmt.Printf("epoch %d: loss %.4f\n", epoch+1, last)
		if last < best {
			best = last
			ring.Save(func() error { return save(filter, dense) })
		}
	}
}

func newWeight(g *G.ExprGraph, name string, shape ...int) *G.Node {
	value := tensor.New(tensor.WithShape(shape...), tensor.Of(tensor.Float32))
	for i := range value.Float32s() {
		value.Float32s()[i] = float32(random.NormFloat64()) / 10
	}
	return G.NodeFromAny(g, value, G.WithName(name))
}

// save renames its file at the end, so that a kill cannot leave half of it.
func save(filter, dense *G.Node) error {
	text, err := json.Marshal([]any{filter.Value().Data(), dense.Value().Data()})
	if err != nil {
		return err
	}
	if err := os.WriteFile("best.tmp", text, 0o644); err != nil {
		return err
	}
	return os.Rename("best.tmp", "best.json")
}

func drawLines(count int) (images, labels *tensor.Dense) {
	images = tensor.New(tensor.WithShape(count, 1, side, side), tensor.Of(tensor.Float32))
	labels = tensor.New(tensor.WithShape(count, 2), tensor.Of(tensor.Float32))
	for i := range count {
		direction, position := random.Intn(2), random.Intn(side)
		labels.Float32s()[2*i+direction] = 1

		pixels := images.Float32s()[i*side*side:][:side*side]
		for p := range pixels {
			pixels[p] = random.Float32() / 2
			if [2]int{p / side, p % side}[direction] == position {
				pixels[p] = 1
			}
		}
	}
	return images, labels
}

func batchOf(all *tensor.Dense, b, size int) tensor.Tensor {
	batch, err := all.Slice(G.S(b*size, (b+1)*size))
	check(err)
	return batch
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
