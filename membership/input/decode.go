package input

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"unicode/utf8"

	"golang.org/x/text/encoding/htmlindex"
	"golang.org/x/text/encoding/ianaindex"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/runes"
	"golang.org/x/text/transform"
)

// This file is the one place where bytes become text.

// Decode converts r to UTF-8 from an encoding, or from the one that a byte-order mark names. The encoding is "" for UTF-8,
// or has the name by which browsers know it, such as windows-1252, koi8-r or shift_jis, or by which IANA does, such as
// cp850. Pass the result to [Check] to find bytes that are not text.
func Decode(r io.Reader, encoding string) (io.Reader, error) {
	decoder, err := decoderOf(encoding)
	if err != nil {
		return nil, err
	}
	return transform.NewReader(r, unicode.BOMOverride(decoder)), nil
}

func decoderOf(name string) (transform.Transformer, error) {
	if name == "" {
		return transform.Nop, nil
	}

	e, err := htmlindex.Get(name)
	if err != nil {
		e, _ = ianaindex.IANA.Encoding(name) // nil if it has no decoder
	}
	switch e {
	case nil:
		return nil, fmt.Errorf("%q is not a known encoding; examples are windows-1252, windows-1251, koi8-r, shift_jis, gbk and macintosh", name)
	case unicode.UTF8:
		return transform.Nop, nil
	}

	// A decoder replaces invalid bytes by U+FFFD, which Check would take for text.
	markInvalid := runes.Map(func(r rune) rune {
		if r == utf8.RuneError {
			return 0
		}
		return r
	})
	return transform.Chain(e.NewDecoder(), markInvalid), nil
}

// Reader is [Decode] for UTF-8, and also turns the line endings \r\n and \r into \n.
func Reader(r io.Reader) io.Reader {
	text, _ := Decode(r, "") // only a name can be wrong
	return transform.NewReader(text, newlines{})
}

// newlines converts \r\n and a single \r to \n.
type newlines struct{ transform.NopResetter }

func (newlines) Transform(dst, src []byte, atEOF bool) (nDst, nSrc int, err error) {
	for nSrc < len(src) {
		line := src[nSrc:]
		if end := bytes.IndexByte(line, '\r'); end >= 0 {
			line = line[:end]
		}
		n := copy(dst[nDst:], line)
		nDst, nSrc = nDst+n, nSrc+n
		switch {
		case n < len(line):
			return nDst, nSrc, transform.ErrShortDst
		case nSrc == len(src):
			return nDst, nSrc, nil
		case nSrc+1 == len(src) && !atEOF: // is there a \n behind it?
			return nDst, nSrc, transform.ErrShortSrc
		case nDst == len(dst):
			return nDst, nSrc, transform.ErrShortDst
		case nSrc+1 < len(src) && src[nSrc+1] == '\n':
			nSrc++
		}
		dst[nDst] = '\n'
		nDst, nSrc = nDst+1, nSrc+1
	}
	return nDst, nSrc, nil
}

// LongLines returns [bufio.ScanLines] for one Scanner whose lines may have megabytes. ScanLines alone searches the whole
// line again after each read, and [Reader] returns only a few kilobytes at a time.
func LongLines() bufio.SplitFunc {
	searched := 0
	return func(data []byte, atEOF bool) (int, []byte, error) {
		if !atEOF && bytes.IndexByte(data[searched:], '\n') < 0 {
			searched = len(data)
			return 0, nil, nil
		}
		searched = 0
		return bufio.ScanLines(data, atEOF)
	}
}

// ErrNotText reports a NUL, or a byte that is not valid in the encoding. Its text ends with the remedy.
var ErrNotText = errors.New("has bytes that are not text: save the file as UTF-8")

// Check reads decoded text to its end. It returns ErrNotText, with the number of the line, at the first byte that is not text.
func Check(r io.Reader) error {
	pieces := bufio.NewScanner(r)
	pieces.Buffer(make([]byte, 64<<10), 64<<10)
	pieces.Split(func(data []byte, atEOF bool) (int, []byte, error) {
		if !atEOF {
			data = WholeCharacters(data)
		}
		if len(data) == 0 {
			return 0, nil, nil
		}
		return len(data), data, nil
	})

	line := 1
	for pieces.Scan() {
		piece := pieces.Bytes()
		if isText(piece) {
			line += bytes.Count(piece, []byte{'\n'})
			continue
		}

		for text := range bytes.Lines(piece) {
			if !isText(text) {
				return fmt.Errorf("line %d %w", line, ErrNotText)
			}
			line++
		}
	}
	return pieces.Err()
}

func isText(b []byte) bool { return utf8.Valid(b) && bytes.IndexByte(b, 0) < 0 }

// WholeCharacters returns the beginning of a text in UTF-8 without a last character that is cut off.
func WholeCharacters(head []byte) []byte {
	for i := len(head) - 1; i >= max(len(head)-utf8.UTFMax, 0); i-- {
		if utf8.RuneStart(head[i]) && !utf8.FullRune(head[i:]) {
			return head[:i]
		}
	}
	return head
}

// MaxFile is the largest text that ReadFile accepts, in bytes: a hundred times the size of a
// hostfile for ten thousand hosts.
const MaxFile = 16 << 20

// ReadFile returns the text of a file, converted by [Reader] and checked by [Check].
func ReadFile(name string) (string, error) {
	f, err := os.Open(name)
	if err != nil {
		return "", err
	}
	defer f.Close()
	return ReadText(f)
}

// ReadText is ReadFile for an io.Reader.
func ReadText(r io.Reader) (string, error) {
	text, err := io.ReadAll(io.LimitReader(Reader(r), MaxFile+1))
	switch {
	case err != nil:
		return "", err
	case len(text) > MaxFile:
		return "", fmt.Errorf("it has more than %d MB: is it the right file?", MaxFile>>20)
	}

	if err := Check(bytes.NewReader(text)); err != nil {
		return "", err
	}
	return string(text), nil
}
