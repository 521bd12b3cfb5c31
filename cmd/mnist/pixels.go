package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"

	"github.com/ringrun/ringrun/elastic/safetensors"
	"github.com/ringrun/ringrun/elastic/safetensors/weights"
)

// The preprocessing in a model file, and the format of the pixels in a request.

// pixelFormats has the values of -pixels. Each is the background and then the ink.
var pixelFormats = map[string]weights.PixelRange{
	"0-255": {To: 255},
	"0-1":   {To: 1},
	"255-0": {From: 255},
	"1-0":   {From: 1},
}

// pixelsKey is the entry of a file's metadata that holds the value of -pixels.
const pixelsKey = "mnist.pixels"

const declarePixels = "start the server with -pixels 0-255 or 0-1, or for dark digits on a light background 255-0 or 1-0"

func (s *settings) setPixels(format string) error {
	if _, ok := pixelFormats[format]; !ok {
		return errors.New("expected 0-255, 0-1, 255-0 or 1-0")
	}
	s.pixels = format
	return nil
}

// digitPreprocessing describes the models that this program trains.
func digitPreprocessing(format string) *weights.Preprocessing {
	return &weights.Preprocessing{
		Shape:   []int{1, side, side},
		Pixels:  pixelFormats[cmp.Or(format, "0-255")],
		Classes: strings.Split("0123456789", ""),
	}
}

// preprocessingOptions returns the options that store the preprocessing in the file of -save.
func (s settings) preprocessingOptions() []weights.Option {
	opts := []weights.Option{weights.Preprocessed(digitPreprocessing(s.pixels))}
	if s.pixels != "" {
		opts = append(opts, weights.Note(pixelsKey, s.pixels))
	}
	return opts
}

// readPreprocessing takes the default of -pixels from the file of -load, and checks that -predict can use the model.
func (s *settings) readPreprocessing() error {
	f, err := safetensors.Open(s.Load)
	if err != nil {
		return err
	}
	defer f.Close()

	p, err := s.adoptMetadata(f.Metadata())
	if err != nil {
		return fmt.Errorf("%s: %w", s.Load, err)
	}
	if s.Predict && isCentered(p) {
		return fmt.Errorf("%s was trained with a scaling of its own, which -predict does not apply: use -serve", s.Load)
	}
	return nil
}

// adoptMetadata takes the default of -pixels from a file's metadata, and returns the file's preprocessing, or nil.
func (s *settings) adoptMetadata(metadata map[string]string) (*weights.Preprocessing, error) {
	if format := metadata[pixelsKey]; format != "" && s.pixels == "" {
		if err := s.setPixels(format); err != nil {
			return nil, fmt.Errorf("its metadata %s is %.40q, %w", pixelsKey, format, err)
		}
	}
	return weights.PreprocessingOf(metadata)
}

// isCentered reports whether another program has trained a model on pixels whose background is not 0.
func isCentered(p *weights.Preprocessing) bool {
	shifts := func(s weights.Scaling) bool { return s.Shift != 0 }
	shiftsColumn := func(c weights.Column) bool { return c.Origin != 0 || shifts(c.Scaling) }
	return p != nil && (slices.ContainsFunc(p.Scaling, shifts) || slices.ContainsFunc(p.Columns, shiftsColumn))
}

// servedPreprocessing returns the preprocessing of requests for a model file, or nil if no format is declared.
func (s settings) servedPreprocessing(metadata map[string]string) (*weights.Preprocessing, error) {
	p, err := s.adoptMetadata(metadata)
	switch {
	case err != nil:
		return nil, err
	case s.pixels == "" && isCentered(p):
		return p, nil
	case s.pixels == "":
		return nil, nil
	case p != nil && p.Pixels != weights.PixelRange{}:
		p.Pixels = pixelFormats[s.pixels]
		return p, nil
	case isCentered(p):
		return nil, errors.New("the model takes the same numbers as its training data, and has its own scaling: leave out -pixels")
	}
	return digitPreprocessing(s.pixels), nil
}

// guessPixels returns a serve.Model.Prepare that calls normalizePixels, and reports its first doubt.
func guessPixels(stderr io.Writer) func(inputs [][]float32) error {
	var warning sync.Once
	return func(inputs [][]float32) error {
		doubt, err := normalizePixels(inputs[0])
		if doubt != "" {
			warning.Do(func() { fmt.Fprintf(stderr, "mnist: a request may have been misread: %s: %s\n", doubt, declarePixels) })
		}
		return err
	}
}

// normalizePixels converts the images of a request to the model's input if no format is declared. Clients of version
// 0.4.0 rely on this rule: pixels range from 0 to 255, or from 0 to 1 if none exceeds 1, and are inverted if most are
// light. A request is refused if an image contradicts the result. doubt names one that is only faint or framed.
func normalizePixels(pixels []float32) (doubt string, err error) {
	for i, v := range pixels {
		if !isPixel(v) {
			return "", fmt.Errorf("image %d: pixel %d is %v, expected 0 to 255, or 0 to 1", i/imageBytes+1, i%imageBytes+1, v)
		}
	}

	converted, doubt, err := pixelBytes(pixels)
	if err != nil {
		return "", fmt.Errorf("%w: %s", err, declarePixels)
	}
	images := samples{pixels: converted}
	images.invert()

	for i := range len(pixels) / imageBytes {
		image := images.pixels[i*imageBytes:][:imageBytes]
		if isBlank(pixels[i*imageBytes:][:imageBytes]) || !hasLightBorder(image) {
			continue
		}

		doubt = fmt.Sprintf("image %d: the background is ambiguous, since the border differs from most pixels of the request", i+1)
		if median := slices.Sorted(slices.Values(image))[imageBytes/2]; brightness[median] > 0.5 { // it is more than a frame
			return "", fmt.Errorf("%s: %s", doubt, declarePixels)
		}
	}

	for i, p := range images.pixels {
		pixels[i] = brightness[p]
	}
	return doubt, nil
}

// hasLightBorder reports whether the edges of an image have more than three quarters of the full brightness.
func hasLightBorder(image []byte) bool {
	var sum float32
	for i := range side {
		for _, at := range []int{i, imageBytes - side + i, i * side, i*side + side - 1} {
			sum += brightness[image[at]]
		}
	}
	return sum/(4*side) > 0.75
}
