package main

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"

	"github.com/ringrun/ringrun/cmd/internal/handwriting"
	"github.com/ringrun/ringrun/elastic/data"
)

const (
	side           = 28
	features       = side*side/4 + 1
	generatedCount = 10000 // as many as MNIST's test set has
)

// A sample is an image at half its resolution, which makes the grid cheap, followed by a 1 for the bias.
type sample struct {
	x     []float32
	digit int
}

// newSample shrinks an image whose pixels go from 0 to ink. The features keep about the norm of the image, so that
// the usual learning rates have their usual effect.
func newSample[T byte | float32](pixels []T, ink float32, digit int) sample {
	x := make([]float32, features)
	for i, p := range pixels {
		row, column := i/side/2, i%side/2
		x[row*side/2+column] += float32(p) / ink / 2
	}
	x[features-1] = 1
	return sample{x, digit}
}

// loadDigits splits MNIST's test set, or generated digits if dir is empty, into four fifths and one fifth.
func loadDigits(dir string) (train, test []sample, err error) {
	var all []sample
	if dir == "" {
		all = generate()
	} else {
		all, err = readMNIST(dir)
	}
	cut := len(all) / 5 * 4
	return all[:cut], all[cut:], err
}

func generate() (all []sample) {
	pixels := make([]byte, side*side)
	for i := range generatedCount {
		digit := handwriting.Draw(pixels, 1, i)
		all = append(all, newSample(pixels, 255, digit))
	}
	return all
}

func readMNIST(dir string) (all []sample, err error) {
	set, err := data.IDX(filepath.Join(dir, "t10k-images-idx3-ubyte.gz"), filepath.Join(dir, "t10k-labels-idx1-ubyte.gz"), data.Options{})
	if err != nil {
		return nil, err
	}
	defer set.Close()

	for batch, err := range set.Batches(context.Background(), 1) {
		if err != nil {
			return nil, err
		}
		if len(batch.X) != side*side || len(batch.Y) != classes {
			return nil, fmt.Errorf("the images in %s have %d pixels and %d classes, expected %d and %d", dir, len(batch.X), len(batch.Y), side*side, classes)
		}
		all = append(all, newSample(batch.X, 1, slices.Index(batch.Y, 1)))
	}
	return all, nil
}
