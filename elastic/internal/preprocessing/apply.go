package preprocessing

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
)

// This file applies a Preprocessing. The arithmetic matches package data, so that a model gets the same inputs as in
// training.

// Apply converts raw samples to inputs of the model, in place. x has Width numbers for each sample, so categories
// must be one-hot encoded already; [Preprocessing.Encode] takes their names.
func (p *Preprocessing) Apply(x []float32) error {
	width := p.Width()
	if width < 1 || len(x)%width != 0 {
		return fmt.Errorf("got %d numbers, expected %d for each sample", len(x), width)
	}

	apply := p.applyToArray
	if len(p.Columns) > 0 {
		apply = p.applyToRow
	}
	for i := range len(x) / width {
		if err := apply(x[i*width:][:width]); err != nil {
			return fmt.Errorf("sample %d: %w", i+1, err)
		}
	}
	return nil
}

// Encode converts rows of a table to inputs of the model. fields has a text for each of the Columns, row after row.
// Numbers have a decimal point and no unit. A missing value is empty, NA, N/A, NaN, null, ? or -.
// An unknown category is an error.
func (p *Preprocessing) Encode(fields []string) ([]float32, error) {
	columns := len(p.Columns)
	if columns == 0 || len(fields)%columns != 0 {
		return nil, fmt.Errorf("got %d fields, but the model has %d columns", len(fields), columns)
	}

	x := make([]float32, len(fields)/columns*p.Width())
	rest := x
	for i, field := range fields {
		c := p.Columns[i%columns]
		if err := c.encode(field, rest); err != nil {
			return nil, fmt.Errorf("sample %d: column %s: %w", i/columns+1, c.Name, err)
		}
		rest = rest[c.width():]
	}
	return x, nil
}

// Restore converts rows of outputs to the original scale of the Targets, in place.
func (p *Preprocessing) Restore(y []float32) {
	if len(p.Targets) == 0 {
		return
	}
	for i := range y {
		s := p.Targets[i%len(p.Targets)]
		y[i] = y[i]*s.divisor() + s.Shift
	}
}

func (p *Preprocessing) applyToArray(x []float32) error {
	if p.Pixels != (PixelRange{}) {
		if err := p.Pixels.apply(x); err != nil {
			return err
		}
	}

	for i, s := range p.Scaling {
		size := len(x) / len(p.Scaling)
		for j := i * size; j < (i+1)*size; j++ {
			x[j] = s.apply(x[j])
		}
	}
	return nil
}

func (r PixelRange) apply(image []float32) error {
	lo, hi := min(r.From, r.To), max(r.From, r.To)
	isFraction := func(v float32) bool { return v > 0 && v < 1 }
	if hi >= 255 && slices.Max(image) < 2 && slices.ContainsFunc(image, isFraction) {
		return fmt.Errorf("the pixels seem to range from 0 to 1, expected the range %v to %v", lo, hi)
	}

	tolerance := (hi - lo) / 512 // resizing leaves rounding errors
	for i, v := range image {
		if !(v >= lo-tolerance && v <= hi+tolerance) {
			return fmt.Errorf("pixel %d is %v, expected the range %v to %v", i+1, v, lo, hi)
		}
		image[i] = (v - r.From) / (r.To - r.From)
	}
	return nil
}

func (s Scaling) apply(v float32) float32 { return (v - s.Shift) / s.divisor() }

func (s Scaling) divisor() float32 { return cmp.Or(s.Divisor, 1) }

func (p *Preprocessing) applyToRow(x []float32) error {
	for _, c := range p.Columns {
		if err := c.apply(x[:c.width()]); err != nil {
			return fmt.Errorf("column %s: %w", c.Name, err)
		}
		x = x[c.width():]
	}
	return nil
}

func (c Column) apply(x []float32) (err error) {
	if c.Categories != nil {
		return checkOneHot(x)
	}
	if math.IsNaN(float64(x[0])) {
		return c.encode("", x)
	}

	// The caller has rounded the number to float32, which may have changed a timestamp by a minute.
	const tolerance = 0.01
	if math.Abs(c.Origin)*0x1p-24 > tolerance*math.Abs(float64(c.Scaling.divisor())) {
		return errors.New("float32 is too coarse for its numbers: give the rows as text, which is the datatype BYTES in a request")
	}
	x[0], err = c.scale(float64(x[0]))
	return err
}

func checkOneHot(x []float32) error {
	hot := slices.Index(x, 1)
	for i, v := range x {
		if v != 0 && i != hot {
			return fmt.Errorf("category %d is %v, expected a one-hot encoding", i+1, v)
		}
	}
	return nil
}

func (c Column) scale(v float64) (float32, error) {
	scaled := c.Scaling.apply(float32(v - c.Origin))
	if !(math.Abs(float64(scaled)) <= math.MaxFloat32) {
		return 0, fmt.Errorf("%v is not a finite float32 after scaling", v)
	}
	return scaled, nil
}

var missingMarks = []string{"", "na", "n/a", "nan", "null", "?", "-"}

// encode writes the inputs for a field to the beginning of x. For categories, x must be zero.
func (c Column) encode(field string, x []float32) (err error) {
	if i := slices.Index(c.Categories, field); i >= 0 {
		x[i] = 1
		return nil
	}

	field = strings.TrimSpace(field)
	if slices.Contains(missingMarks, strings.ToLower(field)) {
		if !c.Optional {
			return errors.New("a value is required, because the model was trained without missing values")
		}
		field = c.Fill
	}

	switch {
	case c.Categories == nil:
		x[0], err = c.encodeNumber(field)
	case field != "":
		i := c.findCategory(field)
		if i < 0 {
			return fmt.Errorf("%.40q is not one of the categories %s", field, c.someCategories())
		}
		x[i] = 1
	}
	return err
}

func (c Column) encodeNumber(field string) (float32, error) {
	switch strings.ToLower(field) {
	case "false":
		return c.scale(0)
	case "true":
		return c.scale(1)
	}

	v, err := strconv.ParseFloat(field, 64)
	if err != nil {
		return 0, fmt.Errorf("got %.40q, expected a plain number such as 1234.5", field)
	}
	return c.scale(v)
}

// findCategory returns the index of a category, or -1. It ignores case and the kind of spaces, unless that is ambiguous.
func (c Column) findCategory(name string) int {
	if i := slices.Index(c.Categories, name); i >= 0 {
		return i
	}

	matches := func(category string) bool {
		return slices.EqualFunc(strings.Fields(category), strings.Fields(name), strings.EqualFold)
	}
	i := slices.IndexFunc(c.Categories, matches)
	if slices.ContainsFunc(c.Categories[i+1:], matches) {
		return -1
	}
	return i
}

// someCategories lists the first categories, for a message.
func (c Column) someCategories() string {
	const most = 5
	var names []string
	for _, name := range c.Categories[:min(most, len(c.Categories))] {
		names = append(names, strconv.Quote(name))
	}
	if len(c.Categories) > most {
		names = append(names, "…")
	}
	return strings.Join(names, ", ")
}
