package main

import (
	"errors"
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

// pixelBytes converts images whose pixels range from 0 to 255, or from 0 to 1. It fails if only stray values exceed 1, which
// would turn all images black, or if the images have both ranges. One that has only the values 0 and 1 is named in doubt.
func pixelBytes(pixels []float32) (converted []byte, doubt string, err error) {
	scale := float32(255)
	if large := slices.IndexFunc(pixels, exceedsOne); large >= 0 {
		scale = 1
		images := slices.Collect(slices.Chunk(pixels, imageBytes))
		if faint := slices.IndexFunc(images, hasUnitRange); faint >= 0 {
			doubt = fmt.Sprintf("the pixel range is ambiguous, since image %d seems to range from 0 to 1, but pixel %d of image %d is %v",
				faint+1, large%imageBytes+1, large/imageBytes+1, pixels[large])
			if !slices.ContainsFunc(images, hasByteRange) || slices.ContainsFunc(images[faint], isFraction) {
				return nil, "", errors.New(doubt)
			}
		}
	}

	converted = make([]byte, len(pixels))
	for i, v := range pixels {
		converted[i] = byte(v*scale + .5)
	}
	return converted, doubt, nil
}

func isFraction(v float32) bool { return v > pixelTolerance && v < 1-pixelTolerance }

func hasByteRange(image []float32) bool {
	return slices.ContainsFunc(image, exceedsOne) && !hasUnitRange(image)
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
