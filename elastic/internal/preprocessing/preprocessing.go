// Package preprocessing stores and applies the preprocessing of a model. Package weights exports its types. They are
// defined here so that package serve does not depend on the codecs of the ring.
package preprocessing

import (
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"slices"
)

// Key is the entry of a file's metadata that holds its [Preprocessing].
const Key = "ringrun.preprocessing"

// Preprocessing describes how a raw sample becomes the input of a model, and what the outputs mean. A table has
// Columns. Other data has a Shape, and may have Pixels and Scaling, which apply in that order.
type Preprocessing struct {
	// Columns lists the features of a table, in the order of the model's input.
	Columns []Column `json:"columns,omitempty"`

	// Shape is the shape of one sample. For an image it is channels, rows and columns.
	Shape []int `json:"shape,omitempty"`

	// Pixels, if not zero, is the range of the raw values.
	Pixels PixelRange `json:"pixels,omitzero"`

	// Scaling has one element for the whole sample, or one for each index of the first dimension, such as a channel.
	Scaling []Scaling `json:"scaling,omitempty"`

	// Label is the name of the column that the model predicts.
	Label string `json:"label,omitempty"`

	// Classes names the outputs of a classifier.
	Classes []string `json:"classes,omitempty"`

	// Targets has, for each output of a regression, the scaling of its targets in training.
	Targets []Scaling `json:"targets,omitempty"`
}

// A Column is a feature of a table. It becomes one input of the model, or one for each category.
type Column struct {
	// Name is the column's name in the table.
	Name string `json:"name"`

	// Categories lists the values of a one-hot encoded column. It is nil for a column of numbers.
	Categories []string `json:"categories,omitzero"`

	// Unit is the unit of the numbers, such as "kg".
	Unit string `json:"unit,omitempty"`

	// Origin is subtracted before a number is rounded to float32, so that timestamps keep their last digits.
	Origin float64 `json:"origin,omitempty"`

	// Scaling is applied after Origin.
	Scaling Scaling `json:"scaling,omitzero"`

	// Optional allows missing values.
	Optional bool `json:"optional,omitempty"`

	// Fill is the raw number or the category that replaces a missing value. If it is empty, a missing category is
	// encoded as all zeros.
	Fill string `json:"fill,omitempty"`
}

// A Scaling maps x to (x - Shift) / Divisor. The zero Scaling leaves x unchanged.
type Scaling struct {
	// Shift is typically the mean or the minimum.
	Shift float32 `json:"shift"`

	// Divisor is typically the standard deviation or the range. 0 stands for 1.
	Divisor float32 `json:"divisor"`
}

// A PixelRange maps raw pixels linearly to the range 0 to 1. It inverts the image if From exceeds To.
type PixelRange struct {
	// From is the raw value that becomes 0.
	From float32 `json:"from"`

	// To is the raw value that becomes 1.
	To float32 `json:"to"`
}

// A record is the stored form of a Preprocessing. A new field that changes a model's input needs a new version.
type record struct {
	Version int `json:"version"`

	// IsAutomatic lets a server apply it without being asked to. Servers up to 0.7.0 never did, so the clients of a file
	// from that time may scale their samples themselves.
	IsAutomatic bool `json:"automatic,omitempty"`

	Preprocessing
}

const (
	recordVersion  = 1
	maxRecordBytes = 32 << 20 // leaves room for the tensors in the header
)

// Of returns the preprocessing in the metadata of a file, or nil if there is none.
func Of(metadata map[string]string) (*Preprocessing, error) {
	text, ok := metadata[Key]
	if !ok {
		return nil, nil
	}

	var r record
	err := json.Unmarshal([]byte(text), &r)
	switch {
	case r.Version > recordVersion:
		return nil, fmt.Errorf("weights: the model's preprocessing has version %d, expected %d: upgrade ringrun", r.Version, recordVersion)
	case err == nil && r.Version != recordVersion:
		err = errors.New("it has no version")
	case err == nil:
		err = r.validate()
	}
	if err != nil {
		return nil, fmt.Errorf("weights: the model's preprocessing is damaged: %w; save the model again", err)
	}
	return &r.Preprocessing, nil
}

// IsAutomatic reports whether the metadata of a file has a preprocessing that a server applies by default.
func IsAutomatic(metadata map[string]string) bool {
	var r record
	return json.Unmarshal([]byte(metadata[Key]), &r) == nil && r.IsAutomatic
}

// Scales reports whether p changes numbers, so that a model computes wrong results unless p is applied exactly once.
// p may be nil.
func Scales(p *Preprocessing) bool {
	if p == nil {
		return false
	}

	isScaled := func(c Column) bool { return c.Origin != 0 || c.Scaling != Scaling{} }
	return p.Pixels != PixelRange{} || len(p.Scaling)+len(p.Targets) > 0 || slices.ContainsFunc(p.Columns, isScaled)
}

// Record validates p, and returns the text that a file stores under Key.
func (p *Preprocessing) Record() (string, error) { return p.encode(true) }

func (p *Preprocessing) encode(isAutomatic bool) (string, error) {
	if err := p.validate(); err != nil {
		return "", fmt.Errorf("weights: invalid preprocessing: %w", err)
	}

	text, err := json.Marshal(record{recordVersion, isAutomatic, *p})
	if err != nil {
		return "", fmt.Errorf("weights: the numbers of a preprocessing must be finite: %w", err)
	}
	if len(text) > maxRecordBytes {
		return "", fmt.Errorf("weights: the preprocessing takes %d bytes, but the limit is %d", len(text), maxRecordBytes)
	}
	return string(text), nil
}

// Width returns the number of inputs of the model for one sample.
func (p *Preprocessing) Width() int {
	if len(p.Columns) == 0 {
		elements := 1
		for _, n := range p.Shape {
			elements *= n
		}
		return elements
	}

	width := 0
	for _, c := range p.Columns {
		width += c.width()
	}
	return width
}

func (p *Preprocessing) validate() error {
	isTable := len(p.Columns) > 0
	hasPixels := p.Pixels != PixelRange{}
	switch {
	case isTable == (len(p.Shape) > 0):
		return errors.New("it needs either Columns or a Shape")
	case isTable && (hasPixels || len(p.Scaling) > 0):
		return errors.New("a table cannot have Pixels or Scaling: set the Scaling of each column")
	case isTable && p.Width() == 0:
		return errors.New("its columns have neither numbers nor categories")
	case hasPixels && p.Pixels.From == p.Pixels.To:
		return fmt.Errorf("its pixel range begins and ends at %v", p.Pixels.From)
	case len(p.Scaling) > 1 && len(p.Scaling) != p.Shape[0]:
		return fmt.Errorf("it has %d scalings for the shape %v, expected 1 or %d", len(p.Scaling), p.Shape, p.Shape[0])
	}

	width := 1
	for _, n := range p.Shape {
		if n < 1 || n > math.MaxInt32/width {
			return fmt.Errorf("its shape is %v, expected 1 to %d elements", p.Shape, math.MaxInt32)
		}
		width *= n
	}

	for _, c := range p.Columns {
		if err := c.validate(); err != nil {
			return fmt.Errorf("column %s: %w", c.Name, err)
		}
	}
	return nil
}

func (c Column) width() int {
	if c.Categories == nil {
		return 1
	}
	return len(c.Categories)
}

func (c Column) validate() error {
	switch {
	case c.Fill != "" && !c.Optional:
		return errors.New("it has a Fill, so set Optional too")
	case c.Categories == nil && c.Optional:
		if _, err := c.encodeNumber(c.Fill); err != nil {
			return fmt.Errorf("its Fill: %w", err)
		}
	case c.Categories != nil && (c.Origin != 0 || c.Scaling != Scaling{}):
		return errors.New("categories cannot be scaled")
	case c.Fill != "" && !slices.Contains(c.Categories, c.Fill):
		return fmt.Errorf("its Fill %q is not one of its categories", c.Fill)
	}
	return nil
}
