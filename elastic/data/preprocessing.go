package data

import (
	"strconv"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/safetensors/weights"
)

// Preprocessing describes how the set turns raw samples into X, and names the columns of Y. The option
// [weights.Preprocessed] stores it in a model file. Raw pixels range from 0 to 255. The raw samples of [Func] are the
// values that its function returns.
//
// The result contains categories and statistics of the data, or of Options.Like if that is set.
func (s *Set) Preprocessing() *weights.Preprocessing {
	p := &weights.Preprocessing{Classes: s.Classes()}
	if s.label.name != "-" {
		p.Label = s.label.name
	}

	if s.columns != nil {
		at := 0
		for _, c := range s.columns {
			p.Columns = append(p.Columns, s.describeColumn(c, at))
			at += c.width()
		}
		return p
	}

	p.Shape = s.Shape()
	if s.hasPixels() {
		p.Pixels = weights.PixelRange{To: 255}
	}
	for i, shift := range s.scale.shift {
		p.Scaling = append(p.Scaling, weights.Scaling{Shift: shift, Divisor: s.scale.width[i]})
	}
	return p
}

// describeColumn describes the column of a table that begins at index at of X.
func (s *Set) describeColumn(c column, at int) weights.Column {
	out := weights.Column{Name: c.name, Optional: s.options.Fill}
	if c.texts != nil {
		out.Categories = append([]string{}, c.texts.names...) // not nil, even if all values are missing
		if out.Optional && c.texts.usual >= 0 {
			out.Fill = c.texts.names[c.texts.usual]
		}
		return out
	}

	out.Unit = c.unit
	out.Origin = c.origin
	if s.scale.shift != nil {
		out.Scaling = weights.Scaling{Shift: s.scale.shift[at], Divisor: s.scale.width[at]}
	}
	if s.scale.fill != nil {
		out.Fill = strconv.FormatFloat(c.origin+float64(s.scale.fill[at]), 'g', -1, 64)
	}
	return out
}

// hasPixels reports whether the source divides bytes by 255.
func (s *Set) hasPixels() bool {
	switch source := s.source.(type) {
	case *imageFolder:
		return true
	case *idxPair:
		return source.samples.pixels
	}
	return false
}

// knowsPreprocessing is false if any preprocessing is inside the program's function.
func (s *Set) knowsPreprocessing() bool {
	_, isFunc := s.source.(*function)
	return !isFunc || s.scale.shift != nil
}

// notePreprocessing makes the set's preprocessing the default for the model files of a run that trains on it.
func (s *Set) notePreprocessing(notes *elastic.ModelNotes, samples elastic.Samples) {
	if !s.knowsPreprocessing() {
		return
	}

	// A set is private also with Options.Like, which may be a site's own data.
	isPrivate := samples.Set != "" || samples.Private != elastic.Privacy{}
	record, err := s.Preprocessing().Record()
	if isPrivate || err != nil || (notes.Preprocessing != "" && notes.Preprocessing != record) {
		notes.IsWithheld = true
		return
	}
	notes.Preprocessing = record
}
