package main

import (
	"fmt"
	"slices"
)

// The range of pixels that come as numbers, in a table or a request, if nobody has declared it.

// pixelTolerance allows for the rounding errors of resizing. It does not change the byte that a pixel becomes.
const pixelTolerance = 1.0 / 512

func isPixel(v float32) bool { return v >= -pixelTolerance && v <= 255+pixelTolerance }

func exceedsOne(v float32) bool { return v > 1+pixelTolerance }

// isBlank reports whether an image has one colour. Such an image may pad a batch in any format.
func isBlank(image []float32) bool { return slices.Max(image) == slices.Min(image) }

// pixelBytes converts images whose pixels range from 0 to 255, or from 0 to 1. Every image must agree with the range,
// so that a stray value cannot turn the others black.
func pixelBytes(pixels []float32) ([]byte, error) {
	scale := float32(255)
	if large := slices.IndexFunc(pixels, exceedsOne); large >= 0 {
		scale = 1
		for i := range len(pixels) / imageBytes {
			if hasUnitRange(pixels[i*imageBytes:][:imageBytes]) {
				return nil, fmt.Errorf("the pixel range is ambiguous, since image %d seems to range from 0 to 1, but pixel %d of image %d is %v",
					i+1, large%imageBytes+1, large/imageBytes+1, pixels[large])
			}
		}
	}

	converted := make([]byte, len(pixels))
	for i, v := range pixels {
		converted[i] = byte(v*scale + .5)
	}
	return converted, nil
}

// hasUnitRange reports whether an image is drawn with values up to 1, apart from an overshoot or some stray pixels.
func hasUnitRange(image []float32) bool {
	const (
		leastInk  = 0.25
		overshoot = 2
		mostStray = 8 // the thinnest digits have several times as many pixels
	)

	ink, stray := 0, 0
	for _, v := range image {
		if v >= overshoot {
			stray++
		} else if v >= leastInk {
			ink++
		}
	}
	if stray == 0 {
		return !isBlank(image)
	}
	return stray <= mostStray && ink > stray
}
