package data

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"image"
	"image/color"
	_ "image/gif"
	_ "image/jpeg"
	_ "image/png"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"sort"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/ringrun/ringrun/elastic/data/exif"
	_ "golang.org/x/image/bmp"
	"golang.org/x/image/draw"
	_ "golang.org/x/image/webp"
)

// An imageFolder is the source for a folder with one subfolder of images per class, like ImageFolder in
// torchvision. Open lists the files and checks them for damage; read decodes and resizes one.
type imageFolder struct {
	folder  string
	classes []string
	empty   []string   // subfolders without images
	names   [][]string // file names, by subfolder
	ends    []int      // by subfolder: the sample number after its last image
	columns []int      // by subfolder: its column of Y
	size    image.Point
	gray    bool
	sums    []uint32 // checksums of the images that were checked
}

func (g *imageFolder) count() int { return g.ends[len(g.ends)-1] }

func openImages(folder string, o Options) (source, schema, error) {
	g := &imageFolder{folder: folder, size: image.Pt(o.Width, o.Height), gray: o.Gray}
	if err := g.list(); err != nil {
		return nil, schema{}, err
	}
	f := schema{classes: g.classes, count: g.count()}
	if like := o.Like; like != nil {
		if len(like.shape) != 3 {
			return nil, f, fmt.Errorf("%s has no images: Options.Like needs a data set of the same kind", like.name)
		}
		f.classes, g.gray, g.size = like.classes, like.shape[0] == 1, image.Pt(like.shape[2], like.shape[1])
	}
	if err := g.check(o.Readers); err != nil {
		return nil, f, err
	}
	if g.size.X == 0 { // the first image decides
		first, _ := g.image(0)
		p, err := openImageFile(first)
		if err != nil {
			return nil, f, err
		}
		defer p.Close()
		g.size = p.posture.Turn(p.size)
	}
	var counts []example
	for at, name := range g.classes {
		counts = append(counts, example{text: name, count: len(g.names[at])})
		i := slices.Index(f.classes, name)
		if i < 0 {
			return nil, f, fmt.Errorf("%s is not a class of %s", filepath.Join(folder, name), o.Like.name)
		}
		g.columns = append(g.columns, i)
	}
	channels := 3
	if g.gray {
		channels = 1
	}
	f.outputs, f.shape = len(f.classes), []int{channels, g.size.Y, g.size.X}
	f.about = fmt.Sprintf(" of the shape %v; classes: %s", f.shape, tally(counts))
	if g.empty != nil {
		f.about += "; left out, without images: " + list(g.empty)
	}
	return g, f, nil
}

// list finds the images. An image outside the class folders is an error.
func (g *imageFolder) list() error {
	all, err := os.ReadDir(g.folder)
	if err != nil {
		return err
	}
	count := 0
	for _, class := range all {
		if isLeftover(class.Name()) {
			continue
		}
		path := filepath.Join(g.folder, class.Name())
		if info, err := os.Stat(path); err != nil || !info.IsDir() { // follows symbolic links
			if isImage(class.Name()) {
				return fmt.Errorf("%s is not in a class directory: move it to %s", path, filepath.Join(g.folder, "CLASS", class.Name()))
			}
			continue
		}
		names, err := imagesIn(path)
		if err != nil {
			return err
		}
		if count += len(names); len(names) > 0 {
			g.classes, g.names, g.ends = append(g.classes, class.Name()), append(g.names, names), append(g.ends, count)
		} else {
			g.empty = append(g.empty, class.Name())
		}
	}
	if count == 0 {
		return fmt.Errorf("%s has no subdirectories with images: expected one for each class", g.folder)
	}
	return nil
}

func imagesIn(folder string) (names []string, err error) {
	all, err := os.ReadDir(folder)
	other := ""
	for _, e := range all {
		path := filepath.Join(folder, e.Name())
		switch {
		case isLeftover(e.Name()):
		case e.IsDir():
			return nil, fmt.Errorf("%s is a directory inside a class directory: did you mean to open %s?", path, folder)
		case isImage(e.Name()):
			names = append(names, strings.Clone(e.Name()))
		case !isTextFile(path):
			other = cmp.Or(other, path)
		}
	}
	if other != "" {
		return nil, fmt.Errorf("%s: not a PNG, JPEG, GIF, BMP or WebP image: convert it, or move it elsewhere", other)
	}
	return names, err
}

// isTextFile reports whether a file is text, such as a README beside the images.
func isTextFile(path string) bool {
	if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() { // to open a pipe would block
		return false
	}
	f, err := os.Open(path)
	if err != nil {
		return false
	}
	defer f.Close()
	head := make([]byte, 512)
	n, _ := f.Read(head) // after an error n is 0: no text
	if n > 2 && head[0] == 'P' && head[1] >= '1' && head[1] <= '3' && head[2] <= ' ' {
		return false // a Netpbm image, which is written as text
	}
	return n > 0 && strings.HasPrefix(http.DetectContentType(head[:n]), "text/") && !bytes.Contains(head[:n], []byte("<svg"))
}

func isImage(name string) bool {
	return slices.Contains([]string{".png", ".jpg", ".jpeg", ".jfif", ".gif", ".bmp", ".webp"}, strings.ToLower(filepath.Ext(name)))
}

// isLeftover reports whether a file is one that operating systems leave in folders.
func isLeftover(name string) bool {
	return strings.HasPrefix(name, ".") || strings.HasPrefix(name, "__MACOSX") || slices.Contains([]string{"thumbs.db", "desktop.ini"}, strings.ToLower(name))
}

// image returns the path of an image, and the index of its subfolder.
func (g *imageFolder) image(sample int) (path string, folder int) {
	folder = sort.SearchInts(g.ends, sample+1)
	at := sample - g.ends[folder] + len(g.names[folder])
	return filepath.Join(g.folder, g.classes[folder], g.names[folder][at]), folder
}

func (g *imageFolder) read(sample int, x, y []float32) error {
	path, folder := g.image(sample)
	p, err := openImageFile(path)
	if err != nil {
		return err
	}
	defer p.Close()
	img, _, err := image.Decode(p)
	if err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	to := image.NewRGBA(image.Rectangle{Max: p.posture.Turn(g.size)})
	draw.Draw(to, to.Rect, image.White, image.Point{}, draw.Src) // background for transparent pixels
	all := image.Rectangle{Max: p.size}
	if img.Bounds() != all { // the frame of a GIF
		screen := image.NewRGBA(all)
		draw.Draw(screen, all, img, image.Point{}, draw.Src)
		img = screen
	}
	if all == to.Rect {
		draw.Draw(to, all, img, image.Point{}, draw.Over)
	} else {
		draw.CatmullRom.Scale(to, to.Rect, img, all, draw.Over, nil)
	}
	g.channels(to, p.posture, x)
	y[g.columns[folder]] = 1
	return nil
}

// channels writes the upright image to x: the planes of red, green and blue in turn, or one of gray.
func (g *imageFolder) channels(from *image.RGBA, as exif.Posture, x []float32) {
	n := g.size.X * g.size.Y
	for i := range n {
		c := from.RGBAAt(as.From(i%g.size.X, i/g.size.X, g.size))
		if g.gray {
			x[i] = float32(color.GrayModel.Convert(c).(color.Gray).Y) / 255
			continue
		}
		x[i], x[n+i], x[2*n+i] = float32(c.R)/255, float32(c.G)/255, float32(c.B)/255
	}
}

// sign writes the name and file size of an image, not its pixels, whose last bits may differ
// between processors.
func (g *imageFolder) sign(w io.Writer, sample int) error {
	path, _ := g.image(sample)
	info, err := os.Stat(path)
	if err != nil {
		return err
	}
	rel, err := filepath.Rel(g.folder, path)
	_, e := fmt.Fprintf(w, "%s %d ", filepath.ToSlash(rel), info.Size())
	return errors.Join(err, e)
}

func (g *imageFolder) Close() error { return nil }

const (
	maxPixels  = 200_000_000 // of an image: more than any camera makes
	firstBytes = 128 << 10   // read from the start of an image, for Exif and the digest
)

// An imageFile is an open image whose header has been read.
type imageFile struct {
	*os.File
	bytes   int64
	size    image.Point
	posture exif.Posture
	head    []byte // up to firstBytes from the start of the file
}

// openImageFile opens an image, and rejects one with too many pixels. Its errors begin with the path.
func openImageFile(path string) (*imageFile, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, errors.Unwrap(err))
	}
	p := &imageFile{File: f}
	if err := p.readHead(); err != nil {
		return nil, errors.Join(fmt.Errorf("%s: %w", path, err), f.Close())
	}
	return p, nil
}

func (p *imageFile) readHead() error {
	info, err := p.Stat()
	if err != nil {
		return err
	}
	c, kind, err := image.DecodeConfig(io.NewSectionReader(p, 0, info.Size()))
	if err != nil {
		return err
	}
	if int64(c.Width)*int64(c.Height) > maxPixels {
		return fmt.Errorf("it has %d x %d pixels, but the limit is %d million", c.Width, c.Height, maxPixels/1_000_000)
	}
	p.bytes, p.size, p.head = info.Size(), image.Pt(c.Width, c.Height), make([]byte, min(info.Size(), firstBytes))
	_, err = p.ReadAt(p.head, 0)
	tags := p.head
	if err == nil && kind == "webp" && p.bytes > firstBytes && string(p.head[12:16]) == "VP8X" && p.head[20]&8 != 0 { // it has Exif, at its end
		tags, err = io.ReadAll(io.NewSectionReader(p, 0, p.bytes))
	}
	p.posture = exif.Of(tags)
	return err
}

// looksComplete reports whether an image has the length or the end marker that its format requires.
// Some that do not can still be decoded.
func (p *imageFile) looksComplete(tail []byte) bool {
	var head [16]byte
	copy(head[:], p.head)
	size := func(at int) int64 { return int64(binary.LittleEndian.Uint32(head[at:])) }
	switch string(head[:2]) {
	case "RI":
		return 8+size(4) <= p.bytes
	case "BM":
		return size(2) <= p.bytes
	case "GI":
		return bytes.Contains(tail, []byte(";"))
	case "\x89P":
		return bytes.Contains(tail, []byte("IEND"))
	}
	return bytes.Contains(tail, []byte("\xff\xd9"))
}

const (
	maxChecked = 20_000 // the most images to check, spread evenly over the folder
	maxListed  = 10     // the most broken images to name in the error
)

// check looks for broken images now, rather than in the middle of training.
func (g *imageFolder) check(readers int) error {
	g.sums = make([]uint32, min(g.count(), maxChecked))
	errs := parallel(readers, len(g.sums), func(i int) (err error) {
		g.sums[i], err = g.checkOne(g.checked(i))
		return err
	})
	if n := len(errs); n > maxListed {
		errs = append(errs[:maxListed], fmt.Errorf("and %d more", n-maxListed))
	}
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("repair or remove these broken images: %w", err)
	}
	return nil
}

// checked returns the sample number of the ith image to check.
func (g *imageFolder) checked(i int) int {
	return int(int64(i) * int64(g.count()) / int64(len(g.sums)))
}

// parallel calls f for 0 to n-1 on up to readers goroutines, and returns the errors.
func parallel(readers, n int, f func(i int) error) []error {
	errs := make([]error, n)
	var next atomic.Int64
	var all sync.WaitGroup
	for range min(readers, n) {
		all.Go(func() {
			for i := next.Add(1) - 1; i < int64(n); i = next.Add(1) - 1 {
				errs[i] = f(int(i))
			}
		})
	}
	all.Wait()
	return slices.DeleteFunc(errs, func(err error) bool { return err == nil })
}

// checkOne reads the beginning and the end of an image, and decodes it if it looks truncated. It returns
// a checksum of these two parts.
func (g *imageFolder) checkOne(sample int) (sum uint32, err error) {
	path, _ := g.image(sample)
	p, err := openImageFile(path)
	if err != nil {
		return 0, err
	}
	defer p.Close()
	tail := make([]byte, 16)
	if _, err = p.ReadAt(tail, max(p.bytes-16, 0)); errors.Is(err, io.EOF) {
		err = nil
	}
	if err == nil && !p.looksComplete(tail) {
		_, _, err = image.Decode(p)
	}
	if err != nil {
		return 0, fmt.Errorf("%s: %w", path, err)
	}
	return crc32.Update(crc32.Checksum(p.head, castagnoli), castagnoli, tail), nil
}

const wholeBytes = 1 << 30 // all images are read for the digest if that takes no more than this

// digest covers the names and sizes of all images, and the checksums of those that were checked. If the
// images are small, it checksums all of them, which also loads them into the page cache for training.
func (g *imageFolder) digest(readers int) (*Digest, error) {
	sizes, sums := make([]int64, g.count()), make([]uint32, g.count())
	errs := parallel(readers, len(sizes), func(i int) error {
		path, _ := g.image(i)
		info, err := os.Stat(path)
		if err == nil {
			sizes[i] = info.Size()
		}
		return err
	})
	all := int64(0)
	for _, size := range sizes {
		all += min(size, firstBytes)
	}
	for i, sum := range g.sums {
		sums[g.checked(i)] = sum
	}
	if len(g.sums) < len(sums) && all <= wholeBytes && len(errs) == 0 {
		errs = parallel(readers, len(sums), func(i int) (err error) {
			if sums[i] == 0 {
				sums[i], err = g.checkOne(i)
			}
			return err
		})
	}
	if len(errs) > 0 {
		return nil, errs[0]
	}
	d := &Digest{name: g.folder, where: g.between}
	for i, size := range sizes {
		path, _ := g.image(i)
		d.Add(fmt.Appendf(nil, "%s/%s %d %d", filepath.Base(filepath.Dir(path)), filepath.Base(path), size, sums[i]))
	}
	return d, nil
}

// between names a range of images, for an error message.
func (g *imageFolder) between(first, last int) string {
	if first >= g.count() {
		return "the data after the last image of " + g.folder
	}
	a, _ := g.image(first)
	if b, _ := g.image(min(last, g.count()-1)); a != b {
		return fmt.Sprintf("one of the images %s to %s", a, b)
	}
	return a
}
