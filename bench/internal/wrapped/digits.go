package main

import (
	"context"
	"log"
	"path/filepath"

	G "gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/elastic/data"
)

// readDigits returns the 10,000 test images of MNIST, and their one-hot labels.
func readDigits(dir string) (images, labels *tensor.Dense) {
	set, err := data.IDX(filepath.Join(dir, "t10k-images-idx3-ubyte.gz"), filepath.Join(dir, "t10k-labels-idx1-ubyte.gz"), data.Options{})
	check(err)
	defer set.Close()

	var x, y []float32
	for batch, err := range set.Batches(context.Background(), 1) {
		check(err)
		x = append(x, batch.X...)
		y = append(y, batch.Y...)
	}

	count := len(y) / classes
	if count < *rows+*batchRows {
		log.Fatalf("%s has %d images, so -rows %d leaves too few for the test", dir, count, *rows)
	}
	return matrixOf(x, pixels), matrixOf(y, classes)
}

// matrixOf returns a matrix with the element type of the model.
func matrixOf[T float32 | float64](values []T, columns int) *tensor.Dense {
	shape := tensor.WithShape(len(values)/columns, columns)
	if *isFloat32 {
		return tensor.New(shape, tensor.WithBacking(convert[float32](values)))
	}
	return tensor.New(shape, tensor.WithBacking(convert[float64](values)))
}

func convert[To, From float32 | float64](values []From) []To {
	converted := make([]To, len(values))
	for i, value := range values {
		converted[i] = To(value)
	}
	return converted
}

// accuracy returns the percentage of right answers among the rows that were not trained on.
func (m *model) accuracy(images, labels *tensor.Dense) float64 {
	largest := func(t tensor.Tensor) []int {
		indices, err := tensor.Argmax(t, 1)
		check(err)
		return indices.Data().([]int)
	}

	var scores G.Value
	vm := G.NewTapeMachine(m.graph.SubgraphRoots(G.Read(m.scores, &scores)))
	defer vm.Close()

	truth := largest(labels)
	right, all := 0, 0
	for b := *rows / m.batch; b < len(truth)/m.batch; b++ {
		feed(m.inputs, images, b)
		check(vm.RunAll())
		for row, class := range largest(scores.(tensor.Tensor)) {
			if class == truth[b*m.batch+row] {
				right++
			}
			all++
		}
		vm.Reset()
	}
	return 100 * float64(right) / float64(all)
}
