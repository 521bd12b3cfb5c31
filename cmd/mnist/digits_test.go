package main

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"sync"
	"testing"
)

// generate draws n samples, from number first on.
func generate(seed uint64, first, n int) *samples {
	s := generated(seed, first, n)
	s.drawAll()
	return s
}

// usualDigits are those that the program draws without -data, to train and to test with.
var usualDigits = sync.OnceValues(func() (train, test *samples) {
	return generate(1, 0, generatedTrain), generate(1, generatedTrain, generatedTest)
})

// writeDigits writes the first of the usual digits as files for -data: to read them is much quicker than
// to draw them.
func writeDigits(dir string, train, test int) error {
	a, b := usualDigits()
	return errors.Join(writePart(dir, "train", a, train), writePart(dir, "t10k", b, test))
}

func writePart(dir, part string, s *samples, n int) error {
	return errors.Join(
		os.WriteFile(filepath.Join(dir, part+"-images-idx3-ubyte"), append(header(imagesMagic, n, side, side), s.pixels[:n*imageBytes]...), 0o600),
		os.WriteFile(filepath.Join(dir, part+"-labels-idx1-ubyte"), append(header(labelsMagic, n), s.labels[:n]...), 0o600))
}

// digitsDir returns a folder that writeDigits has filled.
func digitsDir(t *testing.T, train, test int) string {
	t.Helper()
	dir := t.TempDir()
	if err := writeDigits(dir, train, test); err != nil {
		t.Fatal(err)
	}
	return dir
}

// TestDigitsStay: the pictures are those of the first release, to the last bit, and the same if only some
// are drawn.
func TestDigitsStay(t *testing.T) {
	t.Parallel()
	h := sha256.New()
	for seed := range uint64(3) {
		s := generate(seed, 7990, 2000)
		h.Write(s.pixels)
		h.Write(s.labels)
	}
	if got := fmt.Sprintf("%x", h.Sum(nil)); got != "84b7e6575616bb8da8d06c132b11a5907d8bff6b6f2651905f409f61d49599f4" && runtime.GOARCH == "amd64" { // others fuse products with sums
		t.Errorf("drawn otherwise: %s", got)
	}
	all, some := generate(1, 10, 50), generated(1, 10, 50)
	x, y, wantX, wantY := make([]float32, 3*imageBytes), make([]float32, 3*classes), make([]float32, 3*imageBytes), make([]float32, 3*classes)
	for range 2 {
		some.fill(x, y, []int{40, 7})
		all.fill(wantX, wantY, []int{40, 7})
		if !slices.Equal(x, wantX) || !slices.Equal(y, wantY) {
			t.Error("digits differ that are drawn when they are needed")
		}
	}
	if slices.Max(some.pixels[8*imageBytes:40*imageBytes]) > 0 {
		t.Error("digits are drawn that nobody needs")
	}
}

func TestDigitsDependOnSeedAndNumberOnly(t *testing.T) {
	all := generate(9, 0, 20)
	part := generate(9, 12, 8)
	if !bytes.Equal(part.pixels, all.pixels[12*imageBytes:]) || !bytes.Equal(part.labels, all.labels[12:]) {
		t.Error("samples 12 to 19 differ when they are drawn without those before")
	}
	if other := generate(10, 0, 20); bytes.Equal(other.pixels, all.pixels) {
		t.Error("seeds 9 and 10 draw the same")
	}
}

// Every digit is drawn about equally often, with ink on the canvas and not all
// over it.
func TestDigitsAreThere(t *testing.T) {
	_, s := usualDigits()
	var count [classes]int
	for i := range s.count() {
		count[s.labels[i]]++
		ink := 0
		for _, p := range s.pixels[i*imageBytes : (i+1)*imageBytes] {
			if p > 127 {
				ink++
			}
		}
		if ink < 10 || ink > imageBytes/2 {
			t.Errorf("sample %d, a %d, has %d bright pixels", i, s.labels[i], ink)
		}
	}
	for d, n := range count {
		if n < 140 || n > 260 {
			t.Errorf("digit %d comes %d times in 2000", d, n)
		}
	}
}

func TestFillLeavesRestZero(t *testing.T) {
	s := generate(1, 0, 3)
	x, y := make([]float32, 2*imageBytes), make([]float32, 2*classes)
	s.fill(x, y, []int{0, 1})
	s.fill(x, y, []int{2})
	for i, p := range s.pixels[2*imageBytes:] {
		if x[i] != float32(p)/255 {
			t.Fatalf("pixel %d is %v, want %d/255", i, x[i], p)
		}
	}
	for i := range classes {
		want := float32(0)
		if i == int(s.labels[2]) {
			want = 1
		}
		if y[i] != want {
			t.Errorf("y[%d] = %v, want %v", i, y[i], want)
		}
	}
	for i, v := range append(x[imageBytes:], y[classes:]...) {
		if v != 0 {
			t.Fatalf("element %d of the empty row is %v", i, v)
		}
	}
}
