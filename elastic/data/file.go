package data

import (
	"bufio"
	"bytes"
	"cmp"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"unsafe"

	"github.com/ringrun/ringrun/membership/input"
)

// A file is a table or an IDX file that several goroutines read at any offset. If it is gzipped, or text
// in an encoding that the parsers do not support, they read a converted temporary copy.
type file struct {
	name string // as the user knows it
	io.ReaderAt
	size int64
	disk *os.File    // nil for a copy in memory
	was  fs.FileInfo // of the original when it was opened; nil for a copy
}

// openFile opens a file, and decompresses it if it is gzipped.
func openFile(name string) (*file, error) {
	name, err := input.Path(name)
	if err != nil {
		return nil, err
	}
	f, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	info, err := f.Stat()
	if err == nil && !info.Mode().IsRegular() {
		err = fmt.Errorf("%s: expected a regular file, not a pipe or a device", name)
	}
	if err != nil {
		f.Close()
		return nil, err
	}
	out := &file{name: name, ReaderAt: f, size: info.Size(), disk: f, was: info}
	head := out.bytes(0, 4)
	switch {
	case bytes.HasPrefix(head, []byte("\x1f\x8b")): // gzip, whatever the extension
		packed := bufio.NewReaderSize(f, 1<<16)
		zip, err := gzip.NewReader(packed)
		if err != nil {
			return nil, errors.Join(fmt.Errorf("%s: %w", name, err), f.Close())
		}
		return out, out.replaceWith(unpadded{zip, packed})
	case bytes.HasPrefix(head, []byte("PK\x03\x04")):
		return nil, errors.Join(fmt.Errorf("%s: this is a ZIP archive or a workbook: unpack it, or save it as CSV", name), f.Close())
	}
	return out, nil
}

// unpadded reads a gzip file and ignores zeros behind it, as gzip(1) does: tapes and block devices add them.
type unpadded struct {
	*gzip.Reader
	packed *bufio.Reader
}

func (u unpadded) Read(b []byte) (int, error) {
	u.Multistream(false)
	n, err := u.Reader.Read(b)
	for err == io.EOF {
		next, e := u.packed.Peek(1)
		switch {
		case e != nil:
			return n, e
		case next[0] != 0:
			return n, u.Reset(u.packed)
		}
		_, _ = u.packed.Discard(1) // it is in the buffer
	}
	return n, err
}

// bytes returns up to n bytes from an offset on.
func (f *file) bytes(from int64, n int) []byte {
	b := make([]byte, min(int64(n), f.size-from))
	n, _ = f.ReadAt(b, from) // the next read reports the error
	return b[:n]
}

const maxInMemory = 256 << 20 // the largest copy that is kept in memory, in bytes

// replaceWith makes f read a copy of the content of r: a temporary file or, if none can be created,
// memory. It closes f if that fails.
func (f *file) replaceWith(r io.Reader) error {
	defer f.disk.Close()
	to, err := os.CreateTemp("", "ringrun-data-*")
	if err == nil {
		_ = os.Remove(to.Name()) // the open file stays readable; on Windows this fails, and it is left behind
		f.ReaderAt, f.disk, f.was = to, to, nil
		if f.size, err = io.Copy(to, r); err != nil {
			return errors.Join(fmt.Errorf("copy %s to a temporary file in %s: %w", f.name, os.TempDir(), err), to.Close())
		}
		return nil
	}
	b, e := io.ReadAll(io.LimitReader(r, maxInMemory))
	switch {
	case e != nil:
		return fmt.Errorf("%s: %w", f.name, e)
	case len(b) == maxInMemory:
		return fmt.Errorf("%s needs a temporary file: %w", f.name, err)
	}
	f.ReaderAt, f.size, f.disk, f.was = bytes.NewReader(b), int64(len(b)), nil, nil
	return nil
}

func (f *file) Close() error {
	if f.disk == nil {
		return nil
	}
	return f.disk.Close()
}

// macLine matches a line that ends with \r alone. A \r before a separator is left from joining columns of Windows files.
var macLine = regexp.MustCompile(`\r[^\r\n,;|\t]`)

// openText opens a file of text, and converts it to UTF-8 whose lines end with \n or \r\n, unless it is that already.
func openText(name, encoding string) (*file, error) {
	f, err := openFile(name)
	if err != nil {
		return nil, err
	}

	if head := f.bytes(0, 1<<16); encoding != "" || !isDecoded(head) || macLine.Match(head) {
		text, _ := input.Decode(io.NewSectionReader(f.ReaderAt, 0, f.size), encoding) // Options.validate has tried the name
		if err := f.replaceWith(input.Reader(text)); err != nil {
			return nil, err
		}
	}

	err = input.Check(io.NewSectionReader(f, 0, f.size))
	switch {
	case err == nil:
		return f, nil
	case errors.Is(err, input.ErrNotText) && bytes.HasPrefix(f.bytes(0, 2), []byte{0, 0}):
		err = errors.New("this is not a text file: expected CSV, JSON Lines or a directory of images; data.IDX opens the files of MNIST")
	case errors.Is(err, input.ErrNotText):
		err = fmt.Errorf("%w, or set Options.Encoding to its encoding, such as windows-1252 or utf-16le", err)
	}
	return nil, errors.Join(fmt.Errorf("%s: %w", name, err), f.Close())
}

// isDecoded reports whether decoding would at most remove a byte-order mark from the beginning of a file, so that the
// file can be read in place.
func isDecoded(head []byte) bool {
	r, _ := input.Decode(bytes.NewReader(head), "") // only a name can be wrong
	decoded, _ := io.ReadAll(r)                     // it is in memory
	return bytes.Equal(decoded, bytes.TrimPrefix(head, []byte("\ufeff")))
}

// start returns the offset of the text, which is behind the byte-order mark if there is one.
func (f *file) start() int64 {
	if string(f.bytes(0, 3)) == "\ufeff" {
		return 3
	}
	return 0
}

// readUnchanged fills b from an offset, and fails if the file was modified since it was opened. If its
// path now names another file, the old one is still read.
func (f *file) readUnchanged(b []byte, from int64) error {
	_, err := f.ReadAt(b, from)
	if f.was == nil || err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	if now, e := f.disk.Stat(); e != nil || err != nil || now.Size() != f.size || !now.ModTime().Equal(f.was.ModTime()) {
		return f.changed()
	}
	return nil
}

func (f *file) changed() error {
	return fmt.Errorf("%s has changed since training began: train on a copy that is not modified", f.name)
}

// A syntax cuts text into records.
type syntax interface {
	// cut appends the fields of the record with which text begins, and returns its length, also with an error. What
	// stands between records has no fields. A record that reaches the end of text is cut again if the file has more.
	cut(fields []string, text string) (_ []string, n int, err error)
}

// A record is a row of a table.
type record struct {
	fields []string
	at     int64
	err    error
	apart  bool // an empty line is above it; only firstRows tells
}

const maxRecord = 8 << 20 // bytes

var (
	errStop = errors.New("stop")
	errLong = fmt.Errorf("a record is longer than %d MB: is a quote or a bracket left open?", maxRecord>>20)
)

// A recordBuffer is the memory of a call of records.
type recordBuffer struct {
	text   []byte
	fields []string
}

var recordBuffers = sync.Pool{New: func() any { return new(recordBuffer) }}

// records calls each for the records between two offsets, until that returns an error; errStop ends without one.
// Fields point into a buffer, so that a file of any size makes no garbage: each must clone what it keeps.
func (f *file) records(as syntax, from, to int64, each func(record) error) error {
	b := recordBuffers.Get().(*recordBuffer)
	defer recordBuffers.Put(b)
	for size := int64(1 << 17); from < to; {
		n := min(size, to-from)
		b.text = slices.Grow(b.text[:0], int(n))[:n]
		if err := f.readUnchanged(b.text, from); err != nil {
			return err
		}
		text, more := unsafe.String(&b.text[0], n), from+n < to
		for text != "" {
			fields, used, err := as.cut(b.fields[:0], text)
			if b.fields = fields; used == len(text) && more {
				break
			}
			if err := each(record{fields: fields, at: from, err: err}); err != nil {
				return unlessStop(err)
			}
			text, from = text[used:], from+int64(used)
		}
		if len(text) == maxRecord {
			return unlessStop(each(record{at: from, err: errLong}))
		}
		size = min(max(size, 2*int64(len(text))), maxRecord)
	}
	return nil
}

func unlessStop(err error) error {
	if err == errStop {
		return nil
	}
	return err
}

// lineLen returns the length of the first line of a text, with its end.
func lineLen(text string) int { return cmp.Or(strings.IndexByte(text, '\n')+1, len(text)) }

// lines is the syntax whose records are lines.
type lines struct{}

func (lines) cut(_ []string, text string) ([]string, int, error) { return nil, lineLen(text), nil }

// line returns the number of the line that has the byte at an offset.
func (f *file) line(at int64) (n int) {
	_ = f.records(lines{}, 0, min(at+1, f.size), func(record) error { n++; return nil }) // it is for a message
	return n
}

// lineStart returns the offset of a line, or of the end.
func (f *file) lineStart(n int) int64 {
	at := f.size
	_ = f.records(lines{}, f.start(), f.size, func(r record) error { // the next read reports the error
		if n--; n > 0 {
			return nil
		}
		at = r.at
		return errStop
	})
	return at
}

// errorAt puts the line of an offset before an error, if there is one.
func (f *file) errorAt(at int64, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("line %d: %w", f.line(at), err)
}
