package main

import (
	"bytes"
	"fmt"
	"image"
	"image/color"
	"image/gif"
	"image/jpeg"
	"image/png"
	"io"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// clean returns a digit without the noise that generated ones have.
func clean(seed uint64, number int) (pixels []byte, label byte) {
	s := generate(seed, number, 1)
	for i, v := range s.pixels {
		if v < 110 {
			s.pixels[i] = 0
		}
	}
	return s.pixels, s.labels[0]
}

// paint draws a digit of MNIST's kind much larger, somewhere on a sheet.
func paint(digit []byte, scale int, of func(ink byte) color.Color) image.Image {
	p := image.NewNRGBA(image.Rect(0, 0, (side+9)*scale, (side+30)*scale))
	for y := range p.Rect.Dy() {
		for x := range p.Rect.Dx() {
			ink := byte(0)
			if x/scale < side && y/scale < side {
				ink = digit[y/scale*side+x/scale]
			}
			p.Set(x, y, of(ink))
		}
	}
	return p
}

func encoded(t *testing.T, p image.Image, format string) *bytes.Reader {
	t.Helper()
	var b bytes.Buffer
	var err error
	switch format {
	case "png":
		err = png.Encode(&b, p)
	case "jpeg":
		err = jpeg.Encode(&b, p, nil)
	case "gif":
		err = gif.Encode(&b, p, nil)
	}
	if err != nil {
		t.Fatal(err)
	}
	return bytes.NewReader(b.Bytes())
}

var sheets = map[string]func(ink byte) color.Color{
	"white on black":   func(ink byte) color.Color { return color.Gray{ink} },
	"black on white":   func(ink byte) color.Color { return color.Gray{255 - ink} },
	"blue on yellow":   func(ink byte) color.Color { return color.RGBA{255 - ink, 255 - ink, ink / 2, 255} },
	"black on nothing": func(ink byte) color.Color { return color.NRGBA{0, 0, 0, ink} },
	"white on nothing": func(ink byte) color.Color { return color.NRGBA{255, 255, 255, ink} },
}

// However a digit was drawn and saved, it comes as MNIST has them, and alike.
func TestPictures(t *testing.T) {
	t.Parallel()
	digit, _ := clean(3, 4)
	var first []byte
	for name, of := range sheets {
		for _, format := range []string{"png", "jpeg", "gif"} {
			if strings.HasSuffix(name, "nothing") && format != "png" {
				continue
			}
			got, err := readPicture(encoded(t, paint(digit, 6, of), format))
			if err != nil {
				t.Fatalf("%s, %s: %v", name, format, err)
			}
			c := canvas{side, make([]float64, imageBytes)}
			mass, x, y := 0.0, 0.0, 0.0
			for i, v := range got {
				if c.ink[i] = float64(v) / 255; v < 26 {
					c.ink[i] = 0
				}
				mass, x, y = mass+float64(v), x+float64(v)*(float64(i%side)+.5), y+float64(v)*(float64(i/side)+.5)
			}
			if part := c.cropped(); max(part.width, part.height()) < digitSide-1 || max(part.width, part.height()) > digitSide {
				t.Errorf("%s, %s: the digit has %d×%d pixels", name, format, part.width, part.height())
			}
			if math.Abs(x/mass-side/2) > 1 || math.Abs(y/mass-side/2) > 1 {
				t.Errorf("%s, %s: its centre is at %.1f, %.1f", name, format, x/mass, y/mass)
			}
			if first == nil {
				first = got
			}
			if d := distanceOf(got, first); d > 6 {
				t.Errorf("%s, %s: pixels differ from those of another sheet by %.1f", name, format, d)
			}
		}
	}
}

// distanceOf returns by how much pixels differ in the mean.
func distanceOf(a, b []byte) float64 {
	sum := 0.0
	for i := range a {
		sum += math.Abs(float64(a[i]) - float64(b[i]))
	}
	return sum / float64(len(a))
}

// Neither a lamp nor a shadow counts, nor do the lines of the paper, dust, and the table around it.
func TestLightDoesNotCount(t *testing.T) {
	t.Parallel()
	digit, _ := clean(3, 4)
	sheet := paint(digit, 6, sheets["black on white"])
	size := sheet.Bounds().Max
	want, err := readPicture(encoded(t, sheet, "png"))
	if err != nil {
		t.Fatal(err)
	}
	for name, light := range map[string]func(x, y float64) float64{
		"a lamp at one side": func(x, y float64) float64 { return 0.9 - 0.5*x },
		"a dim lamp above":   func(x, y float64) float64 { return 0.5 - 0.4*((x-.5)*(x-.5)+(y-.5)*(y-.5)) },
		"a shadow":           func(x, y float64) float64 { return 0.9 - 0.3/(1+math.Exp(-30*(x+0.3*y-0.7))) },
		"lines": func(x, y float64) float64 {
			if math.Mod(12*y, 1) < 0.05 {
				return 0.75
			}
			return 0.95
		},
		"dust": func(x, y float64) float64 {
			if math.Mod(1e3*math.Abs(math.Sin(1e3*x+1e5*y)), 1) < 0.002 {
				return 0.1
			}
			return 0.95
		},
		"a table": func(x, y float64) float64 {
			if x < 0.06 || y > 0.94 {
				return 0.2
			}
			return 0.95
		},
		"a sharp shadow": func(x, y float64) float64 {
			if x+0.3*y > 0.25 {
				return 0.5
			}
			return 0.95
		},
	} {
		photo := image.NewGray(sheet.Bounds())
		for y := range size.Y {
			for x := range size.X {
				white, _, _, _ := sheet.At(x, y).RGBA()
				photo.SetGray(x, y, color.Gray{byte(light(float64(x)/float64(size.X), float64(y)/float64(size.Y)) * (60 + float64(white)/0xffff*190))})
			}
		}
		got, err := readPicture(encoded(t, photo, "jpeg"))
		if err != nil {
			t.Errorf("%s: %v", name, err)
		} else if d := distanceOf(got, want); d > 6 {
			t.Errorf("%s: pixels differ by %.1f from those in even light", name, d)
		}
	}
}

// However the camera was held, a digit is upright if it has noted that.
func TestPhotosAreTurned(t *testing.T) {
	t.Parallel()
	digit, _ := clean(3, 4)
	upright := paint(digit, 6, sheets["black on white"])
	want, err := readPicture(encoded(t, upright, "jpeg"))
	if err != nil {
		t.Fatal(err)
	}
	size := upright.Bounds().Max
	for posture, seen := range map[string]func(x, y int) (int, int){ // where in the file a point is
		"\x02": func(x, y int) (int, int) { return size.X - 1 - x, y },
		"\x03": func(x, y int) (int, int) { return size.X - 1 - x, size.Y - 1 - y },
		"\x04": func(x, y int) (int, int) { return x, size.Y - 1 - y },
		"\x05": func(x, y int) (int, int) { return y, x },
		"\x06": func(x, y int) (int, int) { return y, size.X - 1 - x },
		"\x07": func(x, y int) (int, int) { return size.Y - 1 - y, size.X - 1 - x },
		"\x08": func(x, y int) (int, int) { return size.Y - 1 - y, x },
	} {
		taken := image.NewRGBA(image.Rect(0, 0, size.X, size.Y))
		if posture > "\x04" {
			taken = image.NewRGBA(image.Rect(0, 0, size.Y, size.X))
		}
		for y := range size.Y {
			for x := range size.X {
				i, j := seen(x, y)
				taken.Set(i, j, upright.At(x, y))
			}
		}
		b, err := io.ReadAll(encoded(t, taken, "jpeg"))
		if err != nil {
			t.Fatal(err)
		}
		for _, tag := range []string{
			"II\x2a\x00\x08\x00\x00\x00\x01\x00\x12\x01\x03\x00\x01\x00\x00\x00" + posture + "\x00\x00\x00\x00\x00\x00\x00",
			"MM\x00\x2a\x00\x00\x00\x08\x00\x01\x01\x12\x00\x03\x00\x00\x00\x01\x00" + posture + "\x00\x00\x00\x00\x00\x00",
		} {
			photo := "\xff\xd8\xff\xe1\x00\x22Exif\x00\x00" + tag + string(b[2:])
			got, err := readPicture(strings.NewReader(photo))
			if err != nil {
				t.Fatal(err)
			}
			if d := distanceOf(got, want); d > 3 {
				t.Errorf("posture %q, %.2s: pixels differ by %.1f from the upright ones", posture, tag, d)
			}
		}
	}
}

// A picture that has MNIST's size is one of its kind.
func TestSmallPictureStaysAsItIs(t *testing.T) {
	digit := slices.Repeat([]byte{0}, imageBytes)
	digit[300], digit[301], digit[329] = 255, 100, 40
	for _, ground := range []byte{0, 255} {
		p := image.NewGray(image.Rect(0, 0, side, side))
		for i, v := range digit {
			p.Pix[i] = v ^ ground
		}
		if got, err := readPicture(encoded(t, p, "png")); err != nil || !slices.Equal(got, digit) {
			t.Errorf("on %d it has become %v, error %v", ground, got, err)
		}
	}
}

func TestPicturesAreChecked(t *testing.T) {
	if _, err := readPicture(encoded(t, image.NewGray(image.Rect(0, 0, 40, 30)), "png")); err == nil || err.Error() != "the image is blank" {
		t.Errorf("an empty sheet: error %v", err)
	}
	b := make([]byte, 200)
	if _, err := encoded(t, image.NewGray(image.Rect(0, 0, 40, 30)), "png").Read(b); err != nil {
		t.Fatal(err)
	}
	if _, err := readPicture(bytes.NewReader(b[:45])); err == nil || !strings.Contains(err.Error(), "damaged png") {
		t.Errorf("half a picture: error %v", err)
	}
	huge := []byte("GIF89a\xff\xff\xff\xff\x00\x00\x00;")
	if _, err := readPicture(bytes.NewReader(huge)); err == nil || !strings.Contains(err.Error(), "65535×65535, which exceeds the limit of 64 million") {
		t.Errorf("a picture without end: error %v", err)
	}
}

// A number has several digits, and the model reads one.
func TestSeveralDigits(t *testing.T) {
	digit, _ := clean(3, 4)
	one := paint(digit, 6, sheets["black on white"])
	both := image.NewGray(image.Rect(0, 0, 2*one.Bounds().Dx(), one.Bounds().Dy()))
	for y := range both.Rect.Dy() {
		for x := range both.Rect.Dx() {
			both.Set(x, y, one.At(x%one.Bounds().Dx(), y))
		}
	}
	if _, err := readPicture(encoded(t, both, "jpeg")); err == nil || !strings.Contains(err.Error(), "2 digits or more") {
		t.Errorf("two digits: error %v", err)
	}
}

// Pictures and IDX files are read with the model, one line for each digit.
func TestPredictPictures(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	model, one, two := filepath.Join(dir, "m.safetensors"), filepath.Join(dir, "one.png"), filepath.Join(dir, "two")
	mnist(t, "-steps", "200", "-hidden", "32", "-save", model)
	var b bytes.Buffer
	digit, label := clean(5, 3)
	if _, err := encoded(t, paint(digit, 9, sheets["black on white"]), "png").WriteTo(&b); err != nil {
		t.Fatal(err)
	}
	s := generate(5, 0, 2)
	idx := append([]byte{0, 0, 8, 3, 0, 0, 0, 2, 0, 0, 0, side, 0, 0, 0, side}, s.pixels...)
	for path, b := range map[string][]byte{one: b.Bytes(), two: idx} {
		if err := os.WriteFile(path, b, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	got := mnist(t, "-load", model, "-predict", dir, two) // the picture in it
	want := fmt.Sprintf("%s: %d (%s, image 1: %d (%s, image 2: %d (", one, label, two, s.labels[0], two, s.labels[1])
	var heads string
	for line := range strings.Lines(got) {
		heads += line[:strings.LastIndex(line, "(")+1]
	}
	if heads != want {
		t.Errorf("predicts\n%swant %s", got, want)
	}
	var out strings.Builder
	if err := run(t.Context(), []string{"-load", model, "-predict", filepath.Join(dir, "none"), one}, &out, io.Discard); err == nil || !strings.HasPrefix(out.String(), one) {
		t.Errorf("behind a file that is not there it says %q, error %v", &out, err)
	}
}
