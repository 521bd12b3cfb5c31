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

const side, rows, testRows, batchSize = 16, 3072, 256, 48

var random = rand.New(rand.NewSource(1))

func main() {
	epochs := flag.Int("epochs", 3, "passes over the data")
	flag.Parse()
	ring := bridge.MustJoin()
	defer ring.Close()
	images, labels := drawLines(rows)
	testImages, testLabels := drawLines(testRows)

	filter, dense := newWeight(8, 1, 3, 3), newWeight(2*side*side, 2)
	train, test := newNetwork(batchSize, filter, dense), newNetwork(testRows, filter, dense)
	_, err := G.Grad(train.cost, train.weights...)
	check(err)

	vm := G.NewTapeMachine(train.graph, ring.VM(train.weights...))
	testVM := G.NewTapeMachine(test.graph, ring.VM())
	solver := ring.Solver(G.NewAdamSolver())
	best := math.Inf(1)
	ring.Keep("best", &best)
	for epoch := range ring.Epochs(*epochs) {
		loss := 0.0
		ring.Keep("loss", &loss)
		for b := range ring.Batches(rows / batchSize) {
			loss += train.run(vm, batchOf(images, b), batchOf(labels, b)) * batchSize / rows
			check(solver.Step(G.NodesToValueGrads(train.weights)))
		}

		testLoss := test.run(testVM, testImages, testLabels)
		ring.Once(func() { fmt.Printf("epoch %d: loss %.4f, test loss %.4f\n", epoch+1, loss, testLoss) })
		if testLoss < best {
			best = testLoss
			ring.Save(func() error { return save(filter, dense) })
		}
	}
}

// A network is a graph for one size of batches. Networks share the tensors of their weights.
type network struct {
	graph      *G.ExprGraph
	x, y, cost *G.Node
	weights    G.Nodes
	loss       G.Value
}

func newNetwork(size int, filter, dense *tensor.Dense) *network {
	g := G.NewGraph()
	n := &network{graph: g}
	n.x = G.NewTensor(g, G.Float32, 4, G.WithShape(size, 1, side, side), G.WithName("x"))
	n.y = G.NewMatrix(g, G.Float32, G.WithShape(size, 2), G.WithName("y"))
	n.weights = G.Nodes{G.NodeFromAny(g, filter, G.WithName("filter")), G.NodeFromAny(g, dense, G.WithName("dense"))}

	h := G.Must(G.Conv2d(n.x, n.weights[0], tensor.Shape{3, 3}, []int{1, 1}, []int{1, 1}, []int{1, 1}))
	h = G.Must(G.MaxPool2D(G.Must(G.Rectify(h)), tensor.Shape{2, 2}, []int{0, 0}, []int{2, 2}))
	h = G.Must(G.Mul(G.Must(G.Reshape(h, tensor.Shape{size, 2 * side * side})), n.weights[1]))
	n.cost = G.Must(G.Mean(G.Must(G.Square(G.Must(G.Sub(h, n.y))))))
	G.Read(n.cost, &n.loss)
	return n
}

// run makes a pass, and returns the mean loss.
func (n *network) run(vm G.VM, images, labels tensor.Tensor) float64 {
	vm.Reset()
	check(G.Let(n.x, images))
	check(G.Let(n.y, labels))
	check(vm.RunAll())
	return float64(n.loss.Data().(float32))
}

func newWeight(shape ...int) *tensor.Dense {
	value := tensor.New(tensor.WithShape(shape...), tensor.Of(tensor.Float32))
	for i := range value.Float32s() {
		value.Float32s()[i] = float32(random.NormFloat64()) / 10
	}
	return value
}

// save renames its file at the end, so that a kill cannot leave half of it.
func save(filter, dense *tensor.Dense) error {
	text, err := json.Marshal([]any{filter.Data(), dense.Data()})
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

func batchOf(all *tensor.Dense, b int) tensor.Tensor {
	batch, err := all.Slice(G.S(b*batchSize, (b+1)*batchSize))
	check(err)
	return batch
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
