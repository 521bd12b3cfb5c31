package data

import (
	"cmp"
	"math"
)

// A Scale selects how the numbers of X are normalized; one-hot columns stay 0 and 1. All peers compute
// the same statistics when they open the set, from samples that are spread evenly over the data.
type Scale uint8

const (
	// Plain leaves the numbers unchanged. Pixels range from 0 to 1.
	Plain Scale = iota

	// Unit maps the minimum to 0 and the maximum to 1.
	Unit

	// Standard scales to a mean of 0 and a standard deviation of 1.
	Standard
)

const (
	scaledRows   = 10_000 // rows of a table from which its scale is computed
	scaledOthers = 1_000  // samples of other data, which take longer to read
)

// A scaling maps x to (x - shift) / width, with one pair per column of X, or one for all pixels of an image.
type scaling struct {
	fill         []float32 // replaces missing values (NaN), by column of X; nil without Options.Fill
	means        []float32 // the same before table.center, for the fingerprint
	shift, width []float32
}

func (s scaling) apply(x []float32) {
	for i, v := range s.fill {
		if x[i] != x[i] {
			x[i] = v
		}
	}
	switch len(s.shift) {
	case 0:
	case 1:
		shift, width := s.shift[0], s.width[0]
		for i := range x {
			x[i] = (x[i] - shift) / width
		}
	default:
		for i := range x {
			x[i] = (x[i] - s.shift[i]) / s.width[i]
		}
	}
}

// fit computes the scaling for Options.Scale and Options.Fill.
func (s *Set) fit() error {
	t, _ := s.source.(*table)
	fill, scale := s.options.Fill && s.columns != nil, s.options.Scale != Plain
	if like := s.options.Like; like != nil || !fill && !scale {
		s.scale = cmp.Or(like, s).scale
		return nil
	}
	all, err := s.sampleMoments()
	if fill {
		s.scale.means = meansOf(all)
	}
	if err == nil && scale && t != nil && t.center(all) {
		all, err = s.sampleMoments()
	}
	if fill {
		s.scale.fill = meansOf(all)
	}
	for i := 0; scale && i < len(all); i++ {
		shift, width := all[i].scale(s.options.Scale)
		s.scale.shift, s.scale.width = append(s.scale.shift, shift), append(s.scale.width, width)
	}
	return err
}

func meansOf(all []moments) (means []float32) {
	for _, m := range all {
		means = append(means, float32(m.mean))
	}
	return means
}

// center makes the table subtract the mean from each column that is far from 0 for its spread, such as times in
// seconds, before its numbers become float32 and lose the digits in which they differ. It reports whether there is one.
func (t *table) center(all []moments) (some bool) {
	for i, c := range t.columns {
		if m := all[0]; c.texts == nil && float64(m.n*m.mean)*m.mean > 256*m.squares {
			t.columns[i].origin, some = m.mean, true
		}
		all = all[c.width():]
	}
	return some
}

// sampleMoments returns the moments of each column, or of all numbers of images, over some of the samples.
func (s *Set) sampleMoments() ([]moments, error) {
	columns, most := 1, scaledOthers
	if len(s.shape) == 1 {
		columns, most = s.Width(), scaledRows
	}
	all := make([]moments, columns)
	for i := range all {
		all[i] = moments{least: math.Inf(1), most: math.Inf(-1)}
	}
	at := 0
	for _, c := range s.columns {
		for range c.width() {
			all[at].oneHot, at = c.texts != nil, at+1
		}
	}
	x, y := make([]float32, s.Width()), make([]float32, s.outputs)
	n := min(s.count, most)
	for i := range n {
		clear(y)
		if err := s.source.read(int(int64(i)*int64(s.count)/int64(n)), x, y); err != nil {
			return nil, err
		}
		for j, v := range x {
			all[j%columns].add(float64(v))
		}
	}
	return all, nil
}

// moments are the statistics of a column. Products are converted to float64 explicitly, so that no
// processor fuses them with a sum: peers on all architectures get the same bits.
type moments struct {
	n, mean, squares float64 // by Welford's method
	least, most      float64
	none             float64 // count of missing values, which will be the mean
	oneHot           bool    // it stays 0 or 1
}

func (s *moments) add(v float64) {
	if v != v {
		s.none++
		return
	}
	s.n++
	d := v - s.mean
	s.mean += d / s.n
	s.squares += float64(d * (v - s.mean))
	s.least, s.most = min(s.least, v), max(s.most, v)
}

// scale returns the shift and width for a column. A constant column becomes 0.
func (s *moments) scale(as Scale) (shift, width float32) {
	from, wide := s.mean, math.Sqrt(s.squares/(s.n+s.none))
	if as == Unit {
		from, wide = s.least, s.most-s.least
	}
	switch {
	case s.n == 0 || s.oneHot:
		return 0, 1
	case float32(wide) == 0:
		return float32(from), 1
	}
	return float32(from), float32(wide)
}
