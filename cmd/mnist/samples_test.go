package main

import (
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// imagesFile returns an IDX file of n images, each filled with its number.
func imagesFile(n int) []byte {
	b := header(imagesMagic, n, side, side)
	for i := range n {
		b = append(b, bytes.Repeat([]byte{byte(i)}, imageBytes)...)
	}
	return b
}

// labelsFile returns an IDX file of n labels: 0, 1, …, 9, 0, ….
func labelsFile(n int) []byte {
	b := header(labelsMagic, n)
	for i := range n {
		b = append(b, byte(i%classes))
	}
	return b
}

func header(words ...int) []byte {
	var b []byte
	for _, w := range words {
		b = binary.BigEndian.AppendUint32(b, uint32(w))
	}
	return b
}

func zipped(b []byte) []byte {
	var out bytes.Buffer
	w := gzip.NewWriter(&out)
	w.Write(b)
	w.Close()
	return out.Bytes()
}

func dirOf(t *testing.T, files map[string][]byte) string {
	t.Helper()
	dir := t.TempDir()
	for name, b := range files {
		path := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, b, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

const (
	imagesMagic = 0x803 // bytes of three dimensions
	labelsMagic = 0x801

	testImages  = "t10k-images-idx3-ubyte"
	testLabels  = "t10k-labels-idx1-ubyte"
	trainImages = "train-images-idx3-ubyte"
	trainLabels = "train-labels-idx1-ubyte"
)

func TestReadData(t *testing.T) {
	for _, tt := range []struct {
		name        string
		files       map[string][]byte
		train, test int
		first       byte // pixel of the first test image
	}{
		{"test files alone are split", map[string][]byte{testImages: imagesFile(10), testLabels: labelsFile(10)}, 8, 2, 8},
		{"gzipped", map[string][]byte{testImages + ".gz": zipped(imagesFile(10)), testLabels + ".gz": zipped(labelsFile(10))}, 8, 2, 8},
		{"both parts, mixed", map[string][]byte{
			testImages: imagesFile(3), testLabels + ".gz": zipped(labelsFile(3)),
			trainImages + ".gz": zipped(imagesFile(7)), trainLabels: labelsFile(7),
		}, 7, 3, 0},
		{"with a dot", map[string][]byte{"t10k-images.idx3-ubyte": imagesFile(10), "t10k-labels.idx1-ubyte.gz": zipped(labelsFile(10))}, 8, 2, 8},
		{"each in a folder", map[string][]byte{testImages + "/" + testImages: imagesFile(10), "t10k-labels.idx1-ubyte/t10k-labels.idx1-ubyte": labelsFile(10)}, 8, 2, 8},
		{"names that do not say what is gzipped", map[string][]byte{testImages: zipped(imagesFile(10)), testLabels + ".gz": labelsFile(10)}, 8, 2, 8},
	} {
		train, test, err := readMNIST(dirOf(t, tt.files))
		if err != nil {
			t.Errorf("%s: %v", tt.name, err)
			continue
		}
		if train.count() != tt.train || test.count() != tt.test || test.pixels[0] != tt.first || test.labels[0] != tt.first {
			t.Errorf("%s: %d and %d samples, first test pixel %d, label %d; want %d, %d, %d and the same",
				tt.name, train.count(), test.count(), test.pixels[0], test.labels[0], tt.train, tt.test, tt.first)
		}
	}
}

func TestReadDataErrors(t *testing.T) {
	images, labels := imagesFile(10), labelsFile(10)
	wrongLabel := bytes.Clone(labels)
	wrongLabel[8+3] = 12
	for _, tt := range []struct {
		name  string
		files map[string][]byte
		want  []string
	}{
		{"nothing", nil, []string{"expected the file t10k-images-idx3-ubyte or t10k-images-idx3-ubyte.gz"}},
		{"no labels", map[string][]byte{testImages: images}, []string{"expected the file t10k-labels-idx1-ubyte"}},
		{"train half there", map[string][]byte{testImages: images, testLabels: labels, trainImages: images}, []string{"expected the file train-labels-idx1-ubyte"}},
		{"empty", map[string][]byte{testImages: nil, testLabels: labels}, []string{testImages, "this is not an IDX file"}},
		{"labels as images", map[string][]byte{testImages: labelsFile(10), testLabels: labels}, []string{testImages, "its samples have the shape [1], expected images of 28x28"}},
		{"images as labels", map[string][]byte{testImages: images, testLabels: images}, []string{testLabels, "labels of the shape [28 28]"}},
		{"truncated", map[string][]byte{testImages: images[:5000], testLabels: labels}, []string{testImages, "4984 bytes follow the header, which declares 7840: the file is cut off"}},
		{"truncated gzip", map[string][]byte{testImages + ".gz": zipped(images)[:40], testLabels: labels}, []string{testImages + ".gz", "unexpected EOF"}},
		{"neither gzip nor IDX", map[string][]byte{testImages + ".gz": []byte("<!DOCTYPE html>"), testLabels: labels}, []string{testImages + ".gz", "this is not an IDX file", "<!DOCTYPE html>"}},
		{"huge count", map[string][]byte{testImages: header(imagesMagic, 1<<32-1, side, side), testLabels: labels}, []string{testImages, "its header declares 4294967295 samples"}},
		{"too long", map[string][]byte{testImages: append(bytes.Clone(images), 7), testLabels: labels}, []string{testImages, "7841 bytes follow the header, which declares 7840"}},
		{"other size", map[string][]byte{testImages: append(header(imagesMagic, 10, 32, 32), make([]byte, 10*32*32)...), testLabels: labels}, []string{"[1 32 32], expected images of 28x28"}},
		{"no bytes", map[string][]byte{testImages: append(header(0xd03, 10, side, side), bytes.Repeat([]byte{64}, 4*10*imageBytes)...), testLabels: labels}, []string{testImages, "type 0x0d, expected bytes"}},
		{"counts differ", map[string][]byte{testImages: images, testLabels: labelsFile(9)}, []string{testLabels, "has 9 labels", testImages, "10 samples"}},
		{"no such label", map[string][]byte{testImages: images, testLabels: wrongLabel}, []string{testLabels, "label 3 is 12, expected 0 to 9"}},
		{"too few to split", map[string][]byte{testImages: imagesFile(1), testLabels: labelsFile(1)}, []string{"0 training samples"}},
	} {
		dir := dirOf(t, tt.files)
		_, _, err := readMNIST(dir)
		if err == nil {
			t.Errorf("%s: no error, want %q", tt.name, tt.want)
			continue
		}
		for _, want := range append(tt.want, dir) {
			if !strings.Contains(err.Error(), want) {
				t.Errorf("%s: error %q, want it to say %q", tt.name, err, want)
			}
		}
	}
}

// TestDigestsStay: what a checkpoint says of its data is what the first programs with digests wrote for
// the same files. Another digest would keep users from going on from their checkpoints.
func TestDigestsStay(t *testing.T) {
	all := &samples{pixels: make([]byte, 20*imageBytes), labels: labelsFile(20)[8:]}
	for i := range all.pixels {
		all.pixels[i] = byte(i * i >> 9)
	}
	images, labels := append(header(imagesMagic, 20, side, side), all.pixels...), append(header(labelsMagic, 20), all.labels...)
	table := filepath.Join(t.TempDir(), "digits.csv")
	writeTable(t, table, all)
	for _, tt := range []struct{ name, data, want string }{
		{"files to test with", dirOf(t, map[string][]byte{testImages: images, testLabels + ".gz": zipped(labels)}), "4f31b3184b6c829eb29be1fc4d4f06c16bd3bcedc41eb3f746a169a569185d6c"},
		{"both parts", dirOf(t, map[string][]byte{testImages: imagesFile(3), testLabels: labelsFile(3), trainImages + ".gz": zipped(images), trainLabels: labels}), "4f31b3184b6c829eb29be1fc4d4f06c16bd3bcedc41eb3f746a169a569185d6c"},
		{"a table", table, "feae2756a6b4b98520d0198e5d689aad3d532a6922fb663ea1724044fd4b09bd"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			checkpoints := t.TempDir()
			t.Setenv("RINGRUN_CHECKPOINT_DIR", checkpoints)
			mnist(t, "-steps", "1", "-batch", "2", "-hidden", "none", "-data", tt.data)
			files, err := filepath.Glob(filepath.Join(checkpoints, "*.ckpt"))
			if err != nil || len(files) != 1 {
				t.Fatalf("checkpoints %v, error %v, want one", files, err)
			}
			b, err := os.ReadFile(files[0])
			if err != nil {
				t.Fatal(err)
			}
			_, rest, _ := bytes.Cut(b, []byte(`"Data":"`))
			digest, _, _ := bytes.Cut(rest, []byte{'"'})
			if got := fmt.Sprintf("%x", sha256.Sum256(digest)); got != tt.want {
				t.Errorf("the digest %.80s… hashes to %s, want %s", digest, got, tt.want)
			}
		})
	}
}
