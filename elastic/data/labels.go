package data

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/ringrun/ringrun/membership/input"
	"golang.org/x/text/unicode/norm"
)

// Classes and categories of a table. While a columnScan reads the file, labelCounts counts the values of
// the label column, and valueCounts those of each text column. The counts yield the one-hot columns of Y
// and X, and reveal mistakes: typos, quantities taken for classes, columns of unique names.

// labelCounts counts the classes in the label column.
type labelCounts struct {
	seen map[string]*class // by name
	odd  int64             // end offset of the record that the error of check refers to
}

const maxClasses = 10_000

type class struct {
	count int
	end   int64 // end offset of the first record of this class
}

// className returns the canonical form of a label, so that 3 and 3.0 are the same class.
func className(s string) string {
	if _, ok := digits(s); ok && (s[0] != '0' || len(s) == 1) {
		return s
	}
	s = norm.NFC.String(input.Trim(s)) // é may be one code point or two
	if x, err := strconv.ParseFloat(s, 64); err == nil && math.Abs(x) < 1<<53 && x == float64(int64(x)) {
		return strconv.FormatInt(int64(x), 10)
	}
	return s
}

// add counts the label of the record that ends at an offset.
func (l *labelCounts) add(label string, end int64) error {
	if c := l.seen[label]; c != nil {
		c.count++
		return nil
	}
	name := className(label)
	if c := l.seen[name]; c != nil {
		c.count++
		return nil
	}
	x, err := noCommas.number(name)
	switch {
	case missingText(name) && name != "-": // "-" may be a class, as the opposite of "+"
		return fmt.Errorf("has no value: fill it in, or delete the line")
	case err == nil && x != float32(int64(x)):
		return fmt.Errorf("is %s: to learn a quantity, and not a class, set Options.Numbers", name)
	case len(l.seen) == maxClasses:
		return errClasses
	}
	if err := input.CheckEncoding(name); err != nil {
		return fmt.Errorf("has a text that cannot be read: %w", err)
	}
	l.seen[strings.Clone(name)] = &class{1, end}
	return nil
}

// join adds the counts of the next part of the file.
func (l *labelCounts) join(next labelCounts) error {
	for name, c := range next.seen {
		if mine := l.seen[name]; mine != nil {
			mine.count += c.count
		} else if len(l.seen) == maxClasses {
			return errClasses
		} else {
			l.seen[name] = c
		}
	}
	return nil
}

var errClasses = fmt.Errorf("has more than %d classes: to learn a quantity, set Options.Numbers", maxClasses)

// isQuantity reports whether the classes are numbers that rarely repeat, such as prices.
func (l *labelCounts) isQuantity() bool {
	all := 0
	for name, c := range l.seen {
		if !looksNumeric(name) {
			return false
		}
		all += c.count
	}
	return len(l.seen) > fewTexts && 3*len(l.seen) > all
}

// check looks for a typo: a class that occurs once, and either differs from another only in case or final
// punctuation, or is the only text among numbers.
func (l *labelCounts) check() error {
	like, texts := make(map[string]string), 0
	for name, c := range l.seen {
		if other := l.seen[like[bare(name)]]; other == nil || c.count > other.count || c.count == other.count && c.end < other.end {
			like[bare(name)] = name
		}
		if !looksNumeric(name) {
			texts++
		}
	}
	for _, name := range l.names() {
		c := l.seen[name]
		if l.odd = c.end; c.count > 1 {
			continue
		}
		if other := like[bare(name)]; other != name && !looksNumeric(name) {
			return fmt.Errorf("has %q once, and elsewhere %q: write them alike", name, other)
		}
		if texts == 1 && len(l.seen) > 2 && !looksNumeric(name) {
			return fmt.Errorf("has %q, and numbers everywhere else: correct it, or delete the line", name)
		}
	}
	return nil
}

// alike returns the index of the only class that equals name except for case or final punctuation, or -1.
func alike(classes []string, name string) int {
	found := -1
	for i, class := range classes {
		if bare(class) != bare(name) {
			continue
		}
		if found >= 0 {
			return -1
		}
		found = i
	}
	return found
}

// bare returns a name in lower case and Unicode NFKC, without final punctuation.
func bare(name string) string {
	return strings.TrimRight(strings.ToLower(norm.NFKC.String(name)), ".,;: ")
}

func (l *labelCounts) names() []string { return inOrder(l.seen) }

// inOrder returns the sorted keys: numbers in numeric order, then texts.
func inOrder[V any](seen map[string]V) []string {
	return slices.SortedFunc(maps.Keys(seen), func(a, b string) int {
		x, errX := strconv.ParseFloat(a, 64)
		y, errY := strconv.ParseFloat(b, 64)
		switch {
		case errX == nil && errY == nil:
			return cmp.Or(cmp.Compare(x, y), strings.Compare(a, b))
		case errX == nil:
			return -1
		case errY == nil:
			return 1
		}
		return strings.Compare(a, b)
	})
}

// A column is a feature column of a table. It becomes one column of X if it is numeric, or one per category.
type column struct {
	name  string
	field int         // index in a record
	texts *categories // nil for a numeric column
}

func (c column) width() int {
	if c.texts == nil {
		return 1
	}
	return len(c.texts.all)
}

// categories are the texts that a column has in the training file. Each gets a one-hot column of X.
type categories struct {
	all   []string // in the order of their columns of X
	place map[string]int
	usual int // index of the category that replaces a missing text, or -1
}

const (
	maxTexts = 200 // distinct texts in a column
	fewTexts = 10  // up to this many distinct values are fine even if none repeats
)

// write writes s one-hot into x. An unknown text is all zeros.
func (v *categories) write(s string, x []float32) {
	clear(x)
	i, ok := v.place[s]
	if !ok {
		i, ok = v.place[className(s)]
	}
	if !ok && missingText(input.Trim(s)) {
		i, ok = v.usual, v.usual >= 0
	}
	if ok {
		x[i] = 1
	}
}

// valueCounts counts the texts of a column.
type valueCounts struct {
	seen        map[string]int // nil once there are more than maxTexts
	given, none int            // number of values that are present, and missing
	odd         string         // an example for errors; not a number, if possible
}

// add counts a text. It returns errMissing if s marks a missing value.
func (t *valueCounts) add(s string) error {
	if _, ok := t.seen[s]; !ok {
		if missingText(input.Trim(s)) {
			t.none++
			return errMissing
		}
		if t.seen == nil {
			t.given++
			return nil
		}
		s = className(s)
		if err := input.CheckEncoding(s); err != nil {
			return err
		}
		if t.odd == "" || looksNumeric(t.odd) && !looksNumeric(s) {
			t.odd = strings.Clone(s)
		}
	}
	t.count(s, 1)
	return nil
}

func (t *valueCounts) count(s string, n int) {
	if t.given += n; t.seen == nil {
		return
	}
	if _, ok := t.seen[s]; !ok {
		if len(t.seen) == maxTexts {
			t.seen = nil
			return
		}
		s = strings.Clone(s)
	}
	t.seen[s] += n
}

// join adds the counts of the next part of the file.
func (t *valueCounts) join(next *valueCounts) {
	t.none += next.none
	if t.odd == "" {
		t.odd = next.odd
	}
	if next.seen == nil {
		t.given, t.seen = t.given+next.given, nil
		return
	}
	for s, n := range next.seen {
		t.count(s, n)
	}
}

// tooMany reports whether the column has too many distinct texts to learn from, like names or ticket numbers.
func (t *valueCounts) tooMany() bool {
	return t.seen == nil || len(t.seen) > fewTexts && 2*len(t.seen) > t.given
}

func (t *valueCounts) categories() *categories {
	out := &categories{all: inOrder(t.seen), place: make(map[string]int), usual: -1}
	most := t.none
	for i, s := range out.all {
		out.place[s] = i
		if n := t.seen[s]; n > most || n == most && out.usual < 0 {
			most, out.usual = n, i
		}
	}
	return out
}

// hasTexts reports whether a column has categories rather than numbers. A few texts among numbers are
// typos or marks for missing values, unless there are many different ones.
func hasTexts(rows [][]string, i int) bool {
	given, odd, different := 0, 0, make(map[string]bool)
	for _, row := range rows {
		if i >= len(row) {
			continue
		}
		if _, ok := digits(row[i]); !ok && missing(input.Trim(row[i])) {
			continue
		} else if given++; !ok && isText(row[i]) {
			odd++
			different[row[i]] = true
		}
	}
	return odd > 0 && 2*odd >= given || len(different) > fewTexts
}
