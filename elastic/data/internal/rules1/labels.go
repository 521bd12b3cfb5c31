package rules1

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

const mostClasses = 10_000

// Labels are the classes of a table, as far as it was read.
type labels struct {
	seen map[string]*class // by name
	odd  int64             // where the record ends that check complains of
}

type class struct {
	count int
	end   int64 // of the record that has it first
}

// className is the class that a label means: 3 and 3.0 are the same.
func className(s string) string {
	if _, ok := digits(s); ok && (s[0] != '0' || len(s) == 1) {
		return s
	}
	s = norm.NFC.String(input.Trim(s)) // é may be one sign, or two
	if x, err := strconv.ParseFloat(s, 64); err == nil && math.Abs(x) < 1<<53 && x == float64(int64(x)) {
		return strconv.FormatInt(int64(x), 10)
	}
	return s
}

// add notes the label of a record that ends at a place.
func (l *labels) add(label string, end int64) error {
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
	case noText(name) && name != "-": // beside +
		return fmt.Errorf("has no value: fill it in, or delete the line")
	case err == nil && x != float32(int64(x)):
		return fmt.Errorf("is %s: to learn a quantity, and not a class, set Options.Numbers", name)
	case len(l.seen) == mostClasses:
		return errClasses
	}
	l.seen[strings.Clone(name)] = &class{1, end}
	return nil
}

var errClasses = fmt.Errorf("has more than %d classes: to learn a quantity, set Options.Numbers", mostClasses)

// isQuantity reports whether the classes are numbers that hardly come again, as prices.
func (l *labels) isQuantity() bool {
	all := 0
	for name, c := range l.seen {
		if !looksNumeric(name) {
			return false
		}
		all += c.count
	}
	return len(l.seen) > fewTexts && 3*len(l.seen) > all
}

// check finds a slip of the pen: what occurs once, and is another class but for its case or
// a point, or a text where all others are numbers.
func (l *labels) check() error {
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

// alike returns the only class that has a name but for its case or a point, or -1.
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

// bare is a name without its case, its width, and a point behind it.
func bare(name string) string {
	return strings.TrimRight(strings.ToLower(norm.NFKC.String(name)), ".,;: ")
}

func (l *labels) names() []string { return inOrder(l.seen) }

// inOrder returns the names of classes in order: numbers by their size, before texts.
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
