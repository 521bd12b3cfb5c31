// Package rules1 reads tables by the first rules, those of the release 8faea9a, for the models and checkpoints that were
// made with such a reading.
//
// The rules are frozen, their mistakes included: a change here gives stored models other inputs. Package docs/releases
// compares them with the readings that 8faea9a has recorded.
package rules1

import (
	"bufio"
	"bytes"
	"io"
	"sync"
)

// A File is text in UTF-8 that several goroutines read at any offset.
type File struct {
	io.ReaderAt
	Name string // for errors
	Size int64

	// ReadUnchanged fills b from an offset, and fails if the file was modified since it was opened.
	ReadUnchanged func(b []byte, from int64) error
}

// Options are those of package data that the first rules know.
type Options struct {
	Label                   string
	Numbers, Fill           bool
	Columns, Without, Texts []string
	Like                    *Table
	AllowUnknown            bool
}

// A Table is a file that was checked and indexed.
type Table struct {
	HasHeader bool
	Comma     rune     // the separator; 0 for JSON
	Classes   []string // nil if the label is not a class
	Outputs   int      // numbers in Y

	file     *File
	grammar  grammar
	index    index
	chosen   choice
	classes  map[string]int // by name
	notation notation
	pages    sync.Pool // of *page
}

// A Column is a feature or the label.
type Column struct {
	Name  string
	Field int      // its index in a record; -1 for a label that the table lacks
	Texts []string // the categories of a feature; nil if it has numbers
	Usual int      // the category that replaces a missing text, or -1
}

// Open reads a whole file once, and returns an error for the first line that is wrong.
func Open(f *File, o Options) (*Table, error) {
	t := &Table{file: f}
	t.pages.New = func() any { return &page{buffer: bufio.NewReader(nil)} }
	if err := t.learn(o); err != nil {
		return nil, err
	}
	return t, nil
}

// Len returns the number of samples.
func (t *Table) Len() int { return t.index.len() }

// Width returns how many numbers X has.
func (t *Table) Width() int { return t.chosen.width() }

// Label returns the label. Its name is "-" if there is none.
func (t *Table) Label() Column { return Column{Name: t.chosen.labelName, Field: t.chosen.label} }

// Columns returns the features in the order of X.
func (t *Table) Columns() []Column {
	all := make([]Column, len(t.chosen.columns))
	for i, c := range t.chosen.columns {
		all[i] = Column{Name: c.name, Field: c.field}
		if c.texts != nil {
			all[i].Texts = append([]string{}, c.texts.all...)
			all[i].Usual = c.texts.usual
		}
	}
	return all
}

// mark is the byte-order mark that some editors write before the text.
var mark = []byte("\xef\xbb\xbf")

// head returns the first bytes, n at most.
func (f *File) head(n int) []byte {
	b := make([]byte, min(int64(n), f.Size))
	n, _ = f.ReadAt(b, 0) // the next read reports the error
	return b[:n]
}

// line returns the number of the line that has the byte at an offset.
func (f *File) line(at int64) int {
	n, b := 1, make([]byte, 1<<16)
	for r := io.NewSectionReader(f, 0, at); ; {
		k, err := r.Read(b)
		n += bytes.Count(b[:k], []byte{'\n'})
		if err != nil {
			return n
		}
	}
}
