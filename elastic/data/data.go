// Package data is the data loader: it reads ahead the samples that a group assigns to this peer,
// from common kinds of files. [Open] takes CSV, JSON Lines and folders of images, [IDX] the files of
// MNIST, [Func] whatever a program can read itself. [Set.Shards] is the loop:
//
//	set, err := data.Open("digits.csv", data.Options{})
//	…
//	for batch, err := range set.Shards(ctx, g, elastic.Samples{Batch: 256, Shard: 32, Epochs: 5}) {
//		… // batch.X and batch.Y are rows of float32
//	}
package data

import (
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
)

// Options say what a data set means. All peers give the same ones, but for Readers.
type Options struct {
	// Label is the column of a table, or the key of JSON objects, with what is to be learned:
	// its name, or its number from 1 on. "-" is none. Default: the column label, class, target
	// or y; or else the only one with texts, if it is the first or the last.
	Label string

	// Numbers says that the label is a quantity. Y then has it, in one column. Otherwise it
	// is one of some classes, and Y has a column for each: 1 for that of the sample, and 0.
	Numbers bool

	// Columns are those to learn from. Default: all others, but for an index: a column without
	// a name, or whose name is index or ends with id, that counts the rows. X has a column for
	// one with numbers. For one with texts it has a column for each of them, up to 200, with 1
	// for that of the sample, and 0.
	Columns []string

	// Without are columns to leave out, such as names, which hardly come again.
	Without []string

	// Texts are columns whose numbers are names, as postcodes are.
	Texts []string

	// Fill lets values be missing: empty, NA, N/A, NaN, null, ? or -, or without a key in JSON.
	// They become the mean of 10,000 lines that lie evenly in the table or, among texts, the most
	// frequent one. Where none is more frequent, all columns of the texts are 0. The label cannot
	// be missing.
	Fill bool

	Scale Scale // of X; default: Plain

	// Width and Height are those of images in X; others are stretched. Default: those of the
	// first image. Gray lets them have one channel, not red, green and blue.
	Width, Height int
	Gray          bool

	// Readers is how many samples are read at a time. Default: 4, and 1 for Func, whose
	// function need not be ready for more.
	Readers int

	// Like gives this set the columns, classes, size of images and scale of another one, and what
	// is filled in: to the file to test with, those of the file to train with. Of the options
	// above only Readers counts then. A table may lack the label: then Y is zeros. A text that
	// the other has not is 0 in all columns of the texts.
	Like *Set
}

// A Set is a data set of which single samples can be read. Any goroutine may use it.
type Set struct {
	form
	source  source
	name    string // for errors
	options Options
	scale   scaling
	part    part
}

// A form is what the samples of a source look like.
type form struct {
	count   int
	shape   []int    // of X
	outputs int      // columns of Y
	classes []string // by column of Y; nil: the label is no class
	columns []column // of a table: those that X is made of,
	label   string   // and that of Y; "-": none
}

func (f form) width() int {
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
	// sign writes a sample for the fingerprint, with the same bytes on every host.
	sign(w io.Writer, sample int) error
	// digest hashes all samples, with so many goroutines. It returns nil if they may change.
	digest(readers int) (*Digest, error)
	io.Closer
}

// Open opens a table or a folder. A table is text, packed with gzip or not:
//
//   - CSV: with commas, semicolons, tabs, bars or spaces, with or without a line of names, or
//     with those of ARFF above it
//   - JSON: an object or array a line, or one array of them
//
// A folder has a folder for each class, with images in PNG, JPEG, GIF, BMP or WebP. They
// become channels of rows, from 0 to 1, as convolutions want them.
//
// Open looks at the whole file once, and says which line is wrong. It keeps 4 bytes of memory
// for each; samples are read when they are needed. There may be 2 billion lines, of 8 MB each,
// and 10,000 classes.
func Open(name string, o Options) (*Set, error) {
	info, err := os.Stat(name)
	if err != nil {
		return nil, fmt.Errorf("data: %w", err)
	}
	open := openTable
	if info.IsDir() {
		open = openImages
	}
	return newSet(name, o, 4, func(o Options) (source, form, error) { return open(name, o) })
}

// IDX opens two files in the format of MNIST, packed with gzip or not: samples of any shape,
// and their labels; "": none. Bytes become numbers from 0 to 1.
func IDX(samples, labels string, o Options) (*Set, error) {
	return newSet(samples, o, 4, func(o Options) (source, form, error) { return openIDX(samples, labels, o) })
}

// Func is for what a program reads itself: n samples, each what read returns for its number.
// All have as many numbers as the first. The slices may be used again by the next call.
func Func(n int, read func(sample int) (x, y []float32, err error), o Options) (*Set, error) {
	return newSet("the function", o, 1, func(Options) (source, form, error) { return openFunc(n, read) })
}

func newSet(name string, o Options, readers int, open func(Options) (source, form, error)) (*Set, error) {
	if o.Readers > 0 {
		readers = o.Readers
	}
	if err := o.validate(); err != nil {
		return nil, err
	}
	s := &Set{name: name, options: o}
	if o.Like != nil {
		s.options = o.Like.options
		s.options.Like = o.Like
	}
	s.options.Readers = readers
	var err error
	if s.source, s.form, err = open(s.options); err != nil {
		return nil, fmt.Errorf("data: %w", err)
	}
	if err = s.check(); err == nil {
		err = s.fit()
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("data: %s: %w", name, err), s.source.Close())
	}
	return s, nil
}

func (o Options) validate() error {
	switch {
	case o.Readers < 0 || o.Readers > mostReaders:
		return fmt.Errorf("data: Options.Readers is %d, want 1 to %d", o.Readers, mostReaders)
	case o.Width < 0 || o.Height < 0 || (o.Width == 0) != (o.Height == 0):
		return fmt.Errorf("data: images of %d x %d: give both Options.Width and Options.Height, or neither", o.Width, o.Height)
	case o.Scale > Standard:
		return fmt.Errorf("data: Options.Scale is %d, want Plain, Unit or Standard", o.Scale)
	}
	return nil
}

const (
	mostReaders = 1024
	mostNumbers = 64 << 20 // in a sample
)

// check refuses a set that is empty, too wide, or not like Options.Like.
func (s *Set) check() error {
	like := s.options.Like
	switch {
	case s.count == 0:
		return errors.New("it has no samples")
	case s.Width() == 0:
		return errors.New("its samples have nothing to learn from, but for the label")
	case s.Width() > mostNumbers || s.outputs > mostNumbers:
		return fmt.Errorf("a sample has %d numbers, of at most %d", max(s.Width(), s.outputs), mostNumbers)
	case like != nil && !slices.Equal(s.shape, like.shape):
		return fmt.Errorf("its samples have the shape %v, and those of %s %v", s.shape, like.name, like.shape)
	}
	return nil
}

// Len returns the number of samples.
func (s *Set) Len() int { return s.part.size(s.count) }

// Shape returns the shape of a sample: its columns, or channels, rows and columns. That is
// the tensor around Batch.X, without the first dimension.
func (s *Set) Shape() []int { return slices.Clone(s.shape) }

// Width returns how many numbers X has for each sample.
func (s *Set) Width() int { return s.form.width() }

// Outputs returns how many numbers Y has for each sample.
func (s *Set) Outputs() int { return s.outputs }

// Classes returns the names of the columns of Y, or nil if the label is no class.
func (s *Set) Classes() []string { return slices.Clone(s.classes) }

// Columns returns the names of the columns of X, such as age and sex=female, or nil if the set is no table.
func (s *Set) Columns() (names []string) {
	for _, c := range s.columns {
		if c.texts == nil {
			names = append(names, c.name)
			continue
		}
		for _, text := range c.texts.all {
			names = append(names, c.name+"="+text)
		}
	}
	return names
}

// Read reads one sample into x and y, which have room for Width and Outputs numbers.
func (s *Set) Read(sample int, x, y []float32) error {
	if sample < 0 || sample >= s.Len() {
		return fmt.Errorf("data: sample %d of %s, which has %d", sample, s.name, s.Len())
	}
	x, y = x[:s.Width()], y[:s.outputs]
	clear(y)
	if err := s.source.read(s.part.sample(sample), x, y); err != nil {
		return fmt.Errorf("data: %w", err)
	}
	s.scale.apply(x)
	return nil
}

// Close closes the files, also for the parts that Split has made. A program that ends need not
// call it.
func (s *Set) Close() error { return s.source.Close() }

// Split cuts a set in two: every nth sample is to test with, the others are to train with.
// They share their files.
func (s *Set) Split(n int) (train, test *Set) {
	if n < 2 || s.part.every != 0 {
		panic(fmt.Sprintf("data: Split(%d) of %s: want 2 or more, and once", n, s.name))
	}
	a, b := *s, *s
	a.part, b.part = part{every: n}, part{every: n, test: true}
	return &a, &b
}

// A part is what this set has of a source; the zero part is all of it.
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

func openFunc(n int, read func(int) (x, y []float32, err error)) (source, form, error) {
	if n < 1 {
		return nil, form{}, fmt.Errorf("Func with %d samples", n)
	}
	x, y, err := read(0)
	if err != nil {
		return nil, form{}, fmt.Errorf("sample 0: %w", err)
	}
	return &function{read, len(x), len(y)}, form{count: n, shape: []int{len(x)}, outputs: len(y)}, nil
}

func (f *function) read(sample int, x, y []float32) error {
	gotX, gotY, err := f.call(sample)
	if err == nil && (len(gotX) != f.x || len(gotY) != f.y) {
		err = fmt.Errorf("it has %d and %d numbers, and sample 0 has %d and %d", len(gotX), len(gotY), f.x, f.y)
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
