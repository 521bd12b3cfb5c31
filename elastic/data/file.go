package data

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"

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
	f, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	info, err := f.Stat()
	if err == nil && !info.Mode().IsRegular() {
		err = fmt.Errorf("%s: want a regular file, not a pipe or a device", name)
	}
	if err != nil {
		f.Close()
		return nil, err
	}
	out := &file{name: name, ReaderAt: f, size: info.Size(), disk: f, was: info}
	head := out.head(4)
	switch {
	case bytes.HasPrefix(head, []byte("\x1f\x8b")): // gzip, whatever the extension
		zip, err := gzip.NewReader(bufio.NewReaderSize(f, 1<<16))
		if err != nil {
			return nil, errors.Join(fmt.Errorf("%s: %w", name, err), f.Close())
		}
		return out, out.replaceWith(zip)
	case bytes.HasPrefix(head, []byte("PK\x03\x04")):
		return nil, errors.Join(fmt.Errorf("%s: this is a ZIP archive or a workbook: unpack it, or save it as CSV", name), f.Close())
	}
	return out, nil
}

// head returns up to n bytes from the start of the file.
func (f *file) head(n int) []byte {
	b := make([]byte, min(int64(n), f.size))
	n, _ = f.ReadAt(b, 0) // the next read reports the error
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
			return errors.Join(fmt.Errorf("%s, read into %s: %w", f.name, os.TempDir(), err), to.Close())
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

// bom is the byte order mark that some editors write before UTF-8.
var bom = []byte("\xef\xbb\xbf")

// toText converts f to UTF-8 whose lines end with \n or \r\n, unless it is that already.
func (f *file) toText() error {
	head := bytes.TrimPrefix(f.head(1<<16), bom)
	utf16 := bytes.IndexByte(head, 0) >= 0 || bytes.HasPrefix(head, []byte("\xff\xfe")) || bytes.HasPrefix(head, []byte("\xfe\xff"))
	onlyCR := bytes.IndexByte(head, '\r') >= 0 && bytes.IndexByte(head, '\n') < 0
	if !utf16 && !onlyCR {
		return nil
	}
	if err := f.replaceWith(input.Reader(io.NewSectionReader(f.ReaderAt, 0, f.size))); err != nil {
		return err
	}
	if bytes.IndexByte(f.head(1<<16), 0) >= 0 {
		return errors.Join(fmt.Errorf("%s: this is no text: want CSV, JSON Lines or a folder of images; data.IDX opens the files of MNIST", f.name), f.Close())
	}
	return nil
}

// readUnchanged fills b from an offset, and fails if the file was modified since it was opened. If its
// path now names another file, the old one is still read.
func (f *file) readUnchanged(b []byte, from int64) error {
	_, err := f.ReadAt(b, from)
	if f.was == nil || err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	if now, e := f.disk.Stat(); e != nil || err != nil || now.Size() != f.size || !now.ModTime().Equal(f.was.ModTime()) {
		return fmt.Errorf("%s has changed since training began: train on a copy that nobody writes to", f.name)
	}
	return nil
}

// line returns the number of the line that contains the byte at an offset.
func (f *file) line(at int64) int {
	n, b := 1, make([]byte, 1<<16)
	for r := io.NewSectionReader(f, 0, at); ; {
		k, err := r.Read(b)
		n += bytes.Count(b[:k], []byte{'\n'})
		if err != nil {
			return n
		}
	}
}

// cuts splits the file from an offset on into at most n parts of whole lines, and returns their bounds.
func (f *file) cuts(from int64, n int) []int64 {
	cuts, b := []int64{from}, make([]byte, 1<<16)
	for i := 1; i < n; i++ {
		at := from + (f.size-from)/int64(n)*int64(i)
		for r := io.NewSectionReader(f, at, maxRecord); ; {
			k, err := r.Read(b)
			if end := bytes.IndexByte(b[:k], '\n'); end >= 0 {
				at += int64(end) + 1
				break
			}
			if at += int64(k); err != nil {
				break
			}
		}
		if at > cuts[len(cuts)-1] && at < f.size {
			cuts = append(cuts, at)
		}
	}
	return append(cuts, f.size)
}
