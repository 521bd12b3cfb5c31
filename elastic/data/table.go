package data

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"sync"
)

// A table is the source for CSV and JSON files. Open detects the format (csv.go, json.go), chooses the
// columns (choice.go) and indexes the records (scan.go); after that, read parses one record per sample.
type table struct {
	*file
	grammar  grammar
	index    index
	chosen   choice
	classes  map[string]int // by name
	notation notation
	sums     *Digest
	parsers  sync.Pool // of *recordParser
}

// A grammar is the format of a table's records: a dialect of CSV, or a layout of JSON.
type grammar interface {
	// records returns a parser of r, which is the whole file or a part that begins with a record.
	records(r io.Reader, whole bool) records
}

type records interface {
	// next returns the fields of the next record, valid until the next call, and its byte range.
	// It returns io.EOF after the last record.
	next() (fields []string, from, to int64, err error)
}

// A recordParser parses single records, and keeps its buffers from one to the next.
type recordParser struct {
	text   []byte
	reader bytes.Reader
	buffer *bufio.Reader
	again  *csvRecords // reused for the next record; nil for JSON, whose decoder cannot be reused
}

// fields parses the first record in p.text.
func (p *recordParser) fields(as grammar) ([]string, error) {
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

func openTable(name string, o Options) (source, schema, error) { return readTable(name, o, partBytes) }

func readTable(name string, o Options, part int64) (source, schema, error) {
	f, err := openFile(name)
	if err != nil {
		return nil, schema{}, err
	}
	if err := f.toText(); err != nil {
		return nil, schema{}, err
	}
	t := &table{file: f}
	t.parsers.New = func() any { return &recordParser{buffer: bufio.NewReader(nil)} }
	form, err := t.scan(o, part)
	if err != nil {
		return nil, form, errors.Join(fmt.Errorf("%s: %w", name, err), f.Close())
	}
	return t, form, nil
}

const headBytes = maxRecord // bytes at the start of a table from which its format is detected

// scan detects the format and reads the table once, in parallel parts of at least part bytes.
func (t *table) scan(o Options, part int64) (schema, error) {
	head := t.head(headBytes)
	whole := int64(len(head)) == t.size
	skip := 0
	layout, names, is, err := sniffJSON(head)
	if err != nil {
		return schema{}, err
	}
	var rows [][]string
	if is {
		t.grammar = layout
		rows = firstRecords(head, whole, layout, columnRecords)
	} else {
		var d dialect
		if d, names, rows, err = sniffCSV(head, whole, o.Like); err != nil {
			return schema{}, err
		}
		t.grammar, skip = d, d.skip
	}
	if len(rows) == 0 {
		return schema{}, errors.New("it has no samples")
	}
	if t.chosen, err = choose(names, rows, o); err != nil {
		return schema{}, err
	}
	as, _ := t.grammar.(dialect)
	c := &columnScan{file: t.file, grammar: t.grammar, fields: commonLen(rows), choice: t.chosen, fill: o.Fill, like: o.Like, semicolons: as.comma == ';'}
	if c, err = c.readAll(skip, part); err != nil {
		return schema{}, err
	}
	if t.notation, err = c.finish(); err != nil {
		return schema{}, err
	}
	t.index, t.chosen = c.index, c.choice
	t.sums = c.digest
	t.sums.name, t.sums.where = t.name, t.lines
	f := schema{count: t.index.len(), shape: []int{t.chosen.width()}, columns: t.chosen.columns, label: t.chosen.labelName}
	return t.outputs(f, c.labels.names(), o)
}

// outputs adds the columns of Y to a schema.
func (t *table) outputs(f schema, labels []string, o Options) (schema, error) {
	switch {
	case t.chosen.labelName == "-":
		return f, nil
	case t.chosen.numbers:
		f.outputs = 1
		return f, nil
	case o.Like != nil:
		f.classes = o.Like.classes
	default:
		f.classes = labels
	}
	f.outputs, t.classes = len(f.classes), make(map[string]int)
	for i, name := range f.classes {
		t.classes[name] = i
	}
	for _, name := range labels {
		if _, ok := t.classes[name]; ok {
			continue
		}
		i := alike(f.classes, name)
		if i < 0 {
			return f, fmt.Errorf("its column %s has %q, which is no class of %s", f.label, name, o.Like.name)
		}
		t.classes[name] = i
	}
	return f, nil
}

func (t *table) read(sample int, x, y []float32) error {
	from, to := t.index.at(sample)
	p := t.parsers.Get().(*recordParser)
	defer t.parsers.Put(p)
	p.text = slices.Grow(p.text[:0], int(to-from))[:to-from]
	if err := t.readUnchanged(p.text, from); err != nil {
		return err
	}
	fields, err := p.fields(t.grammar)
	if err == nil {
		err = t.readColumns(fields, x)
	}
	if err == nil && t.chosen.label >= 0 {
		err = t.readLabel(fields[t.chosen.label], y)
	}
	if err != nil { // unexpected: scan has validated all records
		return fmt.Errorf("%s, line %d: %w", t.name, t.line(from), err)
	}
	return nil
}

// missingNumber marks a missing number, until scaling.apply fills it in.
var missingNumber = float32(math.NaN())

func (t *table) readColumns(fields []string, x []float32) (err error) {
	at := 0
	for i := range t.chosen.columns {
		c := &t.chosen.columns[i]
		if c.texts != nil {
			c.texts.write(fields[c.field], x[at:at+c.width()])
			at += c.width()
			continue
		}
		if x[at], err = t.notation.number(fields[c.field]); errors.Is(err, errMissing) {
			x[at] = missingNumber
		} else if err != nil {
			return err
		}
		at++
	}
	return nil
}

func (t *table) readLabel(label string, y []float32) (err error) {
	if t.classes == nil {
		y[0], err = t.notation.number(label)
		return err
	}
	y[t.classes[className(label)]] = 1
	return nil
}

func (t *table) digest(int) (*Digest, error) { return t.sums, nil }

// lines names the lines of some samples, for an error. It opens the file again: the table may be closed.
func (t *table) lines(first, last int) string {
	f, err := openFile(t.name)
	if err == nil {
		err = f.toText()
	}
	if err != nil || first >= t.index.len() {
		return fmt.Sprintf("what follows the last line of %s", t.name)
	}
	defer f.Close()
	line := func(sample int) int {
		_, end := t.index.at(min(sample, t.index.len()-1))
		return f.line(end - 1)
	}
	if a, b := line(first), line(last); a < b {
		return fmt.Sprintf("one of lines %d to %d of %s", a, b, t.name)
	}
	return fmt.Sprintf("line %d of %s", line(first), t.name)
}

func (t *table) sign(w io.Writer, sample int) error {
	x, y := make([]float32, t.chosen.width()), make([]float32, max(len(t.classes), 1))
	if t.chosen.label < 0 {
		y = nil
	}
	if err := t.read(sample, x, y); err != nil {
		return err
	}
	return writeValues(w, x, y)
}

// An index stores the offset of each record of a file in little more than 4 bytes: a full offset for
// each block of 256 records, and for each record its distance from that.
type index struct {
	blocks []int64
	inside []uint32
	end    int64
}

const (
	blockRecords = 256
	maxRecord    = 8 << 20 // bytes; keeps a block below 4 GB
)

// add appends a record that begins at an offset.
func (x *index) add(at int64) error {
	if len(x.inside)%blockRecords == 0 {
		x.blocks = append(x.blocks, at)
	}
	d := at - x.blocks[len(x.blocks)-1]
	if d > math.MaxUint32 {
		return fmt.Errorf("%d records take more than 4 GB", blockRecords)
	}
	x.inside = append(x.inside, uint32(d))
	return nil
}

func (x *index) len() int { return len(x.inside) }

// at returns where a record begins, and where the next one does.
func (x *index) at(i int) (from, to int64) {
	from = x.blocks[i/blockRecords] + int64(x.inside[i])
	if to = x.end; i+1 < len(x.inside) {
		to = x.blocks[(i+1)/blockRecords] + int64(x.inside[i+1])
	}
	return from, to
}
