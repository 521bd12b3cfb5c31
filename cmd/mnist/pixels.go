package main

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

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
		Pixels:  pixelFormats[cmp.Or(format, defaultPixels)],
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
