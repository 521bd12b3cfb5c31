package main

import (
	"bytes"
	"errors"
	"fmt"
	"image"
	"image/color"
	imagedraw "image/draw"
	_ "image/gif"
	_ "image/jpeg"
	_ "image/png"
	"io"
	"math"
	"slices"

	"github.com/ringrun/ringrun/elastic/data/exif"
	_ "golang.org/x/image/bmp"
	_ "golang.org/x/image/webp"
	"gonum.org/v1/gonum/mat"
)

// Preprocessing of photos and drawings for -predict. A picture is converted to "ink" (how much each pixel
// differs from the locally estimated background), cleaned of dust and of shapes that touch its edges, and then
// cropped, scaled and centred as MNIST's images were.

// readPicture converts a picture of one digit to MNIST's format: 28×28, white on black, the digit's longer
// side 20 pixels, its centre of mass in the middle. The picture may have any size, be dark on light or light
// on dark, and have an Exif orientation. A 28×28 picture is not scaled or moved.
func readPicture(r io.ReadSeeker) ([]byte, error) {
	info, format, err := image.DecodeConfig(r)
	if err != nil {
		return nil, err
	}
	if info.Width*info.Height > maxPicture || info.Width > maxPicture || info.Height > maxPicture {
		return nil, fmt.Errorf("the image is %d×%d, which exceeds the limit of %d million pixels", info.Width, info.Height, int(maxPicture/1e6))
	}
	if _, err := r.Seek(0, io.SeekStart); err != nil {
		return nil, err
	}
	file, _ := io.ReadAll(io.LimitReader(r, 8*maxPicture)) // Decode reports the error
	picture, _, err := image.Decode(bytes.NewReader(file))
	if err != nil {
		return nil, fmt.Errorf("damaged %s image: %w", format, err)
	}
	if all := image.Rect(0, 0, info.Width, info.Height); picture.Bounds() != all { // the frame of a GIF
		screen := image.NewNRGBA(all)
		imagedraw.Draw(screen, all, picture, image.Point{}, imagedraw.Src)
		picture = screen
	}
	for _, background := range []float64{1, 0} { // for transparent pixels: try white, then black
		c := inkOf(picture, background).upright(exif.Of(file))
		part := c.cropped()
		switch {
		case part.ink == nil:
		case c.width == side && c.height() == side: // already in MNIST's format
			return c.bytes(), nil
		default:
			ink, n := c.mainInk()
			if n > 1 {
				return nil, fmt.Errorf("the image shows %d digits or more: crop it to one", n)
			}
			return ink.cropped().scaled().centred().bytes(), nil
		}
	}
	return nil, errors.New("the image is blank")
}

const (
	maxPicture = 64e6 // pixels
	digitSide  = 20   // of the box that a digit of MNIST fills
	paper      = 0.05 // ink below this share of the darkest is background
	pale       = 0.25 // if no pixel absorbs a larger share of the light, nothing is drawn
	faint      = 0.4  // ink below this share of the darkest is no part of a digit: dust, or ruled lines
)

// A canvas is a grayscale image with values from 0 to 1, in row-major order. The values are ink,
// or brightness before removeLighting.
type canvas struct {
	width int
	ink   []float64
}

func (c canvas) height() int { return len(c.ink) / c.width }

func (c canvas) bytes() []byte {
	out := make([]byte, len(c.ink))
	for i, v := range c.ink {
		out[i] = byte(255*v + .5)
	}
	return out
}

// inkOf converts a picture to ink, normalized so that the strongest is 1. Transparent pixels get the
// brightness background.
func inkOf(p image.Image, background float64) canvas {
	b := p.Bounds()
	c := canvas{width: b.Dx(), ink: make([]float64, 0, b.Dx()*b.Dy())}
	for y := b.Min.Y; y < b.Max.Y; y++ {
		for x := b.Min.X; x < b.Max.X; x++ {
			c.ink = append(c.ink, brightnessOf(p.At(x, y), background))
		}
	}
	c.removeLighting()
	most := slices.Max(c.ink)
	for i, v := range c.ink {
		c.ink[i] = 0
		if most > pale && v > paper*most {
			c.ink[i] = v / most
		}
	}
	return c
}

// upright undoes the rotation that Exif has recorded.
func (c canvas) upright(as exif.Posture) canvas {
	size := as.Turn(image.Pt(c.width, c.height()))
	out := canvas{size.X, make([]float64, 0, len(c.ink))}
	for i := range c.ink {
		x, y := as.From(i%size.X, i/size.X, size)
		out.ink = append(out.ink, c.ink[y*c.width+x])
	}
	return out
}

func brightnessOf(c color.Color, background float64) float64 {
	r, g, b, a := c.RGBA() // multiplied by a
	return (0.299*float64(r)+0.587*float64(g)+0.114*float64(b))/0xffff + background*(1-float64(a)/0xffff)
}

// cropped returns the bounding box of the ink, or the zero canvas if there is no ink.
func (c canvas) cropped() canvas {
	left, right, top, bottom := c.width, 0, c.height(), 0
	for i, v := range c.ink {
		if x, y := i%c.width, i/c.width; v > faint {
			left, right, top, bottom = min(left, x), max(right, x+1), min(top, y), max(bottom, y+1)
		}
	}
	if right == 0 {
		return canvas{}
	}
	out := canvas{width: right - left}
	for y := top; y < bottom; y++ {
		for _, v := range c.ink[y*c.width+left : y*c.width+right] {
			if v <= faint {
				v = 0
			}
			out.ink = append(out.ink, v)
		}
	}
	return out
}

// scaled resizes to digitSide on the longer side. Each pixel spreads its ink over the pixels that it then
// covers, by area.
func (c canvas) scaled() canvas {
	by := digitSide / float64(max(c.width, c.height()))
	size := func(n int) int { return min(max(int(math.Round(float64(n)*by)), 1), digitSide) }
	out := canvas{width: size(c.width)}
	out.ink = make([]float64, out.width*size(c.height()))
	for i, v := range c.ink {
		if v == 0 {
			continue
		}
		spread(float64(i/c.width)*by, by, out.height(), func(y int, high float64) {
			spread(float64(i%c.width)*by, by, out.width, func(x int, wide float64) {
				out.ink[y*out.width+x] += v * high * wide
			})
		})
	}
	return out.normalized()
}

// spread calls f for each pixel that the interval [from, from+length) overlaps, with the overlap.
func spread(from, length float64, pixels int, f func(i int, part float64)) {
	to := min(from+length, float64(pixels))
	for i := int(from); i < pixels && float64(i) < to; i++ {
		if part := min(to, float64(i+1)) - max(from, float64(i)); part > 0 {
			f(i, part)
		}
	}
}

// normalized scales the darkest ink to 1: thin lines fade when they are made smaller.
func (c canvas) normalized() canvas {
	if most := slices.Max(c.ink); most > 0 {
		for i := range c.ink {
			c.ink[i] /= most
		}
	}
	return c
}

// centred puts the centre of mass into the middle of an image.
func (c canvas) centred() canvas {
	var mass, x, y float64
	for i, v := range c.ink {
		mass += v
		x += v * (float64(i%c.width) + .5)
		y += v * (float64(i/c.width) + .5)
	}
	left, top := place(x/mass, c.width), place(y/mass, c.height())
	out := canvas{side, make([]float64, imageBytes)}
	for i, v := range c.ink {
		out.ink[(top+i/c.width)*side+left+i%c.width] = v
	}
	return out
}

// place returns the offset that puts centre in the middle of the image, clamped so that a digit
// of the given length fits.
func place(centre float64, length int) int {
	return min(max(int(math.Round(side/2-centre)), 0), side-length)
}

// grid is how many cells the longer side of a picture is cut into, to estimate its lighting.
const grid = 60

// removeLighting turns brightness into ink: the share of the local light that a pixel absorbs, so that
// lamps and shadows do not count. A light digit on a dark background is inverted first.
func (c canvas) removeLighting() {
	cell := (max(c.width, c.height()) + grid - 1) / grid
	cells := c.means(cell)
	if cells.edge() < dim || cells.means(2).isNegative() {
		for _, of := range []canvas{c, cells} {
			for i, v := range of.ink {
				of.ink[i] = 1 - v
			}
		}
	}
	// Both estimates are upper bounds of the light: too high at the rim of a shadow, or near the edges.
	shadows, lighting := cells.withoutLines(), cells.lighting()
	for i, v := range lighting.ink {
		cells.ink[i] /= v
	}
	even := cells.withoutLines()
	for i, v := range c.ink {
		at := i/c.width/cell*cells.width + i%c.width/cell
		light := min(shadows.ink[at], even.ink[at]*lighting.ink[at])
		c.ink[i] = max(0, (light-v)/max(light, dim))
	}
}

// isNegative reports whether the digit is brighter than its background, the median of the cells nearby.
// Ink absorbs more of the light than a shadow does, so it is their ratio that counts.
func (c canvas) isNegative() bool {
	reach, sum := max(c.width, c.height())/4, 0.0
	var near []float64
	for i, v := range c.ink {
		x, y := i%c.width, i/c.width
		near = near[:0]
		for row := max(y-reach, 0); row < min(y+reach+1, c.height()); row++ {
			near = append(near, c.ink[row*c.width:][max(x-reach, 0):min(x+reach+1, c.width)]...)
		}
		slices.Sort(near)
		sum += math.Log(max(v, dim) / max(near[len(near)/2], dim))
	}
	return sum > 0
}

// withoutLines is a morphological closing: it removes what is dark and narrower than two fifths of the
// picture. Each cell takes the brightest one nearby, and then the darkest of those.
func (c canvas) withoutLines() canvas {
	reach := max(c.width, c.height()) / 5
	return c.filter(reach, math.Max).filter(reach, math.Min)
}

// dim is the lowest brightness assumed for a background.
const dim = 0.02

// lighting estimates smooth illumination: it fits a quadratic surface to the cells by iteratively
// reweighted least squares, so that outliers such as ink hardly count.
func (c canvas) lighting() canvas {
	out := canvas{c.width, slices.Repeat([]float64{max(c.edge(), dim)}, len(c.ink))}
	terms, light := mat.NewDense(len(c.ink), 6, nil), mat.NewVecDense(len(c.ink), nil)
	for range 10 {
		for i, v := range c.ink {
			weight := 1 / (0.03 + math.Abs(v-out.ink[i]))
			x, y := float64(i%c.width)/grid, float64(i/c.width)/grid
			terms.SetRow(i, []float64{weight, weight * x, weight * y, weight * x * x, weight * x * y, weight * y * y})
			light.SetVec(i, weight*v)
		}
		var k mat.VecDense
		if err := k.SolveVec(terms, light); err != nil {
			break // too few rows or columns to fit
		}
		for i := range out.ink {
			x, y := float64(i%c.width)/grid, float64(i/c.width)/grid
			out.ink[i] = max(dim, k.AtVec(0)+k.AtVec(1)*x+k.AtVec(2)*y+k.AtVec(3)*x*x+k.AtVec(4)*x*y+k.AtVec(5)*y*y)
		}
	}
	return out
}

// means downsamples c: it returns the mean of each block of cell×cell pixels.
func (c canvas) means(cell int) canvas {
	out := canvas{width: (c.width + cell - 1) / cell}
	out.ink = make([]float64, out.width*((c.height()+cell-1)/cell))
	pixels := make([]float64, len(out.ink))
	for i, v := range c.ink {
		to := i/c.width/cell*out.width + i%c.width/cell
		out.ink[to] += v
		pixels[to]++
	}
	for i, n := range pixels {
		out.ink[i] /= n
	}
	return out
}

// edge returns the median of the pixels at the edges.
func (c canvas) edge() float64 {
	var edge []float64
	for i, v := range c.ink {
		if x, y := i%c.width, i/c.width; x == 0 || x == c.width-1 || y == 0 || y == c.height()-1 {
			edge = append(edge, v)
		}
	}
	slices.Sort(edge)
	return edge[len(edge)/2]
}

// filter replaces each pixel by the minimum or maximum of the square around it.
func (c canvas) filter(reach int, pick func(a, b float64) float64) canvas {
	for range 2 { // along the rows, which become columns
		out := canvas{width: c.height(), ink: make([]float64, 0, len(c.ink))}
		for x := range c.width {
			for y := range c.height() {
				row := c.ink[y*c.width:][:c.width]
				v := row[x]
				for _, other := range row[max(x-reach, 0):min(x+reach+1, c.width)] {
					v = pick(v, other)
				}
				out.ink = append(out.ink, v)
			}
		}
		c = out
	}
	return c
}

// A blob is a connected area of ink.
type blob struct {
	pixels []int
	box    image.Rectangle
}

const (
	speck = 1. / 5000 // a blob smaller than this fraction of the picture is dust
	piece = 1. / 20   // one smaller than this fraction of the largest blob is not part of the digit
)

// mainInk removes dust and the blobs that touch an edge, such as a tabletop, the rim of a shadow or ruled lines.
// If almost nothing would be left, the digit itself touches an edge, and those blobs are kept. digits is the
// number of shapes that stand side by side, as in a number of several digits.
func (c canvas) mainInk() (out canvas, digits int) {
	all, sheet := c.blobs(), image.Rect(1, 1, c.width-1, c.height()-1)
	var inside []blob
	for _, b := range all {
		if b.box.In(sheet) && float64(len(b.pixels)) >= speck*float64(len(c.ink)) {
			inside = append(inside, b)
		}
	}
	most := largest(inside)
	if 50*most >= largest(all) { // else it is dust beside a digit that reaches an edge
		all = inside
	}
	most = largest(all)
	out = canvas{c.width, make([]float64, len(c.ink))}
	all = slices.DeleteFunc(all, func(b blob) bool { return float64(len(b.pixels)) < piece*float64(most) })
	for _, b := range all {
		for _, i := range b.pixels {
			out.ink[i] = c.ink[i]
		}
	}
	return out, sideBySide(all)
}

// largest returns how many pixels the largest blob has.
func largest(all []blob) (most int) {
	for _, b := range all {
		most = max(most, len(b.pixels))
	}
	return most
}

// sideBySide counts the groups of blobs that are separated by vertical gaps. Blobs of at most
// half the greatest height do not count.
func sideBySide(all []blob) (n int) {
	high, end := 0, math.MinInt/2
	for _, b := range all {
		high = max(high, b.box.Dy())
	}
	slices.SortFunc(all, func(a, b blob) int { return a.box.Min.X - b.box.Min.X })
	for _, b := range all {
		if 2*b.box.Dy() > high && b.box.Min.X-end > high/8 {
			n++
		}
		end = max(end, b.box.Max.X)
	}
	return n
}

// blobs finds the connected areas that are darker than faint.
func (c canvas) blobs() (all []blob) {
	seen := make([]bool, len(c.ink))
	for from, v := range c.ink {
		if v <= faint || seen[from] {
			continue
		}
		b := blob{pixels: []int{from}}
		seen[from] = true
		for k := 0; k < len(b.pixels); k++ {
			x, y := b.pixels[k]%c.width, b.pixels[k]/c.width
			b.box = b.box.Union(image.Rect(x, y, x+1, y+1))
			for near := max(y-1, 0); near <= min(y+1, c.height()-1); near++ {
				for i := near*c.width + max(x-1, 0); i <= near*c.width+min(x+1, c.width-1); i++ {
					if !seen[i] && c.ink[i] > faint {
						seen[i] = true
						b.pixels = append(b.pixels, i)
					}
				}
			}
		}
		all = append(all, b)
	}
	return all
}
