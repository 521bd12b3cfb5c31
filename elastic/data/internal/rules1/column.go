package rules1

import (
	"fmt"
	"strings"

	"github.com/ringrun/ringrun/membership/input"
)

// A column of a table is learned from. X has one for its numbers, or one for each of its texts.
type column struct {
	name  string
	field int         // of a record
	texts *vocabulary // nil: it has numbers
}

func (c column) width() int {
	if c.texts == nil {
		return 1
	}
	return len(c.texts.all)
}

// A vocabulary is the texts of a column in the file to train with.
type vocabulary struct {
	all   []string // in the order of their columns of X
	place map[string]int
	usual int // is taken where there is none; -1: none of them
}

const (
	mostTexts = 200 // different ones in a column
	fewTexts  = 10  // may all be different
)

func (v *vocabulary) has(s string) bool {
	_, isWritten := v.place[s]
	_, isNamed := v.place[className(s)]
	return isWritten || isNamed
}

// write lets x, with a number for each text, be 1 for s. A text that is not known has no 1.
func (v *vocabulary) write(s string, x []float32) {
	clear(x)
	i, ok := v.place[s]
	if !ok {
		i, ok = v.place[className(s)]
	}
	if !ok && noText(input.Trim(s)) {
		i, ok = v.usual, v.usual >= 0
	}
	if ok {
		x[i] = 1
	}
}

// A tally counts the texts of a column, as far as it was read.
type tally struct {
	seen        map[string]int // nil from mostTexts on
	given, none int
	odd         string // one of them, no number if possible, for the user to know what is meant
}

// add notes a text; it returns errMissing if s is none.
func (t *tally) add(s string) error {
	if _, ok := t.seen[s]; !ok {
		if noText(input.Trim(s)) {
			t.none++
			return errMissing
		}
		if t.seen == nil {
			t.given++
			return nil
		}
		s = className(s)
		if t.odd == "" || looksNumeric(t.odd) && !looksNumeric(s) {
			t.odd = strings.Clone(s)
		}
	}
	t.count(s, 1)
	return nil
}

func (t *tally) count(s string, n int) {
	if t.given += n; t.seen == nil {
		return
	}
	if _, ok := t.seen[s]; !ok {
		if len(t.seen) == mostTexts {
			t.seen = nil
			return
		}
		s = strings.Clone(s)
	}
	t.seen[s] += n
}

// tooMany is true for names, tickets and what else tells records apart: nothing can be learned
// from what comes once.
func (t *tally) tooMany() bool {
	return t.seen == nil || len(t.seen) > fewTexts && 2*len(t.seen) > t.given
}

func (t *tally) vocabulary() *vocabulary {
	out := &vocabulary{all: inOrder(t.seen), place: make(map[string]int), usual: -1}
	most := t.none
	for i, s := range out.all {
		out.place[s] = i
		if n := t.seen[s]; n > most || n == most && out.usual < 0 {
			most, out.usual = n, i
		}
	}
	return out
}

// settleTexts gives the columns their texts, or says which have too many.
func (c *census) settleTexts() error {
	if c.like != nil {
		return nil
	}
	var many []string
	for i, t := range c.tallies {
		switch {
		case t == nil:
		case t.tooMany():
			many = append(many, fmt.Sprintf("%s (%.40q, …)", c.columns[i].name, t.odd))
		default:
			c.columns[i].texts = t.vocabulary()
		}
	}
	if len(many) == 0 {
		return nil
	}
	return fmt.Errorf("too many different texts, more than %d or most of them once, to learn from: %s. Leave them out with Options.Without", mostTexts, list(many))
}

// hasTexts reports whether a column says names and not numbers. Some texts between numbers are
// slips of the pen, or a mark for what is missing, unless they are many different ones.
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
