package main

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
)

// Pixels that come as numbers, in a table or a request. Their range is that of -pixels, or else 0-255. The values never
// select another range: if they suggest one and none is declared, they are refused.

const (
	defaultPixels = "0-255"
	declarePixels = "pass -pixels 0-255 or 0-1, or for dark digits on a light background 255-0 or 1-0"

	// pixelTolerance allows for the rounding errors of resizing. It does not change the byte that a pixel becomes.
	pixelTolerance = 1.0 / 512
)

// pixelBytes converts images to bytes, with 0 for the background. format is the value of -pixels, or "".
func pixelBytes(pixels []float32, format string) ([]byte, error) {
	from := pixelFormats[cmp.Or(format, defaultPixels)]
	background, ink := float32(from.From), float32(from.To)

	converted := make([]byte, len(pixels))
	for i, v := range pixels {
		share := (v - background) / (ink - background)
		if !(share >= -pixelTolerance && share <= 1+pixelTolerance) {
			return nil, fmt.Errorf("image %d: pixel %d is %v, but the range is %s", i/imageBytes+1, i%imageBytes+1, v, cmp.Or(format, defaultPixels))
		}
		converted[i] = byte(min(share*255+.5, 255))
	}

	if format == "" {
		return converted, checkDefaultRange(pixels)
	}
	if max(background, ink) > 1 && slices.Max(pixels) < overshoot && !isBlank(pixels) {
		return nil, errors.New("no pixel is much above 1, so the images would be blank: pass -pixels 0-1 or 1-0")
	}
	return converted, nil
}

// checkDefaultRange returns an error for the first image that may have another range than 0-255.
func checkDefaultRange(pixels []float32) error {
	for i := range len(pixels) / imageBytes {
		switch image := pixels[i*imageBytes:][:imageBytes]; {
		case isBlank(image): // it may pad a batch in any range
		case hasUnitRange(image):
			return fmt.Errorf("image %d: do its pixels range from 0 to 1, or is it almost black? %s", i+1, declarePixels)
		case hasLightBackground(image):
			return fmt.Errorf("image %d: is its background light, or is most of it ink? %s", i+1, declarePixels)
		}
	}
	return nil
}

// inDefaultRange is the serve.Model.Prepare for requests whose range is not declared.
func inDefaultRange(inputs [][]float32) error {
	converted, err := pixelBytes(inputs[0], "")
	if err != nil {
		return err
	}
	for i, p := range converted {
		inputs[0][i] = brightness[p]
	}
	return nil
}

// isBlank reports whether an image has one colour.
func isBlank(image []float32) bool { return slices.Max(image) == slices.Min(image) }

// overshoot is more than resizing makes of a pixel of 1.
const overshoot = 2

// hasUnitRange reports whether an image is drawn with values up to 1, apart from an overshoot or some stray pixels.
func hasUnitRange(image []float32) bool {
	const (
		leastInk  = 0.25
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

// hasLightBackground reports whether most pixels of an image, and most of its border, are above the middle of 0-255.
func hasLightBackground(image []float32) bool {
	light, lightBorder := 0, 0
	for i, v := range image {
		if v <= 128 {
			continue
		}
		light++
		if row, column := i/side, i%side; min(row, column) == 0 || max(row, column) == side-1 {
			lightBorder++
		}
	}

	const borderPixels = 4 * (side - 1)
	return 2*light > imageBytes && 2*lightBorder > borderPixels
}
