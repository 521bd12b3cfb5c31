// Package input reads what people write: text files, however an editor has saved
// them ([Reader], [ReadFile], [Lines]), and sizes, rates, counts and times, however
// they are typed ([Size], [Rate], [Count], [Duration]). What can be meant in two
// ways is refused, and the error says how to write either.
package input

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"iter"
	"os"
	"strings"
	"unicode"

	utf "golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// Reader returns the text of r in UTF-8, without a byte-order mark and with \n at
// the end of each line. The text is UTF-8 or UTF-16 of either order; its lines end
// as on Unix, Windows or old Macs.
func Reader(r io.Reader) io.Reader {
	b := bufio.NewReader(r)
	head, _ := b.Peek(4) // an error comes again with the first Read
	return transform.NewReader(b, transform.Chain(decoder(head), newlines{}))
}

// MaxFile is how many bytes a file may have that ReadFile reads: a hundred times
// what a hostfile for ten thousand hosts takes.
const MaxFile = 16 << 20

// decoder finds the encoding of a text that begins so.
func decoder(head []byte) transform.Transformer {
	switch {
	case bytes.HasPrefix(head, []byte("\xef\xbb\xbf")):
		return utf.UTF8BOM.NewDecoder()
	case bytes.HasPrefix(head, []byte("\xff\xfe")), bytes.HasPrefix(head, []byte("\xfe\xff")):
		return utf.UTF16(utf.LittleEndian, utf.UseBOM).NewDecoder()
	case len(head) > 1 && head[0] != 0 && head[1] == 0: // without a mark, and ASCII at the beginning
		return utf.UTF16(utf.LittleEndian, utf.IgnoreBOM).NewDecoder()
	case len(head) > 1 && head[0] == 0 && head[1] != 0:
		return utf.UTF16(utf.BigEndian, utf.IgnoreBOM).NewDecoder()
	}
	return transform.Nop
}

// newlines makes \n of \r\n and of a single \r.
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

// ReadFile returns the text of a file that somebody has written, as [Reader] gives
// it. Bytes of another encoding become U+FFFD: see [CheckEncoding].
func ReadFile(name string) (string, error) {
	f, err := os.Open(name)
	if err != nil {
		return "", err
	}
	defer f.Close()
	return ReadText(f)
}

// ReadText is ReadFile for what is open already.
func ReadText(r io.Reader) (string, error) {
	text, err := io.ReadAll(io.LimitReader(Reader(r), MaxFile+1))
	switch {
	case err != nil:
		return "", err
	case len(text) > MaxFile:
		return "", fmt.Errorf("it has more than %d MB: is it the right file?", MaxFile>>20)
	}
	if at := bytes.IndexByte(text, 0); at >= 0 {
		return "", fmt.Errorf("line %d has a byte 0: this is no text in UTF-8 or UTF-16", 1+bytes.Count(text[:at], []byte{'\n'}))
	}
	return strings.ToValidUTF8(string(text), string(unicode.ReplacementChar)), nil
}

// CheckEncoding returns an error if s, a part of what ReadFile has returned, was
// written in an encoding that is not known: in a comment that does no harm.
func CheckEncoding(s string) error {
	if strings.ContainsRune(s, unicode.ReplacementChar) {
		return fmt.Errorf("%q is in an unknown encoding: save the file as UTF-8", s)
	}
	return nil
}

// Lines yields the words of each line that has any, with its number. All after a #
// is a comment.
func Lines(text string) iter.Seq2[int, []string] {
	return func(yield func(int, []string) bool) {
		n := 0
		for line := range strings.Lines(text) {
			n++
			line, _, _ = strings.Cut(line, "#")
			if words := Words(line); len(words) > 0 && !yield(n, words) {
				return
			}
		}
	}
}

// Words returns what stands between the spaces of s.
func Words(s string) []string { return strings.FieldsFunc(s, isSpace) }

// List returns the entries of a list with commas between them, without the spaces
// around them.
func List(s string) []string {
	entries := strings.Split(s, ",")
	for i, e := range entries {
		entries[i] = Trim(e)
	}
	return entries
}

// Word removes all spaces and line ends, for what was one word until a mail or a
// chat broke it.
func Word(s string) string {
	return strings.Map(func(r rune) rune {
		if isSpace(r) {
			return -1
		}
		return r
	}, s)
}

// Trim removes the spaces around s, those that nobody sees among them.
func Trim(s string) string { return strings.TrimFunc(s, isSpace) }

// isSpace also knows what web pages and chats leave between words: spaces without
// width, and byte-order marks where files were joined.
func isSpace(r rune) bool {
	return unicode.IsSpace(r) || r == '\u200b' || r == '\u2060' || r == '\ufeff'
}
