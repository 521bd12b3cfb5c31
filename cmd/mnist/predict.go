package main

import (
	"bufio"
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"image"
	"io"
	"math"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/ringrun/ringrun/cmd/internal/example"
	"github.com/ringrun/ringrun/membership/input"
)

// predict implements -predict: it classifies the images in the input files with the model of -load. For a file
// with labels it prints the accuracy; for others, each predicted digit and its probability.
func (s settings) predict(out, stderr io.Writer) error {
	m, err := newModel(evaluatedRows, s.shape, 0, false)
	if err != nil {
		return err
	}
	opts, missing := matching(s.shape.layers(), s.loaded)
	if missing > 0 {
		return fmt.Errorf("-predict uses the architecture that is stored in %s: leave out -model and -hidden", s.Load)
	}
	if err := m.Read(s.Load, stderr, opts...); err != nil {
		return err
	}
	m.StartWith(m.Params)
	defer m.VM.Close()
	w := bufio.NewWriter(out)
	var errs []error // one bad photo does not keep the others from being read
	for _, path := range s.Inputs {
		for _, path := range picturesIn(path) {
			errs = append(errs, m.predictFile(w, stderr, path, s.table))
		}
	}
	return errors.Join(append(errs, w.Flush())...)
}

// picturesIn returns the pictures in a folder. For a file, or a data set in a layout of -data, it returns path itself.
func picturesIn(path string) (all []string) {
	if hasDigitFolders(path) || find(path, "t10k-images-idx3-ubyte") != "" {
		return []string{path}
	}
	files, _ := os.ReadDir(path) // readDigits reports the error
	for _, f := range files {
		switch strings.ToLower(filepath.Ext(f.Name())) {
		case ".png", ".jpg", ".jpeg", ".gif", ".bmp", ".webp", ".jfif", ".heic", ".heif":
			if !strings.HasPrefix(f.Name(), ".") {
				all = append(all, filepath.Join(path, f.Name()))
			}
		}
	}
	if len(all) == 0 {
		return []string{path}
	}
	return all
}

// predictFile classifies the images in one file or data set, and prints the result.
func (m *model) predictFile(w, stderr io.Writer, path string, table tableOptions) error {
	s, known, err := readDigits(path, table)
	if err != nil {
		return err
	}
	if s.table != "" {
		fmt.Fprintln(stderr, s.table)
	}
	if known != "" {
		right, err := m.countRight(s)
		if err == nil {
			_, err = fmt.Fprintf(w, "%s: %d of %d right, %.2f %%, by its %s\n", path, right, s.count(), 100*float64(right)/float64(s.count()), known)
		}
		return err
	}
	var notFinite error
	err = m.classify(s, func(i int, logp []float32) {
		name := path
		if s.count() > 1 {
			name = fmt.Sprintf("%s, image %d", path, i+1)
		}
		digit := best(logp)
		if digit < 0 {
			notFinite = example.ErrNotFinite
			return
		}
		fmt.Fprintf(w, "%s: %d (%.1f %%)\n", name, digit, 100*math.Exp(float64(logp[digit])))
	})
	return cmp.Or(err, notFinite)
}

// readDigits reads a file, whose format it detects from the contents, or a data set folder (its test set, if
// it is split). known describes where the labels were found, and is "" if there are none.
func readDigits(path string, table tableOptions) (s *samples, known string, err error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, "", err
	}
	defer f.Close()
	if info, err := f.Stat(); err == nil && info.IsDir() {
		if hasDigitFolders(path) {
			s, err = readImages(path)
			return s, "folders", err
		}
		_, s, err = readFolder(path)
		return s, "labels", err
	}
	pixels, err := readPicture(f)
	if errors.Is(err, image.ErrFormat) {
		var head []byte
		head, err = unpackedHead(f)
		switch {
		case err != nil:
		case strings.HasPrefix(string(head), "\x00\x00\x08"):
			s, err = readIDX(path, "")
			return s, "", err
		case strings.HasPrefix(string(head), "%PDF"):
			err = errors.New("is a PDF: save its picture as PNG or JPEG")
		case markup.Match(head) && bytes.Contains(head, []byte("<svg")):
			err = errors.New("is an SVG drawing: save it as PNG")
		case markup.Match(head):
			err = errors.New("is a web page or XML, not an image: download the image itself")
		case isText(head):
			return readTable(path, table)
		case strings.HasPrefix(string(head), "PK\x03\x04"):
			err = errors.New("is a ZIP archive: unpack it")
		case len(head) > 12 && string(head[4:8]) == "ftyp":
			err = errors.New("is a HEIC picture, which is not supported: save it as JPEG or PNG")
		default:
			err = errors.New("has an unknown format: expected PNG, JPEG, GIF, BMP, WebP, IDX images, or text with 784 pixels per line")
		}
	}
	if err != nil {
		return nil, "", fmt.Errorf("%s: %w", path, err)
	}
	return &samples{pixels: pixels, labels: []byte{0}}, "", nil
}

var markup = regexp.MustCompile(`^[\s\x{feff}]*<[!?a-zA-Z]`)

// unpackedHead returns the first bytes of a file, unpacked if it is a gzip file.
func unpackedHead(f io.ReadSeeker) ([]byte, error) {
	if _, err := f.Seek(0, io.SeekStart); err != nil {
		return nil, err
	}
	r, err := example.Gunzip(f)
	if err != nil {
		return nil, err
	}
	head, _ := io.ReadAll(io.LimitReader(r, 512)) // the reader of the format reports the error
	return head, nil
}

// isText reports whether a file may be text, in whatever encoding.
func isText(head []byte) bool {
	head, _ = io.ReadAll(input.Reader(bytes.NewReader(head))) // it is in memory
	for _, c := range head {
		if c < ' ' && c != '\t' && c != '\n' && c != '\r' {
			return false
		}
	}
	return true
}
