package main

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// strokes returns images with a stroke of this ink. One pixel of the last stroke has another value.
func strokes(images int, ink, other float32) []float32 {
	image := make([]float32, imageBytes)
	for row := 4; row < 24; row++ {
		image[row*side+14] = ink
	}
	pixels := slices.Repeat(image, images)
	pixels[(images-1)*imageBytes+10*side+14] = other
	return pixels
}

func writePixels(t *testing.T, pixels []float32) string {
	var text strings.Builder
	for image := range slices.Chunk(pixels, imageBytes) {
		fmt.Fprintln(&text, "1", strings.Trim(fmt.Sprint(image), "[]"))
	}
	path := filepath.Join(t.TempDir(), "digits.txt")
	must(t, os.WriteFile(path, []byte(text.String()), 0o600))
	return path
}

func inverted(pixels []float32, most float32) []float32 {
	for i, v := range pixels {
		pixels[i] = most - v
	}
	return pixels
}

// TestRangeIsNotGuessed checks that tables and requests are read from 0 to 255, or refused.
func TestRangeIsNotGuessed(t *testing.T) {
	const inked = 4*side + 14
	blank := make([]float32, imageBytes)

	for name, tt := range map[string]struct {
		pixels  []float32
		refusal string
	}{
		"0 to 255":                 {strokes(3, 255, 0.5), ""},
		"a rounding error":         {strokes(1, 255, 255.0001), ""},
		"with padding":             {slices.Concat(strokes(1, 255, 255), blank), ""},
		"0 to 1":                   {strokes(3, 1, 1), "image 1: do its pixels range from 0 to 1"},
		"0 to 1, and an overshoot": {strokes(1, 1, 1.2), "from 0 to 1"},
		"0 to 1, and a stray":      {strokes(1, 1, 255), "from 0 to 1"},
		"both ranges":              {slices.Concat(strokes(2, 200, 255), strokes(1, 1, 1)), "image 3: do its pixels"},
		"dark digits":              {inverted(strokes(2, 255, 255), 255), "image 1: is its background light"},
		"beyond the range":         {strokes(2, 255, 256), "image 2: pixel 295 is 256"},
		"below the range":          {strokes(2, 255, -1), "image 2: pixel 295 is -1"},
	} {
		table, _, errTable := readTable(writePixels(t, tt.pixels), byDefault)
		errRequest := inDefaultRange([][]float32{tt.pixels})

		for _, err := range []error{errTable, errRequest} {
			if (err == nil) != (tt.refusal == "") || (err != nil && !strings.Contains(err.Error(), tt.refusal)) {
				t.Fatalf("%s: error %v, want %q", name, err, tt.refusal)
			}
		}
		if tt.refusal == "" && (table.pixels[inked] != 255 || tt.pixels[inked] != 1) {
			t.Errorf("%s: the ink is %d in the table, and %v in the request", name, table.pixels[inked], tt.pixels[inked])
		}
	}
}

func TestDeclaredRangeOfATable(t *testing.T) {
	read := func(pixels []float32, format string) (*samples, error) {
		path := writePixels(t, pixels)
		s, err := parseSettings([]string{"-data", path, "-label", "1", "-pixels", format}, io.Discard)
		must(t, err)
		table, _, err := readTable(path, s.table)
		return table, err
	}

	want, err := read(strokes(2, 255, 51), "0-255")
	must(t, err)
	for format, pixels := range map[string][]float32{
		"0-1": strokes(2, 1.0000001, 0.2), "1-0": inverted(strokes(2, 1, 0.2), 1), "255-0": inverted(strokes(2, 255, 51), 255),
	} {
		if got, err := read(pixels, format); err != nil || !slices.Equal(got.pixels, want.pixels) {
			t.Errorf("-pixels %s gives other images, or the error %v", format, err)
		}
	}

	if _, err := read(strokes(2, 255, 255), "0-1"); err == nil {
		t.Error("-pixels 0-1 accepts a pixel of 255")
	}
	if _, err := read(strokes(2, 1, 1), "0-255"); err == nil {
		t.Error("-pixels 0-255 accepts a table that it would turn black")
	}
}
