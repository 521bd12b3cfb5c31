package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/ringrun/ringrun/cmd/internal/example"
	"github.com/ringrun/ringrun/elastic/data"
	"github.com/ringrun/ringrun/membership/input"
)

// A text is the data set: the file or folder of -text, encoded as symbols (token indices). There is a symbol
// for each byte value that occurs in the training part, and one more for all others.
type text struct {
	train, test []byte // symbols
	alphabet    []byte // the character of each symbol but the last
	sum         uint32 // CRC-32 of learned
	learned     []byte // the training part as characters
	name        string // of the file or folder
}

// load reads the text of -text, or else the source of Go's standard library.
func load(ctx context.Context, s settings) (*text, error) {
	path := s.text
	if path == "" {
		root, err := goRoot(ctx)
		if err != nil {
			return nil, err
		}
		path = filepath.Join(root, "src")
	}
	chars, err := s.decoder.read(path, s.bytes+maxTest)
	if err != nil {
		return nil, err
	}
	var alphabet []byte
	if s.loaded != nil {
		alphabet = s.loaded.alphabet
	}
	learn := s.bytes
	if len(chars) < learn+minTest { // a short text: hold out a tenth, and train on the rest
		learn = len(chars) - max(minTest, len(chars)/10)
	}
	if learn < minLearn {
		return nil, fmt.Errorf("%s has %d bytes of text, but at least %d are needed", path, len(chars), minLearn+minTest)
	}
	t, err := newText(chars, learn, alphabet)
	if err == nil {
		t.name = path
	}
	return t, err
}

// digest returns a digest by lines, with which peers find the first line where their texts differ.
func (t *text) digest() *data.Digest {
	d := data.NewDigest(cmp.Or(t.name, "the text"), "line")
	for line := range bytes.Lines(t.learned) {
		d.Add(line)
	}
	return d
}

// unknown returns the symbol for characters that are not in the alphabet.
func (t *text) unknown() int { return len(t.alphabet) }

// symbols returns the size of the vocabulary.
func (t *text) symbols() int { return len(t.alphabet) + 1 }

// newText encodes chars: the first learn of them for training, the rest for testing. alphabet is
// that of a loaded model, or nil to derive it from the training part.
func newText(chars []byte, learn int, alphabet []byte) (*text, error) {
	if len(chars) < learn+minTest {
		return nil, fmt.Errorf("the text has %d bytes, but needs %d for training and %d for testing; see -bytes", len(chars), learn, minTest)
	}
	t := &text{sum: crc32.ChecksumIEEE(chars[:learn]), alphabet: alphabet, learned: chars[:learn]}
	if alphabet == nil {
		t.alphabet = alphabetOf(chars[:learn])
	}
	if len(t.alphabet) >= 255 { // 255 is all: reading has turned \r into \n
		return nil, errors.New("the input contains all 256 byte values, so it is not a text file")
	}
	encoded := t.encode(chars)
	t.train, t.test = encoded[:learn], encoded[learn:]
	return t, nil
}

// alphabetOf returns the characters of a text, each once.
func alphabetOf(chars []byte) (alphabet []byte) {
	var seen [256]bool
	for _, c := range chars {
		seen[c] = true
	}
	for c, s := range seen {
		if s {
			alphabet = append(alphabet, byte(c))
		}
	}
	return alphabet
}

// encode returns the symbols of characters.
func (t *text) encode(chars []byte) []byte {
	symbol := bytes.Repeat([]byte{byte(t.unknown())}, 256)
	for s, c := range t.alphabet {
		symbol[c] = byte(s)
	}
	encoded := make([]byte, len(chars))
	for i, c := range chars {
		encoded[i] = symbol[c]
	}
	return encoded
}

// characters decodes symbols. The unknown symbol becomes '?'.
func (t *text) characters(symbols []byte) []byte {
	out := make([]byte, len(symbols))
	for i, c := range symbols {
		out[i] = '?'
		if int(c) < t.unknown() {
			out[i] = t.alphabet[c]
		}
	}
	return out
}

const (
	minLearn = 1 << 10
	minTest  = 1 << 10
	maxTest  = 16 << 10
)

// goRoot returns the root directory of the installed Go toolchain.
func goRoot(ctx context.Context) (string, error) {
	if root := os.Getenv("GOROOT"); root != "" {
		return root, nil
	}
	out, err := exec.CommandContext(ctx, "go", "env", "GOROOT").Output()
	root := strings.TrimSpace(string(out))
	if err != nil || root == "" {
		return "", fmt.Errorf("go env GOROOT: %w; is Go installed here? Use -text to train on something other than Go's standard library", err)
	}
	return root, nil
}

// read returns up to limit bytes of a text file, or of a folder's Go files, concatenated, without tests,
// test data and generated files. From a folder without Go files it reads all text files.
func (d *decoder) read(path string, limit int) ([]byte, error) {
	info, err := os.Stat(path)
	if err != nil {
		return nil, err
	}
	if !info.IsDir() {
		return d.readText(path, limit)
	}
	out, err := walk(path, limit, func(name string, e fs.DirEntry) ([]byte, error) {
		switch {
		case e.IsDir() && name != path && (e.Name() == "testdata" || e.Name() == "vendor" || e.Name() == "cmd"):
			return nil, filepath.SkipDir
		case e.IsDir() || !strings.HasSuffix(name, ".go") || strings.HasSuffix(name, "_test.go"):
			return nil, nil
		}
		b, err := readHead(name, limit)
		if bytes.Contains(b[:min(len(b), 1<<10)], []byte("DO NOT EDIT")) {
			return nil, err
		}
		return b, err
	})
	if err != nil || len(out) > 0 {
		return out, err
	}
	return walk(path, limit, func(name string, e fs.DirEntry) ([]byte, error) {
		switch {
		case name != path && strings.HasPrefix(e.Name(), "."):
			if e.IsDir() {
				return nil, filepath.SkipDir
			}
			return nil, nil
		case !e.Type().IsRegular():
			return nil, nil
		}
		b, err := d.readText(name, limit)
		if errors.Is(err, errBinary) {
			return nil, nil
		}
		return b, err
	})
}

// walk concatenates what take returns for the entries below a folder, up to limit bytes.
func walk(path string, limit int, take func(name string, d fs.DirEntry) ([]byte, error)) (out []byte, err error) {
	err = filepath.WalkDir(path, func(name string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		b, err := take(name, d)
		if out = append(out, b...); err == nil && len(out) >= limit {
			return fs.SkipAll
		}
		return err
	})
	return out[:min(len(out), limit)], err
}

// readHead returns the first bytes of a file, or all if it is shorter.
func readHead(path string, limit int) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return io.ReadAll(io.LimitReader(f, int64(limit)))
}

// errBinary reports a file with NUL bytes, such as a picture.
var errBinary = errors.New("it has NUL bytes, as binary files do")

// A decoder reads text files as UTF-8.
type decoder struct {
	encoding string // of -encoding
}

// readText reads up to limit bytes of a text file, which may be gzipped, and converts them to UTF-8.
func (d *decoder) readText(path string, limit int) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()

	b, err := d.decode(f, limit)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return b, nil
}

func (d *decoder) decode(packed io.Reader, limit int) ([]byte, error) {
	r, err := example.Gunzip(packed)
	if err != nil {
		return nil, err
	}
	var raw bytes.Buffer
	if r, err = input.Decode(io.TeeReader(r, &raw), d.encoding); err != nil {
		return nil, err
	}
	b, err := io.ReadAll(io.LimitReader(input.Reader(r), int64(limit)))
	if err != nil {
		return nil, err
	}

	if err := input.Check(bytes.NewReader(input.WholeCharacters(b))); err != nil {
		err = fmt.Errorf("%w, or name its encoding with -encoding, such as windows-1252, koi8-r, shift_jis or utf-16le", err)
		if bytes.IndexByte(raw.Bytes(), 0) >= 0 {
			err = fmt.Errorf("%w (%w)", err, errBinary)
		}
		return nil, err
	}
	return b, nil
}

// samples returns the number of training samples: one for each character that has a full context.
func (t *text) samples(context int) int { return len(t.train) - context }

// fill writes the samples with the given numbers into the rows of a batch: a context in x, and the next
// symbol as a one-hot label in y. The remaining rows have no label, so they add nothing to the loss.
func (s shape) fill(symbols []byte, x []int, y []float32, numbers []int) {
	clear(x)
	clear(y)
	for row, n := range numbers {
		for i, c := range symbols[n : n+s.context] {
			x[row*s.context+i] = int(c)
		}
		y[row*s.symbols+int(symbols[n+s.context])] = 1
	}
}
