// Package input parses what people write: text files in any common encoding ([Reader], [ReadFile],
// [Lines]), and sizes, rates, counts and durations in their usual spellings ([Size], [Rate], [Count],
// [Duration]). Ambiguous input is rejected with an error that shows how to write each meaning.
//
// This package serves ringrun itself. Training programs do not need to import it.
package input

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"iter"
	"os"
	"os/user"
	"strings"
	"unicode"

	"golang.org/x/text/encoding/htmlindex"
	"golang.org/x/text/encoding/ianaindex"
	utf "golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// Reader converts r to UTF-8 without a byte-order mark and with \n line endings. The input is UTF-8
// or UTF-16 of either byte order, with \n, \r\n or \r line endings.
func Reader(r io.Reader) io.Reader {
	b := bufio.NewReader(r)
	head, _ := b.Peek(4) // an error comes again with the first Read
	return transform.NewReader(b, transform.Chain(decoder(head), newlines{}))
}

// Decode converts r to UTF-8 from an encoding that cannot be detected. It has the name by which browsers know it,
// such as windows-1252, latin1, koi8-r, shift_jis or macintosh, or by which IANA does, such as cp850.
func Decode(r io.Reader, encoding string) (io.Reader, error) {
	e, err := htmlindex.Get(encoding)
	if err != nil {
		e, _ = ianaindex.IANA.Encoding(encoding) // nil if it has no decoder
	}
	if e == nil {
		return nil, fmt.Errorf("%q is not a known encoding; examples are windows-1252, windows-1251, koi8-r, shift_jis, gbk and macintosh", encoding)
	}
	return transform.NewReader(r, utf.BOMOverride(e.NewDecoder())), nil
}

// Path replaces a leading ~ or ~user by the home folder, as shells do except in -flag=~/x and in files. If that
// folder is not known the error says so, lest a folder called ~ be made.
func Path(s string) (string, error) {
	rest, is := strings.CutPrefix(s, "~")
	if !is {
		return s, nil
	}
	name := rest[:strings.IndexAny(rest+"/", "/"+string(os.PathSeparator))]
	if name == "" {
		home, err := os.UserHomeDir()
		if err != nil {
			return "", fmt.Errorf("%s: %w: write the whole path", s, err)
		}
		return home + rest, nil
	}
	if u, err := user.Lookup(name); err == nil {
		return u.HomeDir + rest[len(name):], nil
	}
	return s, nil // a name that begins with ~
}

// MaxFile is the largest text that ReadFile accepts, in bytes: a hundred times the size of a
// hostfile for ten thousand hosts.
const MaxFile = 16 << 20

// decoder detects the encoding from the first bytes of a text.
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

// ReadFile returns the text of a file, converted by [Reader]. Bytes of an unsupported encoding
// become U+FFFD; see [CheckEncoding].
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
	if at := bytes.IndexByte(text, 0); at >= 0 {
		return "", fmt.Errorf("line %d has a NUL byte: the file is not UTF-8 or UTF-16 text", 1+bytes.Count(text[:at], []byte{'\n'}))
	}
	return strings.ToValidUTF8(string(text), string(unicode.ReplacementChar)), nil
}

// CheckEncoding returns an error if s, a part of ReadFile's result, was in an unsupported encoding.
// The check is separate so that callers can tolerate such bytes in comments.
func CheckEncoding(s string) error {
	if strings.ContainsRune(s, unicode.ReplacementChar) {
		return fmt.Errorf("%.200q is in an unknown encoding: save the file as UTF-8", s)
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

// Words splits s at spaces, including invisible ones.
func Words(s string) []string { return strings.FieldsFunc(s, isSpace) }

// List splits a comma-separated list, and trims each entry.
func List(s string) []string {
	entries := strings.Split(s, ",")
	for i, e := range entries {
		entries[i] = Trim(e)
	}
	return entries
}

// Word removes all spaces and line breaks, to restore a word that a mail or chat program wrapped.
func Word(s string) string {
	return strings.Map(func(r rune) rune {
		if isSpace(r) {
			return -1
		}
		return r
	}, s)
}

// Trim removes leading and trailing spaces, including invisible ones.
func Trim(s string) string { return strings.TrimFunc(s, isSpace) }

// isSpace also matches zero-width spaces, as pasted from web pages and chats, and the byte-order
// marks in concatenated files.
func isSpace(r rune) bool {
	return unicode.IsSpace(r) || r == '\u200b' || r == '\u2060' || r == '\ufeff'
}
