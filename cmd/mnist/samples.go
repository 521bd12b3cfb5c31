package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/elastic/data"
)

// readData reads a folder in the layout of MNIST: the train-* files and the
// t10k-* files to test with, or, where there are only the latter, four fifths of
// them to train and the rest to test with. Files may be gzipped, whatever their
// names say; see spellings for those.
func readData(dir string) (train, test *samples, err error) {
	test, err = readSamples(dir, "t10k")
	if err != nil {
		return nil, nil, err
	}
	train, err = readSamples(dir, "train")
	if errors.Is(err, fs.ErrNotExist) && find(dir, "train-images-idx3-ubyte") == "" && find(dir, "train-labels-idx1-ubyte") == "" {
		train, test = test.split(test.count() * 4 / 5)
		err = nil
	}
	if err != nil {
		return nil, nil, err
	}
	if train.count() == 0 || test.count() == 0 {
		return nil, nil, fmt.Errorf("%s: %d samples to train and %d to test with, want at least one of each", dir, train.count(), test.count())
	}
	return train, test, nil
}

// readSamples reads the images and labels of one part. Their digest is in checkpoints, so it stays as it is.
func readSamples(dir, part string) (*samples, error) {
	images, labels := part+"-images-idx3-ubyte", part+"-labels-idx1-ubyte"
	for _, name := range []*string{&images, &labels} {
		path := find(dir, *name)
		if path == "" {
			return nil, fmt.Errorf("%s: %w: expected the file %s or %s.gz", dir, fs.ErrNotExist, *name, *name)
		}
		*name = path
	}
	s, err := readIDX(images, labels)
	if err != nil {
		return nil, err
	}
	s.digest = data.NewDigest(images, "image")
	for i, label := range s.labels {
		s.digest.Add(append(slices.Clone(s.pixels[i*imageBytes:][:imageBytes]), label))
	}
	return s, nil
}

// spellings are the names under which sites offer a file: as its author does, and
// with a dot before idx, as Kaggle does; each also with .gz, or as a folder with the
// file in it.
func spellings(name string) []string {
	var all []string
	for _, n := range []string{name, strings.Replace(name, "-idx", ".idx", 1)} {
		all = append(all, n, n+".gz", filepath.Join(n, n))
	}
	return all
}

// find returns the path of a file under one of its names, or nothing.
func find(dir, name string) string {
	for _, n := range spellings(name) {
		path := filepath.Join(dir, n)
		if info, err := os.Stat(path); err == nil && !info.IsDir() {
			return path
		}
	}
	return ""
}

// readIDX reads images in the format of MNIST and their labels, or zeros if there is no file with those.
func readIDX(images, labels string) (*samples, error) {
	set, err := data.IDX(images, labels, data.Options{Numbers: true})
	if err != nil {
		return nil, err
	}
	defer set.Close()
	if shape := set.Shape(); !slices.Equal(shape, []int{1, side, side}) {
		return nil, fmt.Errorf("%s: its samples have the shape %v, want images of %dx%d", images, shape, side, side)
	}
	return readSet(set, images, func(i int, y []float32) (byte, error) {
		switch {
		case len(y) == 0:
			return 0, nil
		case !isDigit(y[0]):
			return 0, fmt.Errorf("%s: label %d is %v, want 0 to %d", labels, i, y[0], classes-1)
		}
		return byte(y[0]), nil
	})
}

// readSet reads the images of path. digit makes their labels of Y.
func readSet(set *data.Set, path string, digit func(i int, y []float32) (byte, error)) (*samples, error) {
	s := &samples{pixels: make([]byte, 0, set.Len()*imageBytes), labels: make([]byte, set.Len())}
	x, y := make([]float32, set.Width()), make([]float32, set.Outputs())
	for i := range s.labels {
		err := set.Read(i, x, y)
		if err == nil {
			s.labels[i], err = digit(i, y)
		}
		if err != nil {
			return nil, err
		}
		for _, v := range x {
			if !(v >= 0 && v <= 1) {
				return nil, fmt.Errorf("%s: image %d has a pixel of %v, want bytes", path, i, v)
			}
			s.pixels = append(s.pixels, byte(v*255+.5))
		}
	}
	return s, nil
}
