package main

import (
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/ringrun/ringrun/elastic/data"
)

// samples is a data set in memory: images and their labels. load generates it or reads it from -data (MNIST's
// IDX files, folders of images, or a table), and fill copies a batch into the model's inputs.
type samples struct {
	pixels []byte // imageBytes each, 0 to 255
	labels []byte
	table  string // how a table was understood
	remark string // which column had the labels, or which folders were left out

	draw   func(i int)  // renders generated sample i if needed; nil if all samples are ready
	digest *data.Digest // lets peers check that they have the same data
}

const (
	side       = 28 // pixels
	imageBytes = side * side
	classes    = 10
)

func (s *samples) count() int { return len(s.labels) }

// load returns the training and the test set: read from -data, or generated.
func load(s settings) (train, test *samples, err error) {
	if s.data != "" {
		return readDataSet(s.data, s.table)
	}

	seed := s.seed + uint64(crc32.ChecksumIEEE([]byte(s.set))) // each set gets other digits
	return generated(seed, 0, generatedTrain), generated(seed, generatedTrain, generatedTest), nil
}

// drawAll renders all generated samples now, instead of on demand.
func (s *samples) drawAll() {
	if s.draw == nil {
		return
	}
	for i := range s.count() {
		s.draw(i)
	}
	s.draw = nil
}

// split cuts s into its first n samples and the rest.
func (s *samples) split(n int) (a, b *samples) {
	return &samples{pixels: s.pixels[:n*imageBytes], labels: s.labels[:n], digest: s.digest}, &samples{pixels: s.pixels[n*imageBytes:], labels: s.labels[n:]}
}

// fill writes the samples with the given numbers into the rows of a batch, x as
// brightness from 0 to 1 and y as one-hot labels. The rows that are left become
// zero in both, so that they add nothing to the loss.
func (s *samples) fill(x, y []float32, numbers []int) {
	clear(x[len(numbers)*imageBytes:])
	clear(y)
	for row, n := range numbers {
		if s.draw != nil {
			s.draw(n)
		}
		to, from := (*[imageBytes]float32)(x[row*imageBytes:]), (*[imageBytes]byte)(s.pixels[n*imageBytes:])
		for i := range imageBytes {
			to[i] = brightness[from[i]]
		}
		y[row*classes+int(s.labels[n])] = 1
	}
}

// brightness is pixel/255 for each value: a lookup is cheaper than a division.
var brightness = func() (b [256]float32) {
	for p := range b {
		b[p] = float32(p) / 255
	}
	return b
}()

// invert makes the digits light on dark, as in MNIST, if most pixels are light.
func (s *samples) invert() {
	light := 0
	for _, p := range s.pixels {
		light += int(p) - 128
	}
	for i, p := range s.pixels {
		if light > 0 {
			s.pixels[i] = 255 - p
		}
	}
}

// The sizes of the generated data set, used without -data.
const (
	generatedTrain = 8000
	generatedTest  = 2000
)

// readDataSet reads what -data names: a folder with the files of MNIST, one with a folder of images for
// each digit, or a table. Without a test set of its own, every fifth image is held out.
func readDataSet(path string, table tableOptions) (train, test *samples, err error) {
	if info, err := os.Stat(path); err != nil || info.IsDir() {
		return readFolder(path)
	}
	s, known, err := readDigits(path, table)
	switch {
	case err != nil:
		return nil, nil, err
	case known == "":
		return nil, nil, fmt.Errorf("-data %s: the images have no labels: expected a directory with the four MNIST files, or a table with %d columns", path, imageBytes+1)
	}
	counts := make([]int, classes)
	for _, digit := range s.labels {
		counts[digit]++
	}
	s.remark = fmt.Sprintf("the labels are in %s; the digits 0 to %d occur %v times", known, classes-1, counts)
	return s.holdOut(path)
}

// readFolder is readDataSet for folders.
func readFolder(path string) (train, test *samples, err error) {
	if hasDigitFolders(path) {
		s, err := readImages(path)
		if err != nil {
			return nil, nil, err
		}
		return s.holdOut(path)
	}
	all, _ := os.ReadDir(path) // readMNIST reports the error
	var others []string
	for _, e := range slices.Backward(all) { // of several, the last counts
		part, name := filepath.Join(path, e.Name()), strings.ToLower(e.Name())
		switch {
		case err != nil || !hasDigitFolders(part):
		case strings.HasPrefix(name, "train") && train == nil:
			train, err = readImages(part)
		case strings.HasPrefix(name, "test") && test == nil:
			test, err = readImages(part)
		default:
			others = slices.Insert(others, 0, e.Name())
		}
	}
	if train != nil && others != nil {
		train.remark = "the images in " + strings.Join(others, ", ") + " are left out: only one train directory and one test directory are read"
	}
	switch {
	case err != nil || train != nil && test != nil:
		return train, test, err
	case train != nil: // the test images have no labels, as on Kaggle
		return train.holdOut(path)
	}
	if train, test, err = readMNIST(path); errors.Is(err, fs.ErrNotExist) {
		err = fmt.Errorf("%w, or subdirectories 0 to %d with images", err, classes-1)
	}
	return train, test, err
}

// hasDigitFolders reports whether a folder has any of the folders 0 to 9.
func hasDigitFolders(path string) bool {
	for digit := range classes {
		if info, err := os.Stat(filepath.Join(path, strconv.Itoa(digit))); err == nil && info.IsDir() {
			return true
		}
	}
	return false
}

// holdOut sets every fifth image apart for testing.
func (s *samples) holdOut(path string) (train, test *samples, err error) {
	if s.count() < 5 {
		return nil, nil, fmt.Errorf("-data %s: %d images are too few to split into a training set and a test set", path, s.count())
	}
	train, test = &samples{digest: s.digest, remark: s.remark}, &samples{}
	for i, label := range s.labels {
		to := train
		if i%5 == 4 {
			to = test
		}
		to.pixels, to.labels = append(to.pixels, s.pixels[i*imageBytes:][:imageBytes]...), append(to.labels, label)
	}
	return train, test, nil
}

// readImages reads the folders 0 to 9.
func readImages(path string) (*samples, error) {
	set, err := data.Open(path, data.Options{Width: side, Height: side, Gray: true})
	if err != nil {
		return nil, err
	}
	defer set.Close()
	for _, name := range set.Classes() {
		if len(name) != 1 || name[0] < '0' || name[0] > '9' {
			return nil, fmt.Errorf("%s is a directory of images that is not named after a digit: expected only the directories 0 to %d", filepath.Join(path, name), classes-1)
		}
	}
	s := &samples{labels: make([]byte, set.Len())}
	x, y := make([]float32, set.Width()), make([]float32, set.Outputs())
	for i := range s.labels {
		if err := set.Read(i, x, y); err != nil {
			return nil, err
		}
		s.labels[i] = set.Classes()[slices.Index(y, 1)][0] - '0'
		for _, v := range x {
			s.pixels = append(s.pixels, byte(v*255+.5))
		}
	}
	if s.digest, err = set.Digest(); err != nil {
		return nil, err
	}
	s.invert()
	return s, nil
}

// readMNIST reads a folder in the layout of MNIST: the train-* files for training and the t10k-* files for
// testing. If there are only t10k-* files, it trains on four fifths of them and tests on the rest. Files
// may be gzipped under any name; spellings lists the accepted names.
func readMNIST(dir string) (train, test *samples, err error) {
	test, err = readPart(dir, "t10k")
	if err != nil {
		return nil, nil, err
	}
	train, err = readPart(dir, "train")
	if errors.Is(err, fs.ErrNotExist) && find(dir, "train-images-idx3-ubyte") == "" && find(dir, "train-labels-idx1-ubyte") == "" {
		train, test = test.split(test.count() * 4 / 5)
		err = nil
	}
	if err != nil {
		return nil, nil, err
	}
	if train.count() == 0 || test.count() == 0 {
		return nil, nil, fmt.Errorf("%s: %d training samples and %d test samples, expected at least one of each", dir, train.count(), test.count())
	}
	return train, test, nil
}

// readPart reads the images and labels of "train" or "t10k". The digest is stored in checkpoints, so
// the way it is computed must not change.
func readPart(dir, part string) (*samples, error) {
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
	var sample []byte
	for i, label := range s.labels {
		sample = append(append(sample[:0], s.pixels[i*imageBytes:][:imageBytes]...), label)
		s.digest.Add(sample)
	}
	return s, nil
}

// spellings returns the names under which an MNIST file is distributed: the original, and Kaggle's
// with a dot before idx; each also with .gz, or inside a folder of the same name.
func spellings(name string) []string {
	var all []string
	for _, n := range []string{name, strings.Replace(name, "-idx", ".idx", 1)} {
		all = append(all, n, n+".gz", filepath.Join(n, n))
	}
	return all
}

// find returns the path of a file in dir under any of its spellings, or "".
func find(dir, name string) string {
	for _, n := range spellings(name) {
		path := filepath.Join(dir, n)
		if info, err := os.Stat(path); err == nil && !info.IsDir() {
			return path
		}
	}
	return ""
}

// readIDX reads images in the format of MNIST, and their labels. If labels is "", all are 0.
func readIDX(images, labels string) (*samples, error) {
	shape, pixels, digits, err := data.IDXBytes(images, labels)
	if err != nil {
		return nil, err
	}
	if !slices.Equal(shape, []int{1, side, side}) {
		return nil, fmt.Errorf("%s: its samples have the shape %v, expected images of %dx%d", images, shape, side, side)
	}
	s := &samples{pixels: pixels, labels: make([]byte, len(pixels)/imageBytes)}
	for i, digit := range digits {
		if !isDigit(digit) {
			return nil, fmt.Errorf("%s: label %d is %v, expected 0 to %d", labels, i, digit, classes-1)
		}
		s.labels[i] = byte(digit)
	}
	return s, nil
}
