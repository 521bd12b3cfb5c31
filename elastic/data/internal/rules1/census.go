package rules1

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"math"
	"strings"

	"github.com/ringrun/ringrun/membership/input"
)

const mostSamples = math.MaxInt32 // take 8 GB of index

// A census reads all of a table once: it finds where its records are, which classes there
// are and what commas mean, and the first line that is wrong.
type census struct {
	file    *File
	grammar grammar
	choice
	fields int    // in a record
	fill   bool   // what is missing is no fault
	like   *Table // whose columns these are; nil: its own

	allowsUnknown bool // a text that like lacks

	semicolons bool // stand between fields, so that points may stand between thousands

	index      index
	tallies    []*tally // by column; nil: it has numbers
	labels     labels
	sure, open remark // commas that have one meaning; that may have either
	point      remark // a point that may stand between thousands
	pointed    bool   // another cannot
}

// A remark is where something was seen first.
type remark struct {
	text  string
	end   int64 // of the record; 0: it was not
	means notation
}

// empty returns a census of the same table that has read nothing.
func (c *census) empty() *census {
	e := &census{file: c.file, grammar: c.grammar, choice: c.choice, fields: c.fields, fill: c.fill, like: c.like, allowsUnknown: c.allowsUnknown, semicolons: c.semicolons}
	e.labels.seen = make(map[string]*class)
	e.tallies = make([]*tally, len(c.columns))
	for i, column := range c.columns {
		if column.texts != nil {
			e.tallies[i] = &tally{seen: make(map[string]int)}
		}
	}
	return e
}

// read reads the records between two offsets, but for the first ones.
func (c *census) read(from, to int64, skip int) error {
	text := &bounded{r: bufio.NewReaderSize(io.NewSectionReader(c.file, from, to-from), int(min(to-from, 1<<20)))}
	all := c.grammar.records(text, true)
	for n := 0; ; n++ {
		fields, begin, end, err := all.next()
		if errors.Is(err, io.EOF) {
			c.index.end = from + end
			return nil
		}
		text.begin(end)
		if n < skip && err == nil {
			continue
		}
		if err == nil {
			err = c.look(fields, from+end)
		}
		if err == nil {
			err = c.index.add(from + begin)
		}
		if err != nil {
			return fmt.Errorf("line %d: %w", c.file.line(from+end-1), err)
		}
	}
}

// look checks a record that ends at a place.
func (c *census) look(fields []string, end int64) error {
	if len(fields) != c.fields {
		return fmt.Errorf("%d fields, and %d in the first lines", len(fields), c.fields)
	}
	for i := range c.columns {
		column, err := &c.columns[i], error(nil)
		text := fields[column.field]
		if column.texts != nil {
			err = c.tallies[i].add(text)
		} else {
			err = c.value(text, end)
		}
		if err != nil && !(c.fill && errors.Is(err, errMissing)) {
			return c.explain(err, column.name, text)
		}
		if err == nil && column.texts != nil && c.like != nil && !c.allowsUnknown && !column.texts.has(text) {
			return fmt.Errorf("column %s has %.40q, which %s lacks: correct it, or set Options.AllowUnknown to encode it as all zeros", column.name, text, c.like.file.Name)
		}
	}
	switch {
	case c.label < 0:
		return nil
	case c.numbers:
		err := c.value(fields[c.label], end)
		switch {
		case errors.Is(err, errMissing):
			return fmt.Errorf("the label, column %s, has no value: fill it in, or delete the line", c.labelName)
		case err != nil:
			return fmt.Errorf("the label, column %s, has %.40q, %w: correct it, or delete the line", c.labelName, fields[c.label], err)
		}
		return nil
	}
	if err := c.labels.add(fields[c.label], end); err != nil {
		return fmt.Errorf("the label, column %s, %w", c.labelName, err)
	}
	return nil
}

// value checks a number, and notes what it tells of commas.
func (c *census) value(s string, end int64) error {
	if _, ok := digits(s); ok {
		return nil
	}
	if strings.IndexByte(s, ',') < 0 {
		if c.point.end == 0 || c.semicolons && !c.pointed {
			c.seePoint(s, end)
		}
		_, err := noCommas.number(s)
		return err
	}
	s = input.Trim(s)
	n, open := notationOf(s)
	if n == noCommas {
		return errText
	}
	if _, err := n.number(s); err != nil {
		return err
	}
	return c.comma(remark{s, end, n}, open)
}

// seePoint notes whether a point may stand between thousands.
func (c *census) seePoint(s string, end int64) {
	switch {
	case strings.IndexByte(s, '.') < 0:
	case len(s) <= 4 || s[len(s)-4] != '.' || !dotted.MatchString(s):
		c.pointed = true
	case c.point.end == 0:
		c.point = remark{text: strings.Clone(s), end: end}
	}
}

// comma notes what one means.
func (c *census) comma(r remark, open bool) error {
	seen := &c.sure
	if open {
		seen = &c.open
	}
	if seen.end == 0 {
		r.text = strings.Clone(r.text)
		*seen = r
	} else if seen.means != r.means {
		return fmt.Errorf("the comma in %s means another thing than that in %s on line %d: write 1234.5 for both", r.text, seen.text, c.file.line(seen.end-1))
	}
	return nil
}

func (c *census) explain(err error, column, text string) error {
	switch {
	case errors.Is(err, errMissing) && c.like != nil:
		return fmt.Errorf("column %s has no value: fill it in, or set Options.Fill for %s", column, c.like.file.Name)
	case errors.Is(err, errMissing):
		return fmt.Errorf("column %s has no value: set Options.Fill, leave the column out with Options.Without, or write one", column)
	case errors.Is(err, errText), errors.Is(err, errHuge):
		return fmt.Errorf("column %s has %.40q, %w: correct it, or name the column in Options.Texts or Options.Without", column, text, err)
	}
	return fmt.Errorf("column %s: %w", column, err)
}

// settle ends the census, and returns what commas mean if any were seen.
func (c *census) settle() (notation, error) {
	line := func(r remark) int { return c.file.line(r.end - 1) }
	if c.index.len() > mostSamples {
		return 0, fmt.Errorf("it has more than %d samples", mostSamples)
	}
	if err := c.labels.check(); err != nil {
		return 0, fmt.Errorf("line %d: the label, column %s, %w", c.file.line(c.labels.odd-1), c.labelName, err)
	}
	if c.like == nil && !c.named && c.labels.isQuantity() {
		return 0, fmt.Errorf("the label, column %s, has %d different numbers: to learn a quantity, set Options.Numbers; if they are classes, name the column in Options.Texts", c.labelName, len(c.labels.seen))
	}
	if err := c.settleTexts(); err != nil {
		return 0, err
	}
	switch {
	case c.sure.end == 0 && c.open.end != 0:
		whole, _, _ := strings.Cut(c.open.text, ",")
		return 0, fmt.Errorf("line %d: is %s a little more than %s, or a thousand times that? Write numbers with a point, and nothing between thousands", line(c.open), c.open.text, whole)
	case c.semicolons && c.like == nil && c.sure.end == 0 && c.point.end != 0 && !c.pointed:
		return 0, fmt.Errorf("line %d: is %s a decimal number, or has it a point between thousands? Write %[2]s0, or leave out the point", line(c.point), c.point.text)
	case c.sure.means == decimal && c.point.end != 0:
		return 0, fmt.Errorf("line %d has %s, and line %d has %s: write both with a point", line(c.point), c.point.text, line(c.sure), c.sure.text)
	}
	return c.sure.means, nil
}

// A bounded reader fails in the middle of a record that does not end.
type bounded struct {
	r     io.Reader
	begun int64 // where the record began
	read  int64
}

func (b *bounded) begin(at int64) { b.begun = at }

func (b *bounded) Read(p []byte) (int, error) {
	if b.read-b.begun > mostRecord {
		return 0, fmt.Errorf("a record of more than %d MB: is a quote or a bracket left open?", mostRecord>>20)
	}
	n, err := b.r.Read(p)
	b.read += int64(n)
	return n, err
}
