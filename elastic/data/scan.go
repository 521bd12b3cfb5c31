package data

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"math"
	"runtime"
	"strings"
	"sync"

	"github.com/ringrun/ringrun/membership/input"
)

// A columnScan reads a whole table once, when it is opened. It builds the index of record offsets and the
// Digest, collects classes and categories, determines whether commas in numbers are decimal or separate
// thousands, and reports the first invalid line. A large CSV file is scanned in parallel parts.
type columnScan struct {
	file    *file
	grammar grammar
	choice
	fields int  // in a record
	fill   bool // missing values are allowed
	like   *Set // Options.Like, or nil

	semicolons bool // semicolons separate the fields, so points may separate thousands

	cut          bool // the last record may end within quotes
	index        index
	counts       []*valueCounts // by column; nil for a numeric one
	labels       labelCounts
	sure, open   example // a number whose comma is unambiguous, and one whose comma is ambiguous
	point        example // a number whose point may separate thousands
	decimalPoint bool    // some number has a point that must be decimal

	content []byte   // of the current record, in a canonical form, to be hashed
	digest  *Digest  // nil in all parts but the first, as they do not know their record numbers
	hashes  []uint32 // of the records of such a part
}

// An example is the first number of a kind in the file, kept for error messages.
type example struct {
	text  string
	end   int64 // end offset of its record; 0 if there is no example yet
	means notation
}

// empty returns a column scan of the same table that has read nothing.
func (c *columnScan) empty() *columnScan {
	e := &columnScan{file: c.file, grammar: c.grammar, choice: c.choice, fields: c.fields, fill: c.fill, like: c.like, semicolons: c.semicolons}
	e.labels.seen = make(map[string]*class)
	e.counts = make([]*valueCounts, len(c.columns))
	for i, column := range c.columns {
		if column.texts != nil {
			e.counts[i] = &valueCounts{seen: make(map[string]int)}
		}
	}
	return e
}

const maxSamples = math.MaxInt32 // their index takes 8 GB

const partBytes = 32 << 20 // the smallest part of a table that is worth a goroutine

// readAll reads the whole table. A long one is split at line ends and read in parallel. A split may fall
// inside a quoted field of several lines, so after any error the table is read again, in one piece.
func (c *columnScan) readAll(skip int, part int64) (*columnScan, error) {
	start := int64(0)
	if bytes.Equal(c.file.head(len(bom)), bom) {
		start = int64(len(bom))
	}
	if _, is := c.grammar.(dialect); is && c.file.size > 2*part {
		if whole, ok := c.readParallel(c.file.cuts(start, min(int(c.file.size/part), runtime.GOMAXPROCS(0))), skip); ok {
			return whole, nil
		}
	}
	whole := c.empty()
	whole.digest = &Digest{}
	return whole, whole.read(start, c.file.size, skip)
}

// readParallel reads the parts between the offsets in cuts.
func (c *columnScan) readParallel(cuts []int64, skip int) (whole *columnScan, ok bool) {
	parts, errs := make([]*columnScan, len(cuts)-1), make([]error, len(cuts)-1)
	var all sync.WaitGroup
	for i := range parts {
		parts[i] = c.empty()
		if i == 0 {
			parts[i].digest = &Digest{}
		}
		all.Go(func() { errs[i] = parts[i].read(cuts[i], cuts[i+1], skip*max(1-i, 0)) })
	}
	all.Wait()
	for i, p := range parts {
		if errs[i] != nil || p.cut && i < len(parts)-1 || i > 0 && parts[0].join(p) != nil {
			return nil, false
		}
	}
	return parts[0], true
}

// join merges the results of the next part of the file into c.
func (c *columnScan) join(next *columnScan) error {
	for _, hash := range next.hashes {
		c.digest.add(hash)
	}
	next.hashes = nil // free them before the index grows by as much
	for i := range next.index.len() {
		from, _ := next.index.at(i)
		if err := c.index.add(from); err != nil {
			return err
		}
	}
	c.index.end = next.index.end
	if c.point.end == 0 {
		c.point = next.point
	}
	c.decimalPoint = c.decimalPoint || next.decimalPoint
	for _, r := range []struct {
		example
		open bool
	}{{next.sure, false}, {next.open, true}} {
		if r.end == 0 {
			continue
		}
		if err := c.noteComma(r.example, r.open); err != nil {
			return err
		}
	}
	for i, t := range c.counts {
		if t != nil {
			t.join(next.counts[i])
		}
	}
	return c.labels.join(next.labels)
}

// read reads the records in a part of the file, and ignores the first skip of them.
func (c *columnScan) read(from, to int64, skip int) error {
	text := &recordLimiter{r: bufio.NewReaderSize(io.NewSectionReader(c.file, from, to-from), int(min(to-from, 1<<20)))}
	all := c.grammar.records(text, true)
	for n := 0; ; n++ {
		fields, begin, end, err := all.next()
		if errors.Is(err, io.EOF) {
			c.index.end = from + end
			return nil
		}
		text.begun = end
		if n < skip && err == nil {
			continue
		}
		if err == nil {
			c.cut = len(fields) > 0 && strings.HasSuffix(fields[len(fields)-1], "\n")
			err = c.checkRecord(fields, from+end)
		}
		if err == nil {
			err = c.index.add(from + begin)
			c.endHash()
		}
		if err != nil {
			return fmt.Errorf("line %d: %w", c.file.line(from+end-1), err)
		}
	}
}

// checkRecord checks and counts the fields of the record that ends at an offset.
func (c *columnScan) checkRecord(fields []string, end int64) error {
	if len(fields) != c.fields {
		return fmt.Errorf("%d fields, and %d in the first lines", len(fields), c.fields)
	}
	c.content = c.content[:0]
	for i := range c.columns {
		column, err := &c.columns[i], error(nil)
		text := fields[column.field]
		if column.texts != nil {
			err = c.counts[i].add(text)
			c.hashText(text)
		} else {
			err = c.checkNumber(text, end)
		}
		if err != nil && !(c.fill && errors.Is(err, errMissing)) {
			return c.explain(err, column.name, text)
		}
	}
	switch {
	case c.label < 0:
		return nil
	case c.numbers:
		err := c.checkNumber(fields[c.label], end)
		switch {
		case errors.Is(err, errMissing):
			return fmt.Errorf("the label, column %s, has no value: fill it in, or delete the line", c.labelName)
		case err != nil:
			return fmt.Errorf("the label, column %s, has %.40q, %w: correct it, or delete the line", c.labelName, fields[c.label], err)
		}
		return nil
	}
	c.hashText(fields[c.label])
	if err := c.labels.add(fields[c.label], end); err != nil {
		return fmt.Errorf("the label, column %s, %w", c.labelName, err)
	}
	return nil
}

// hashText adds a text to the content of the record.
func (c *columnScan) hashText(text string) {
	c.content = append(append(c.content, text...), 0)
}

// hashNumber adds a number to the content of the record, by value, so its notation does not matter.
func (c *columnScan) hashNumber(x float32) {
	c.content = binary.LittleEndian.AppendUint32(c.content, math.Float32bits(x))
}

// endHash adds the record to the digest.
func (c *columnScan) endHash() {
	if c.digest != nil {
		c.digest.Add(c.content)
		return
	}
	c.hashes = append(c.hashes, crc32.Checksum(c.content, castagnoli))
}

// checkNumber parses and hashes a numeric field, and records how it uses commas and points.
func (c *columnScan) checkNumber(s string, end int64) error {
	if x, ok := digits(s); ok {
		c.hashNumber(x)
		return nil
	}
	if strings.IndexByte(s, ',') < 0 {
		if c.point.end == 0 || c.semicolons && !c.decimalPoint {
			c.notePoint(s, end)
		}
		x, err := noCommas.number(s)
		if err != nil {
			x = missingNumber
		}
		c.hashNumber(x)
		return err
	}
	s = input.Trim(s)
	n, open := notationOf(s)
	if n == noCommas {
		return errText
	}
	x, err := n.number(s)
	if err != nil {
		return err
	}
	c.hashNumber(x)
	return c.noteComma(example{s, end, n}, open)
}

// notePoint records whether the point in a number may separate thousands.
func (c *columnScan) notePoint(s string, end int64) {
	switch {
	case strings.IndexByte(s, '.') < 0:
	case len(s) <= 4 || s[len(s)-4] != '.' || !dotted.MatchString(s):
		c.decimalPoint = true
	case c.point.end == 0:
		c.point = example{text: strings.Clone(s), end: end}
	}
}

// noteComma records the meaning of the comma in a number, and fails if an earlier number contradicts it.
func (c *columnScan) noteComma(r example, open bool) error {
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

// explain adds advice for the user to the error of a field.
func (c *columnScan) explain(err error, column, text string) error {
	switch {
	case errors.Is(err, errMissing) && c.like != nil:
		return fmt.Errorf("column %s has no value: fill it in, or set Options.Fill for %s", column, c.like.name)
	case errors.Is(err, errMissing):
		return fmt.Errorf("column %s has no value: set Options.Fill, leave the column out with Options.Without, or write one", column)
	case errors.Is(err, errText), errors.Is(err, errHuge):
		return fmt.Errorf("column %s has %.40q, %w: correct it, or name the column in Options.Texts or Options.Without", column, text, err)
	}
	return fmt.Errorf("column %s: %w", column, err)
}

// finish makes the checks that need the whole table, and returns the meaning of commas in numbers.
func (c *columnScan) finish() (notation, error) {
	line := func(r example) int { return c.file.line(r.end - 1) }
	if c.index.len() > maxSamples {
		return 0, fmt.Errorf("it has more than %d samples", maxSamples)
	}
	if err := c.labels.check(); err != nil {
		return 0, fmt.Errorf("line %d: the label, column %s, %w", c.file.line(c.labels.odd-1), c.labelName, err)
	}
	if c.like == nil && !c.named && c.labels.isQuantity() {
		return 0, fmt.Errorf("the label, column %s, has %d different numbers: to learn a quantity, set Options.Numbers; if they are classes, name the column in Options.Texts", c.labelName, len(c.labels.seen))
	}
	if err := c.assignCategories(); err != nil {
		return 0, err
	}
	switch {
	case c.sure.end == 0 && c.open.end != 0:
		whole, _, _ := strings.Cut(c.open.text, ",")
		return 0, fmt.Errorf("line %d: is %s a little more than %s, or a thousand times that? Write numbers with a point, and nothing between thousands", line(c.open), c.open.text, whole)
	case c.semicolons && c.like == nil && c.sure.end == 0 && c.point.end != 0 && !c.decimalPoint:
		return 0, fmt.Errorf("line %d: is %s a decimal number, or has it a point between thousands? Write %[2]s0, or leave out the point", line(c.point), c.point.text)
	case c.sure.means == decimal && c.point.end != 0:
		return 0, fmt.Errorf("line %d has %s, and line %d has %s: write both with a point", line(c.point), c.point.text, line(c.sure), c.sure.text)
	}
	return c.sure.means, nil
}

// A recordLimiter fails when a record gets longer than maxRecord.
type recordLimiter struct {
	r     io.Reader
	begun int64 // offset of the current record
	read  int64
}

func (b *recordLimiter) Read(p []byte) (int, error) {
	if b.read-b.begun > maxRecord {
		return 0, fmt.Errorf("a record of more than %d MB: is a quote or a bracket left open?", maxRecord>>20)
	}
	n, err := b.r.Read(p)
	b.read += int64(n)
	return n, err
}

// assignCategories sets the categories of the text columns, or returns an error if some have too many.
func (c *columnScan) assignCategories() error {
	if c.like != nil {
		return nil
	}
	var many []string
	for i, t := range c.counts {
		switch {
		case t == nil:
		case t.tooMany():
			many = append(many, fmt.Sprintf("%s (%.40q, …)", c.columns[i].name, t.odd))
		default:
			c.columns[i].texts = t.categories()
		}
	}
	if len(many) == 0 {
		return nil
	}
	return fmt.Errorf("too many different texts (more than %d, or most of them unique) to learn from: %s. Leave them out with Options.Without", maxTexts, list(many))
}
