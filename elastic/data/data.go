package data

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"unicode"

	"github.com/ringrun/ringrun/elastic/internal/preprocessing"
	"github.com/ringrun/ringrun/membership/input"
)

// Options describe how to interpret a data set. X is the features of a sample, and Y its target. All
// peers must use the same options, except for Readers.
type Options struct {
	// Label selects the column of a table, or the key of JSON objects, that holds the target. It is a name, a
	// column number starting at 1, or "-" for no label. The default is the column named label or target; or
	// class, if that is the first or last column; or y, unless x and y may be coordinates; or else the only
	// text column, if that is the first or last column.
	Label string

	// Numbers makes the label a quantity, for regression; Y then has one column. By default the label is a
	// class, and Y is one-hot, with a column for each class.
	Numbers bool

	// Columns lists the feature columns. A numeric column becomes one column of X. A text column is one-hot
	// encoded, and may have up to 200 distinct values.
	//
	// The default is all columns except the label and a row index. A row index is an unnamed first column of
	// integers, a first column of distinct integers named index or id, or a column that counts the rows and
	// whose name ends in id.
	Columns []string

	// Without lists columns to omit, such as personal names, whose values rarely repeat.
	Without []string

	// Texts lists columns to treat as categorical. Use it for numbers such as postcodes, for dates, and for
	// strings that differ only in case.
	Texts []string

	// Fill allows missing values: empty, NA, N/A, NaN, null, ? or -, or an absent key in JSON. A missing
	// number becomes the column's mean over 10,000 evenly spaced lines. A missing category becomes the most
	// frequent one, or all zeros if missing values are more frequent still. The label cannot be missing.
	Fill bool

	// Scale selects how X is normalized: Plain, Unit or Standard. The default, Plain, leaves it unchanged.
	Scale Scale

	// Comma is the field separator, an ASCII character; ' ' means any sequence of spaces and tabs. By default
	// it is detected, as are Decimal, Header and Footer. Set these only if a file is ambiguous; the error of
	// Open then names the option.
	Comma rune

	// Decimal is the decimal separator in numbers such as 1,234 and 1.234. It is ',' or '.', or 0 to detect it.
	Decimal rune

	// Header is the number of the line with the column names, starting at 1. It is -1 if there is no such
	// line, or 0 to detect it.
	Header int

	// Footer is the number of lines at the end that are not samples. The value -1 declares that the last line
	// is a sample, even if it looks like a total.
	Footer int

	// Encoding is the character encoding of a file that is not UTF-8 and has no byte-order mark, such as
	// "windows-1252", "shift_jis" or "utf-16le".
	Encoding string

	// Rules selects the version of the rules for reading a table. Version 2 is current. Version 1 is for models
	// and checkpoints that were made with it: it keeps a column named "id", treats numbers with units as text,
	// and ignores Comma, Decimal, Header and Footer. The default is the flag ringrun -table-rules, or else 2.
	Rules int

	// Width and Height are the size of the images in X, in pixels; images of other sizes are stretched. Set
	// both or neither. The default is the size of the first image.
	Width, Height int

	// Gray gives images one channel instead of red, green and blue.
	Gray bool

	// Readers is the number of samples that are read concurrently. The default is 4, or 1 for Func, whose
	// function may not be safe for concurrent use.
	Readers int

	// Like copies the columns, classes, image size, scale and fill values from another Set, typically from the
	// training set to a test set. All other options are then ignored, except Readers, AllowUnknown and the file
	// format (Comma to Encoding). A table may lack the label; Y is then zero. Categories match regardless of
	// case, and a category that the other Set lacks is refused.
	Like *Set

	// AllowUnknown encodes a category that the Set of Like lacks as all zeros. [Set.Doubts] counts these.
	AllowUnknown bool
}

// A Set is a data set with random access to its samples. It is safe for concurrent use.
type Set struct {
	schema
	source  source
	name    string // for errors
	options Options
	scale   scaling
	part    part
}

// A schema describes the samples of a source.
type schema struct {
	count   int
	shape   []int    // of X
	outputs int      // columns of Y
	classes []string // by column of Y; nil if the label is not a class
	about   string   // what was understood, for Set.String
	doubts  []string // see Set.Doubts

	// For a table:
	columns   []column // that make up X
	label     column   // named "-" if there is none
	fields    int      // in a record
	header    bool
	separator separator // 0 for JSON and ARFF
	decimal   byte      // the sign in numbers such as 1,234; 0 if there are none

	needsDecimal bool // it would be refused without Options.Decimal
	spellings    spellings
}

func (f schema) columnNames() (names []string) {
	for _, c := range f.columns {
		names = append(names, c.name)
	}
	return names
}

func (f schema) width() int {
	n := 1
	for _, d := range f.shape {
		n *= d
	}
	return n
}

// A source reads samples by their numbers: a table, an imageFolder, IDX files or a function. Several
// goroutines use it at once.
type source interface {
	// read fills x, and y, which is all zeros.
	read(sample int, x, y []float32) error
	// sign writes a sample for Set.fingerprint, with the same bytes on every host.
	sign(w io.Writer, sample int) error
	// digest hashes all samples, on readers goroutines. It returns nil if the samples may change.
	digest(readers int) (*Digest, error)
	io.Closer
}

// Open opens a table or a directory of images. A table is a text file, optionally gzipped:
//
//   - CSV: separated by commas, semicolons, tabs, bars or spaces, with a header line or without
//   - ARFF, as Weka and OpenML write it
//   - JSON: one object or array per line, or one array of them
//
// A directory has a subdirectory for each class, with images in PNG, JPEG, GIF, BMP or WebP format. An
// image becomes values from 0 to 1, in the order channels, rows, columns.
//
// Open validates a whole table once. An error names the invalid line or, if the table is ambiguous, both
// interpretations and the option that chooses between them. [Set.String] describes how the table was
// interpreted. The Set keeps less than 4 bytes of memory per line, and reads
// samples when they are needed. The limits are 2 billion lines of 8 MB each, and 10,000 classes.
func Open(name string, o Options) (*Set, error) {
	name, err := input.Path(name)
	if err != nil {
		return nil, fmt.Errorf("data: %w", err)
	}
	info, err := os.Stat(name)
	if err != nil {
		return nil, fmt.Errorf("data: %w", err)
	}
	if info.IsDir() {
		return newSet(name, o, 4, func(o Options) (source, schema, error) { return openImages(name, o) })
	}
	return newSet(name, o, 4, func(o Options) (source, schema, error) { return openTable(name, o) })
}

// IDX opens two files in the format of MNIST, optionally gzipped: one with samples of any shape, and one
// with their labels. labels may be "". Byte values are scaled to the range 0 to 1.
func IDX(samples, labels string, o Options) (*Set, error) {
	return newSet(samples, o, 4, func(o Options) (source, schema, error) { return openIDX(samples, labels, o) })
}

// Func returns a Set of n samples that the program reads itself. read returns the features x and the
// target y of the sample with the given index. All samples must have the same lengths as the first. read
// may reuse its slices in the next call.
func Func(n int, read func(sample int) (x, y []float32, err error), o Options) (*Set, error) {
	return newSet("the function", o, 1, func(Options) (source, schema, error) { return openFunc(n, read) })
}

func newSet(name string, o Options, readers int, open func(Options) (source, schema, error)) (*Set, error) {
	if o.Readers > 0 {
		readers = o.Readers
	}
	if err := o.validate(); err != nil {
		return nil, err
	}
	s := &Set{name: name, options: o}
	if o.Like != nil {
		s.options.Fill, s.options.Numbers, s.options.Scale = o.Like.options.Fill, o.Like.options.Numbers, o.Like.options.Scale
	}
	s.options.Readers = readers
	var err error
	if s.source, s.schema, err = open(s.options); err != nil {
		return nil, fmt.Errorf("data: %w", err)
	}
	if err = s.check(); err == nil {
		err = s.fit()
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("data: %s: %w", name, err), s.source.Close())
	}

	if s.knowsPreprocessing() {
		preprocessing.Process.NoteData(s.Preprocessing())
	}
	return s, nil
}

func (o Options) validate() error {
	switch {
	case o.Readers < 0 || o.Readers > maxReaders:
		return fmt.Errorf("data: Options.Readers is %d, expected 1 to %d", o.Readers, maxReaders)
	case o.Width < 0 || o.Height < 0 || (o.Width == 0) != (o.Height == 0):
		return fmt.Errorf("data: invalid image size %d x %d: give both Options.Width and Options.Height, or neither", o.Width, o.Height)
	case o.Rules < 0 || o.Rules > todaysRules:
		return fmt.Errorf("data: Options.Rules is %d, expected 1 or 2", o.Rules)
	case o.Scale > Standard:
		return fmt.Errorf("data: Options.Scale is %d, expected Plain, Unit or Standard", o.Scale)
	case o.Comma < 0 || o.Comma > unicode.MaxASCII || strings.ContainsRune("\"\r\n", o.Comma):
		return fmt.Errorf("data: Options.Comma is %q, expected an ASCII character other than a quote or a line break", o.Comma)
	case o.Decimal != 0 && o.Decimal != '.' && o.Decimal != ',':
		return fmt.Errorf("data: Options.Decimal is %q, expected '.' or ','", o.Decimal)
	}
	if _, err := input.Decode(nil, o.Encoding); err != nil {
		return fmt.Errorf("data: Options.Encoding: %w", err)
	}
	return nil
}

const (
	maxReaders = 1024
	maxNumbers = 64 << 20 // in a sample
)

// check rejects a set that is empty, is too wide, or differs in shape from Options.Like.
func (s *Set) check() error {
	like := s.options.Like
	switch {
	case s.count == 0:
		return errors.New("it has no samples")
	case s.Width() == 0:
		return errors.New("its samples have no features besides the label")
	case s.Width() > maxNumbers || s.outputs > maxNumbers:
		return fmt.Errorf("a sample has %d numbers, but the limit is %d", max(s.Width(), s.outputs), maxNumbers)
	case like != nil && !slices.Equal(s.shape, like.shape):
		return fmt.Errorf("its samples have the shape %v, but the samples of %s have the shape %v", s.shape, like.name, like.shape)
	}
	return nil
}

// String describes in one line how the data was interpreted. For a table it lists the separator, the
// decimal separator, the header, the features, the label with the number of samples in each class, and the
// omitted columns. [Set.Shards] logs this line.
func (s *Set) String() string {
	size := fmt.Sprint(s.count, " samples")
	if s.part.every > 0 {
		size = fmt.Sprint(s.Len(), " of ", size)
	}
	return strings.Map(func(r rune) rune {
		if unicode.IsControl(r) {
			return ' '
		}
		return r
	}, s.name+": "+size+cmp.Or(s.about, fmt.Sprint(" of the shape ", s.shape)))
}

// Doubts returns a sentence for each column whose values the model cannot see in full: with [Options.AllowUnknown], a
// category that the other Set lacks is encoded as all zeros. An ambiguous table is not a doubt, but an error of [Open].
func (s *Set) Doubts() []string { return slices.Clone(s.doubts) }

// Len returns the number of samples.
func (s *Set) Len() int { return s.part.size(s.count) }

// Shape returns the shape of a sample: columns for a table; channels, rows and columns for an image.
// It is the shape of Batch.X as a tensor, without the batch dimension.
func (s *Set) Shape() []int { return slices.Clone(s.shape) }

// Width returns how many numbers X has for each sample.
func (s *Set) Width() int { return s.schema.width() }

// Outputs returns how many numbers Y has for each sample.
func (s *Set) Outputs() int { return s.outputs }

// Classes returns the names of the columns of Y, or nil if the label is not a class.
func (s *Set) Classes() []string { return slices.Clone(s.classes) }

// Columns returns the names of the columns of X, such as age and sex=female, or nil if s is not a table.
func (s *Set) Columns() []string { return s.columnsOf(strings.Clone, strings.Clone) }

func (s *Set) columnsOf(spellName, spellText func(string) string) (names []string) {
	for _, c := range s.columns {
		if c.texts == nil {
			names = append(names, spellName(c.name))
			continue
		}
		for _, text := range c.texts.names {
			names = append(names, spellName(c.name)+"="+spellText(text))
		}
	}
	return names
}

// Read reads one sample into x and y, which have room for Width and Outputs numbers.
func (s *Set) Read(sample int, x, y []float32) error {
	if sample < 0 || sample >= s.Len() {
		return fmt.Errorf("data: there is no sample %d in %s, which has %d samples", sample, s.name, s.Len())
	}
	x, y = x[:s.Width()], y[:s.outputs]
	clear(y)
	if err := s.source.read(s.part.sample(sample), x, y); err != nil {
		return fmt.Errorf("data: %w", err)
	}
	s.scale.apply(x)
	return nil
}

// Close closes the files, also for the sets that Split has returned. A program that is about to exit
// need not call it.
func (s *Set) Close() error { return s.source.Close() }

// Split divides a set in two: every nth sample goes to test, the others to train. Both share the
// same files, and cannot be split again.
func (s *Set) Split(n int) (train, test *Set) {
	if n < 2 || s.part.every != 0 {
		panic(fmt.Sprintf("data: Split(%d) of %s: the argument must be 2 or more, and a result of Split cannot be split again", n, s.name))
	}
	a, b := *s, *s
	a.part, b.part = part{every: n}, part{every: n, test: true}
	return &a, &b
}

// A part selects the samples of a source that belong to a set, after Split. The zero part selects all.
type part struct {
	every int // each nth sample is in the test part
	test  bool
}

func (p part) size(all int) int {
	switch {
	case p.every == 0:
		return all
	case p.test:
		return all / p.every
	}
	return all - all/p.every
}

func (p part) sample(i int) int {
	switch {
	case p.every == 0:
		return i
	case p.test:
		return i*p.every + p.every - 1
	}
	return i + i/(p.every-1)
}

// A function is the source for Func.
type function struct {
	call func(int) (x, y []float32, err error)
	x, y int // numbers in a sample
}

func openFunc(n int, read func(int) (x, y []float32, err error)) (source, schema, error) {
	if n < 1 {
		return nil, schema{}, fmt.Errorf("Func cannot make a data set of %d samples", n)
	}
	x, y, err := read(0)
	if err != nil {
		return nil, schema{}, fmt.Errorf("sample 0: %w", err)
	}
	return &function{read, len(x), len(y)}, schema{count: n, shape: []int{len(x)}, outputs: len(y)}, nil
}

func (f *function) read(sample int, x, y []float32) error {
	gotX, gotY, err := f.call(sample)
	if err == nil && (len(gotX) != f.x || len(gotY) != f.y) {
		err = fmt.Errorf("it has %d features and %d targets, but sample 0 has %d and %d", len(gotX), len(gotY), f.x, f.y)
	}
	if err != nil {
		return fmt.Errorf("sample %d: %w", sample, err)
	}
	copy(x, gotX)
	copy(y, gotY)
	return nil
}

// sign writes nothing: the function may change its samples at random.
func (f *function) sign(io.Writer, int) error { return nil }

func (f *function) digest(int) (*Digest, error) { return nil, nil }

func (f *function) Close() error { return nil }
