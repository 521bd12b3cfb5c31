package rules1

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
)

// A grammar knows how records are written.
type grammar interface {
	// records reads a whole text, or a part that begins with a record.
	records(r io.Reader, whole bool) records
}

type records interface {
	// next returns the fields of the next record, valid until the one after it, and where it
	// stands; io.EOF after the last.
	next() (fields []string, from, to int64, err error)
}

// A page is the text of a record, and what reads it.
type page struct {
	text   []byte
	reader bytes.Reader
	buffer *bufio.Reader
	again  *csvRecords // reads one page after another; JSON's decoder cannot
}

// fields returns those of the record that the text begins with.
func (p *page) fields(as grammar) ([]string, error) {
	p.reader.Reset(p.text)
	p.buffer.Reset(&p.reader)
	if p.again != nil {
		fields, _, _, err := p.again.next()
		return fields, err
	}
	all := as.records(p.buffer, false)
	p.again, _ = all.(*csvRecords)
	fields, _, _, err := all.next()
	return fields, err
}

const headBytes = mostRecord // are looked at to find out how a table is written

// learn finds out how the table is written and what it says, and reads it once.
func (t *Table) learn(o Options) error {
	head := t.file.head(headBytes)
	whole := int64(len(head)) == t.file.Size
	skip := 0
	layout, names, is, err := sniffJSON(head)
	if err != nil {
		return err
	}
	var rows [][]string
	if is {
		t.grammar = layout
		rows = firstRecords(head, whole, layout, known)
	} else {
		var d dialect
		if d, names, rows, err = sniffCSV(head, whole, o.Like); err != nil {
			return err
		}
		t.grammar, skip = d, d.skip
	}
	if len(rows) == 0 {
		return errors.New("it has no samples")
	}
	if t.chosen, err = choose(names, rows, o); err != nil {
		return err
	}
	as, _ := t.grammar.(dialect)
	c := &census{file: t.file, grammar: t.grammar, fields: usual(rows), choice: t.chosen, fill: o.Fill, like: o.Like, allowsUnknown: o.AllowUnknown, semicolons: as.comma == ';'}
	c = c.empty()
	start := int64(len(head) - len(bytes.TrimPrefix(head, mark)))
	if err := c.read(start, t.file.Size, skip); err != nil {
		return err
	}
	if t.notation, err = c.settle(); err != nil {
		return err
	}
	t.index, t.chosen = c.index, c.choice
	t.HasHeader, t.Comma = names != nil, as.comma
	return t.outputs(c.labels.names(), o)
}

// outputs says what Y is.
func (t *Table) outputs(labels []string, o Options) error {
	switch {
	case t.chosen.labelName == "-":
		return nil
	case t.chosen.numbers:
		t.Outputs = 1
		return nil
	case o.Like != nil:
		t.Classes = o.Like.Classes
	default:
		t.Classes = labels
	}
	t.Outputs, t.classes = len(t.Classes), make(map[string]int)
	for i, name := range t.Classes {
		t.classes[name] = i
	}
	for _, name := range labels {
		if _, ok := t.classes[name]; ok {
			continue
		}
		i := alike(t.Classes, name)
		if i < 0 {
			return fmt.Errorf("its column %s has %q, which is no class of %s", t.chosen.labelName, name, o.Like.file.Name)
		}
		t.classes[name] = i
	}
	return nil
}

// Read fills x, and y, which is all zeros. A missing number is NaN.
func (t *Table) Read(sample int, x, y []float32) error {
	from, to := t.index.at(sample)
	p := t.pages.Get().(*page)
	defer t.pages.Put(p)
	p.text = slices.Grow(p.text[:0], int(to-from))[:to-from]
	if err := t.file.ReadUnchanged(p.text, from); err != nil {
		return err
	}
	fields, err := p.fields(t.grammar)
	if err == nil {
		err = t.readColumns(fields, x)
	}
	if err == nil && t.chosen.label >= 0 {
		err = t.readLabel(fields[t.chosen.label], y)
	}
	if err != nil { // all records were read once
		return fmt.Errorf("%s, line %d: %w", t.file.Name, t.file.line(from), err)
	}
	return nil
}

// none stands for a missing number, until a scaling fills it in.
var none = float32(math.NaN())

func (t *Table) readColumns(fields []string, x []float32) (err error) {
	at := 0
	for i := range t.chosen.columns {
		c := &t.chosen.columns[i]
		if c.texts != nil {
			c.texts.write(fields[c.field], x[at:at+c.width()])
			at += c.width()
			continue
		}
		if x[at], err = t.notation.number(fields[c.field]); errors.Is(err, errMissing) {
			x[at] = none
		} else if err != nil {
			return err
		}
		at++
	}
	return nil
}

func (t *Table) readLabel(label string, y []float32) (err error) {
	if t.classes == nil {
		y[0], err = t.notation.number(label)
		return err
	}
	y[t.classes[className(label)]] = 1
	return nil
}
