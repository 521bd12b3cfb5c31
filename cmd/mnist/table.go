package main

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"github.com/ringrun/ringrun/elastic/data"
	"github.com/ringrun/ringrun/membership/input"
)

// tableOptions say how to read a table.
type tableOptions struct {
	data.Options        // Label is that of -label
	pixels       string // the value of -pixels, or ""
}

// readTable reads a table with one image per row, like Kaggle's MNIST CSV, in any format of package data. A
// row has 784 pixels (see pixelBytes), and optionally a label. o.Label names the label column; if it is "",
// digitColumn finds it. The result digit describes the column used.
func readTable(path string, o tableOptions) (s *samples, digit string, err error) {
	label := o.Label
	o.Label = "-"
	set, err := data.Open(path, o.Options)
	if err != nil {
		return nil, "", errors.New(asFlags.Replace(err.Error()))
	}
	defer set.Close()
	t := &table{names: set.Columns(), values: make([]float32, 0, set.Len()*set.Width())}
	if i := slices.IndexFunc(t.names, func(name string) bool { return strings.Contains(name, "=") }); i >= 0 {
		return nil, "", fmt.Errorf("%s: a column contains text (%s), but pixels and labels must be numbers: exclude the column with -without", path, t.names[i])
	}
	if n := len(t.names); n != imageBytes && n != imageBytes+1 {
		return nil, "", fmt.Errorf("%s: a line has %d numbers, expected the %d pixels of an image, or %d numbers including its label", path, n, imageBytes, imageBytes+1)
	}
	for i := range set.Len() {
		row := t.values[len(t.values):][:set.Width()]
		if err := set.Read(i, row, nil); err != nil {
			return nil, "", err
		}
		t.values = t.values[:len(t.values)+len(row)]
	}
	at, err := t.digitColumn(label)
	if err == nil {
		s, err = t.samples(at, o.pixels)
	}
	if err != nil {
		return nil, "", fmt.Errorf("%s: %w", path, err)
	}
	if at >= 0 {
		digit = "column " + t.names[at]
	}
	if s.digest, err = set.Digest(); err != nil {
		return nil, "", err
	}
	s.digest.Note("the digits in " + digit)
	s.table = set.String()
	return s, digit, nil
}

// asFlags turns the advice of package data into this program's.
var asFlags = strings.NewReplacer("set Options.Fill, ", "", "Options.Texts or ", "", "Options.Texts", "-without", "Options.Without", "-without",
	"Options.Comma", "-comma", "Options.Decimal", "-decimal", "Options.Header", "-header", "Options.Footer", "-footer", "Options.Encoding", "-encoding")

// addTableFlags binds the options that say how to read a table.
func addTableFlags(f *flag.FlagSet, o *data.Options) {
	character := func(to *rune) func(string) error {
		return func(s string) error {
			s = cmp.Or(map[string]string{"tab": "\t", `\t`: "\t", "space": " "}[s], s)
			if len(s) != 1 {
				return errors.New("expected one character, or tab or space")
			}
			*to = rune(s[0])
			return nil
		}
	}
	f.StringVar(&o.Label, "label", "", "the `COLUMN` with the labels, by name or by number from 1 (default: a column named label or class, otherwise the first or last)")
	f.Func("without", "`COLUMNS` to leave out, such as file,id", func(s string) error { o.Without = append(o.Without, input.List(s)...); return nil })
	f.Func("comma", "the `CHARACTER` between fields, or tab or space", character(&o.Comma))
	f.Func("decimal", "the decimal `SIGN`: a point or a comma", character(&o.Decimal))
	f.IntVar(&o.Header, "header", 0, "the `LINE` with the names of the columns; -1 if there is no header")
	f.IntVar(&o.Footer, "footer", 0, "skip the last `N` lines; -1 keeps the last line even if it looks like a total")
	f.StringVar(&o.Encoding, "encoding", "", "the table's encoding, a `NAME` such as windows-1252 (default: UTF-8, or UTF-16 with a byte-order mark)")
}

// A table has a row of numbers for each image.
type table struct {
	names  []string // of its columns
	values []float32
}

func (t *table) rows() int { return len(t.values) / len(t.names) }

func (t *table) at(row, column int) float32 { return t.values[row*len(t.names)+column] }

// digitColumn returns the label column, or -1 if there is none. Without label it looks for a common
// column name, and then at the values of the first and last columns.
func (t *table) digitColumn(label string) (int, error) {
	switch {
	case len(t.names) == imageBytes && (label == "" || label == "-"):
		return -1, nil
	case len(t.names) == imageBytes:
		return 0, fmt.Errorf("-label %s: the table has only the %d pixel columns, and no label column", label, imageBytes)
	case label != "":
		return t.find(label)
	}
	for _, usual := range []string{"label", "class", "target", "digit", "number", "y"} {
		for i, name := range t.names {
			if strings.EqualFold(name, usual) || strings.EqualFold(name, usual+"s") {
				return i, nil
			}
		}
	}
	ends := []int{0, len(t.names) - 1}
	for _, can := range []func(column int) bool{t.hasDigits, t.nonzero} {
		if left := slices.DeleteFunc(slices.Clone(ends), func(i int) bool { return !can(i) }); len(left) == 1 {
			return left[0], nil
		}
	}
	return 0, fmt.Errorf("cannot determine whether the first or the last column has the labels: pass -label %s or -label %s", t.names[0], t.names[len(t.names)-1])
}

// hasDigits reports whether a column has only 0 to 9, and not only 0. The corner of an image, which is
// the other candidate, hardly ever does.
func (t *table) hasDigits(column int) bool {
	for i := range t.rows() {
		if !isDigit(t.at(i, column)) {
			return false
		}
	}
	return t.nonzero(column)
}

// nonzero reports whether a column has any value other than 0.
func (t *table) nonzero(column int) bool {
	for i := range t.rows() {
		if t.at(i, column) != 0 {
			return true
		}
	}
	return false
}

func isDigit(v float32) bool { return v >= 0 && v < classes && v == float32(int(v)) }

// find returns the index of the column that label gives by name or by number, counted from 1.
func (t *table) find(label string) (int, error) {
	if i := slices.IndexFunc(t.names, func(name string) bool { return strings.EqualFold(name, label) }); i >= 0 {
		return i, nil
	}
	if i, err := strconv.Atoi(label); err == nil && i > 0 && i <= len(t.names) {
		return i - 1, nil
	}
	return 0, fmt.Errorf("-label %s: no such column; the table's %d columns are %s, %s, …, %s", label, len(t.names), t.names[0], t.names[1], t.names[len(t.names)-1])
}

// samples converts the table to samples, and overwrites its values. digit is the label column; if it is -1, all labels are 0.
func (t *table) samples(digit int, format string) (*samples, error) {
	for i := 0; i < t.rows() && digit >= 0; i++ {
		if v := t.at(i, digit); !isDigit(v) {
			return nil, fmt.Errorf("image %d: the label in column %s is %v, expected 0 to %d: if another column has the labels, select it with -label", i+1, t.names[digit], v, classes-1)
		}
	}

	// The images take the place of the rows, since a copy of a large table would need hundreds of megabytes.
	columns := t.pixels(digit)
	labels := make([]byte, t.rows())
	images := t.values[:0]
	image := make([]float32, imageBytes)
	for i := range t.rows() {
		if digit >= 0 {
			labels[i] = byte(t.at(i, digit))
		}
		for p, j := range columns {
			image[p] = t.at(i, j)
		}
		images = append(images, image...)
	}

	pixels, err := pixelBytes(images, format)
	if err != nil {
		return nil, err
	}
	return &samples{pixels: pixels, labels: labels}, nil
}

// pixels returns the columns of the pixels. If all have numbers in their names it sorts them by these,
// since some programs write pixel10 before pixel2.
func (t *table) pixels(digit int) []int {
	columns := slices.DeleteFunc(sequence(0, len(t.names)), func(i int) bool { return i == digit })
	number := make(map[int]int)
	for _, i := range columns {
		n, err := strconv.Atoi(strings.TrimLeftFunc(t.names[i], func(r rune) bool { return !unicode.IsDigit(r) }))
		if err != nil {
			return columns
		}
		number[i] = n
	}
	slices.SortStableFunc(columns, func(a, b int) int { return number[a] - number[b] })
	return columns
}
