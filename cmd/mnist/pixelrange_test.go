package main

import (
	"fmt"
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

func TestOnePixelDoesNotDecideTheRange(t *testing.T) {
	const inked = 4*side + 14

	for _, tt := range []struct {
		ink, other float32
		isRefused  bool
	}{
		{1, 1.0000001, false}, {1, -1e-7, false}, {255, 255.0001, false}, {255, 0.5, false},
		{1, 1.2, true}, {1, 2, true}, {1, 255, true}, {1, -0.5, true}, {255, 256, true},
	} {
		for _, images := range []int{1, 3} {
			request := strokes(images, tt.ink, tt.other)
			table, _, err := readTable(writePixels(t, request), byDefault)
			if (err != nil) != tt.isRefused || err == nil && table.pixels[inked] != 255 {
				t.Errorf("a table of %d images with %+v is misread: error %v", images, tt, err)
			}
			if err != nil && !strings.Contains(err.Error(), fmt.Sprint("image ", images)) {
				t.Errorf("the error does not name image %d: %v", images, err)
			}

			_, err = normalizePixels(request)
			if (err != nil) != tt.isRefused || err == nil && request[inked] != 1 {
				t.Errorf("a request of %d images with %+v is misread: error %v", images, tt, err)
			}
		}
	}
}

func TestFaintImageInTable(t *testing.T) {
	table, _, err := readTable(writePixels(t, slices.Concat(strokes(2, 200, 255), strokes(1, 1, 1))), byDefault)
	must(t, err)
	if ink := table.pixels[4*side+14]; ink != 200 || !strings.Contains(table.table, "image 3 seems") {
		t.Errorf("the ink is %d, want 200 and a doubt: %s", ink, table.table)
	}
}
