package data

import (
	"bytes"
	"compress/gzip"
	"encoding/binary"
	"path/filepath"
	"strings"
	"testing"
)

// idxText returns a file in the format of MNIST.
func idxText(kind byte, shape []int, values ...byte) string {
	b := []byte{0, 0, kind, byte(len(shape))}
	for _, d := range shape {
		b = binary.BigEndian.AppendUint32(b, uint32(d))
	}
	return string(append(b, values...))
}

func TestIDX(t *testing.T) {
	images, labels := idxText(8, []int{3, 1, 2}, 0, 255, 51, 0, 255, 255), idxText(8, []int{3}, 2, 0, 2)
	var zipped bytes.Buffer
	zip := gzip.NewWriter(&zipped)
	zip.Write([]byte(images))
	zip.Close()
	for _, tt := range []struct {
		images, labels string
		o              Options
		want           string
	}{
		{images, labels, Options{}, "[1 1 2] [0 1 2]\n[0 1] [0 0 1]\n[0.2 0] [1 0 0]\n[1 1] [0 0 1]\n"},
		{zipped.String(), labels, Options{Numbers: true}, "[1 1 2] []\n[0 1] [2]\n[0.2 0] [0]\n[1 1] [2]\n"},
		{idxText(0x0b, []int{2, 2}, 0, 1, 0xff, 0xff, 1, 0, 0, 0), "", Options{}, "[2] []\n[1 -1] []\n[256 0] []\n"},
		{images, "", Options{Scale: Standard}, "[1 1 2] []\n[-1.1313709 0.9899494] []\n[-0.7071069 -1.1313709] []\n[0.9899494 0.9899494] []\n"},
		{idxText(0x0d, []int{1}, 0x3f, 0x80, 0, 0), "", Options{}, "[1] []\n[1] []\n"},
	} {
		second := ""
		if tt.labels != "" {
			second = write(t, "labels", tt.labels)
		}
		s, err := IDX(write(t, "images", tt.images), second, tt.o)
		if err != nil {
			t.Errorf("%+v: %v", tt.o, err)
			continue
		}
		defer s.Close()
		if got := say(s); got != tt.want {
			t.Errorf("%+v: got\n%swant\n%s", tt.o, got, tt.want)
		}
	}
}

// A gzipped file is read on a host that has no folder for temporary files, too.
func TestWithoutTempDir(t *testing.T) {
	var zipped bytes.Buffer
	zip := gzip.NewWriter(&zipped)
	zip.Write([]byte(idxText(8, []int{2, 1}, 0, 255)))
	zip.Close()
	whole, cut := write(t, "whole", zipped.String()), write(t, "cut", zipped.String()[:15])
	t.Setenv("TMPDIR", filepath.Join(t.TempDir(), "none"))
	s, err := IDX(whole, "", Options{})
	if err != nil {
		t.Fatal(err)
	}
	if got, want := say(s), "[1] []\n[0] []\n[1] []\n"; got != want || s.Close() != nil {
		t.Errorf("got\n%swant\n%s", got, want)
	}
	if _, err := IDX(cut, "", Options{}); err == nil || !strings.Contains(err.Error(), cut+": unexpected EOF") {
		t.Errorf("error %v, want it to name the file that is cut off", err)
	}
}

func TestWrongIDX(t *testing.T) {
	images, labels := idxText(8, []int{2, 1, 1}, 1, 2), idxText(8, []int{2}, 0, 1)
	for _, tt := range []struct{ images, labels, want string }{
		{images[:len(images)-1], labels, "images: 1 bytes follow the header, which declares 2"},
		{images + "x", labels, "3 bytes follow the header"},
		{flowers, labels, "images: this is not an IDX file"},
		{images[:9], labels, "ends within its header"},
		{images, idxText(8, []int{3}, 0, 1, 2), "labels has 3 labels"},
		{images, images, "labels has 2 labels of the shape [1 1]"},
		{images, idxText(9, []int{2}, 0, 1)[:9], "labels: "},
		{images, idxText(0x0c, []int{2}, 0, 1, 0, 0, 0, 0, 0, 0), "label 0 is 65536"},
		{idxText(8, []int{2, 1 << 20, 1 << 20}), labels, "more than"},
		{idxText(8, []int{0, 1}), idxText(8, []int{0}), "no samples"},
		{idxText(8, []int{1, 0}), idxText(8, []int{1}, 0), "no features"},
	} {
		_, err := IDX(write(t, "images", tt.images), write(t, "labels", tt.labels), Options{})
		if err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%q, %q: %v, want %q", tt.images, tt.labels, err, tt.want)
		}
	}
}

// FuzzIDX: whatever a file has, it is refused, or all of it can be read.
func FuzzIDX(f *testing.F) {
	f.Add([]byte(idxText(8, []int{2, 1, 1}, 1, 2)))
	f.Add([]byte(idxText(0x0e, []int{1}, 1, 2, 3, 4, 5, 6, 7, 8)))
	f.Fuzz(func(t *testing.T, b []byte) {
		s, err := IDX(write(t, "samples", string(b)), "", Options{})
		if err != nil {
			return
		}
		defer s.Close()
		for _, i := range []int{0, s.Len() - 1} {
			if err := s.Read(i, make([]float32, s.Width()), nil); err != nil {
				t.Fatalf("%q: sample %d: %v", b, i, err)
			}
		}
	})
}
