package data

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"image"
	"image/color"
	"image/gif"
	"image/jpeg"
	"image/png"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/elastic/data/exif"
)

// picture is an image of one color.
func picture(w, h int, c color.Color) image.Image {
	img := image.NewNRGBA(image.Rect(0, 0, w, h))
	for i := range w * h {
		img.Set(i%w, i/w, c)
	}
	return img
}

func pngOf(img image.Image) string {
	var b bytes.Buffer
	if err := png.Encode(&b, img); err != nil {
		panic(err)
	}
	return b.String()
}

// folder writes files by their paths.
func folder(t *testing.T, files map[string]string) string {
	t.Helper()
	dir := t.TempDir()
	for name, text := range files {
		path := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

func TestImages(t *testing.T) {
	red, clear := color.NRGBA{255, 0, 0, 255}, color.NRGBA{}
	var photo, moving bytes.Buffer
	if err := jpeg.Encode(&photo, picture(40, 30, color.White), nil); err != nil {
		t.Fatal(err)
	}
	if err := gif.Encode(&moving, picture(2, 1, color.Black), nil); err != nil {
		t.Fatal(err)
	}
	dir := folder(t, map[string]string{
		"cats/1.png":     pngOf(picture(2, 1, red)),
		"cats/2.JPG":     photo.String(),
		"cats/Thumbs.db": "",
		"cats/1.txt":     "a cat",
		"dogs/1.gif":     moving.String(),
		"dogs/2.png":     pngOf(picture(7, 9, clear)),
		"dogs/.DS_Store": "",
		"none/.keep":     "",
		"README.txt":     "cats and dogs",
	})
	const want = "[3 1 2] [cats dogs]\n[1 1 0 0 0 0] [1 0]\n[1 1 1 1 1 1] [1 0]\n[0 0 0 0 0 0] [0 1]\n[1 1 1 1 1 1] [0 1]\n"
	s, err := Open(dir, Options{})
	if err != nil {
		t.Fatal(err)
	}
	if got := say(s); got != want {
		t.Errorf("got\n%swant\n%s", got, want)
	}
	if want := "4 samples of the shape [3 1 2]; classes: 2 × cats, 2 × dogs; left out, without images: none"; !strings.HasSuffix(s.String(), want) {
		t.Errorf("%v, want %s", s, want)
	}
	if s, err = Open(dir, Options{Width: 1, Height: 1, Gray: true}); err != nil {
		t.Fatal(err)
	}
	if got, want := say(s), fmt.Sprintf("[1 1 1] [cats dogs]\n[%v] [1 0]\n[1] [1 0]\n[0] [0 1]\n[1] [0 1]\n", float32(76)/255); got != want {
		t.Errorf("gray: got\n%swant\n%s", got, want)
	}
	few, err := Open(folder(t, map[string]string{"dogs/x.png": pngOf(picture(3, 3, red))}), Options{Like: s})
	if err != nil {
		t.Fatal(err)
	}
	if got, want := say(few), fmt.Sprintf("[1 1 1] [cats dogs]\n[%v] [0 1]\n", float32(76)/255); got != want {
		t.Errorf("like the other: got\n%swant\n%s", got, want)
	}
}

func TestWrongImages(t *testing.T) {
	img := pngOf(picture(1, 1, color.White))
	for _, tt := range []struct {
		files map[string]string
		want  string
	}{
		{nil, "has no subdirectories with images"},
		{map[string]string{"1.png": img}, "CLASS"},
		{map[string]string{"train/cats/1.png": img}, "train?"},
		{map[string]string{"test/README": "cats", "test/cats/1.png": img}, "test?"},
		{map[string]string{"cats/1.heic": img}, "1.heic: not a PNG"},
		{map[string]string{"cats/1.pgm": "P2\n1 1\n255\n0\n"}, "1.pgm: not a PNG"},
		{map[string]string{"cats/1.svg": "<svg/>"}, "1.svg: not a PNG"},
		{map[string]string{"cats/1.png": "GIF"}, "1.png: image: unknown format"},
	} {
		_, err := Open(folder(t, tt.files), Options{})
		if err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%v: %v, want %q", tt.files, err, tt.want)
		}
	}
}

// All images that are broken are named at once, before training begins. What stands behind the end of
// one does not break it.
func TestBrokenImages(t *testing.T) {
	var photo, moving bytes.Buffer
	if err := errors.Join(jpeg.Encode(&photo, picture(40, 30, color.White), nil), gif.Encode(&moving, picture(40, 30, color.Black), nil)); err != nil {
		t.Fatal(err)
	}
	whole := map[string]string{"1.png": pngOf(picture(40, 30, color.White)), "2.jpg": photo.String(), "3.gif": moving.String()}
	files := make(map[string]string)
	for name, b := range whole {
		files["a/"+name] = b
		files["b/"+name] = b + strings.Repeat("more", 9)
	}
	if _, err := Open(folder(t, files), Options{}); err != nil {
		t.Error(err)
	}
	for name, b := range whole {
		files["c/"+name] = b[:len(b)*2/3]
	}
	files["c/4.png"] = ""
	_, err := Open(folder(t, files), Options{})
	for _, name := range []string{"1.png: ", "2.jpg: ", "3.gif: ", "4.png: image: unknown format"} {
		if want := filepath.Join("c", name); err == nil || !strings.Contains(err.Error(), want) || strings.Count(err.Error(), "\n") != 3 {
			t.Errorf("error %v, want four lines, and %s", err, want)
		}
	}
}

// TestPosture: a photo is seen as its camera was held. The file has a black quarter above a gray
// one, and white ones beside them.
func TestPosture(t *testing.T) {
	img := picture(16, 16, color.White).(*image.NRGBA)
	for i := range 8 * 8 {
		img.Set(i%8, i/8, color.Black)
		img.Set(i%8, 8+i/8, color.Gray{128})
	}
	var plain bytes.Buffer
	if err := jpeg.Encode(&plain, img, &jpeg.Options{Quality: 100}); err != nil {
		t.Fatal(err)
	}
	for p, want := range map[byte]string{1: "0 2 1 2", 2: "2 0 2 1", 3: "2 1 2 0", 4: "1 2 0 2", 5: "0 1 2 2", 6: "1 0 2 2", 7: "2 2 1 0", 8: "2 2 0 1"} {
		tag := "\xff\xe1\x00\x22Exif\x00\x00II\x2a\x00\x08\x00\x00\x00\x01\x00\x12\x01\x03\x00\x01\x00\x00\x00" + string(p) + "\x00\x00\x00\x00\x00\x00\x00"
		dir := folder(t, map[string]string{"a/1.jpg": plain.String()[:2] + tag[:36] + plain.String()[2:]})
		s, err := Open(dir, Options{Width: 16, Height: 16, Gray: true})
		if err != nil {
			t.Fatal(err)
		}
		x, y := make([]float32, 256), make([]float32, 1)
		if err := s.Read(0, x, y); err != nil {
			t.Fatal(err)
		}
		if got := fmt.Sprintf("%.0f %.0f %.0f %.0f", 2*x[4*16+4], 2*x[4*16+12], 2*x[12*16+4], 2*x[12*16+12]); got != want {
			t.Errorf("posture %d: its quarters are %s, want %s", p, got, want)
		}
	}
}

// TestPostureInChunks: PNG and WebP files have the tag of a JPEG photo in a chunk.
func TestPostureInChunks(t *testing.T) {
	const tag = "II\x2a\x00\x08\x00\x00\x00\x01\x00\x12\x01\x03\x00\x01\x00\x00\x00\x06\x00\x00\x00\x00\x00\x00\x00" // 26 bytes
	plain := pngOf(picture(2, 1, color.White))
	chunk := binary.BigEndian.AppendUint32([]byte("\x00\x00\x00\x1aeXIf"+tag), crc32.ChecksumIEEE([]byte("eXIf"+tag)))
	// One transparent pixel, lossless, and a chunk that puts the tag behind the first bytes.
	chunks := "WEBPVP8X\x0a\x00\x00\x00\x08\x00\x00\x00\x00\x00\x00\x00\x00\x00" + "VP8L\x0d\x00\x00\x00\x2f\x00\x00\x00\x10\x07\x10\x11\x11\x88\x88\xfe\x07\x00" +
		"JUNK\x00\x00\x04\x00" + strings.Repeat("x", 4<<16) + "EXIF\x1a\x00\x00\x00" + tag
	for name, file := range map[string]string{"png": plain[:33] + string(chunk) + plain[33:], "webp": string(binary.LittleEndian.AppendUint32([]byte("RIFF"), uint32(len(chunks)))) + chunks} {
		p, err := openImageFile(write(t, name, file))
		if err != nil {
			t.Fatal(err)
		}
		if p.Close(); p.posture != 6 {
			t.Errorf("%s: posture %d, want 6", name, p.posture)
		}
	}
}

// TestSmallFrame: the first frame of a GIF has its place on the screen, also when that is stretched.
func TestSmallFrame(t *testing.T) {
	var b bytes.Buffer
	colors := color.Palette{color.Black, color.White}
	if err := gif.EncodeAll(&b, &gif.GIF{Image: []*image.Paletted{image.NewPaletted(image.Rect(4, 4, 12, 12), colors)}, Delay: []int{0}, Config: image.Config{ColorModel: colors, Width: 16, Height: 16}}); err != nil {
		t.Fatal(err)
	}
	for _, side := range []int{16, 8, 32} {
		s, err := Open(folder(t, map[string]string{"a/1.gif": b.String()}), Options{Gray: true, Width: side, Height: side})
		if err != nil {
			t.Fatal(err)
		}
		x := make([]float32, side*side)
		if err := s.Read(0, x, []float32{0}); err != nil || x[0] != 1 || x[len(x)-1] != 1 || x[side*side/2+side/2] != 0 {
			t.Errorf("%d pixels wide: corners %v and %v, middle %v, error %v", side, x[0], x[len(x)-1], x[side*side/2+side/2], err)
		}
	}
}

// FuzzPosture: no beginning of a file is too strange.
func FuzzPosture(f *testing.F) {
	f.Add([]byte("\xff\xd8\xff\xe1\x00\x22Exif\x00\x00II\x2a\x00\x08\x00\x00\x00\x01\x00\x12\x01\x03\x00\x01\x00\x00\x00\x06\x00\x00\x00"))
	f.Add([]byte("\x89PNG\r\n\x1a\n\x00\x00\x00\x08eXIfMM\x00\x2a\x00\x00\x00\x08"))
	f.Add([]byte("RIFF\x00\x00\x00\x00WEBPVP8 \xff\xff\xff\xffEXIF"))
	f.Fuzz(func(t *testing.T, b []byte) {
		if p := exif.Of(b); p < 1 || p > 8 {
			t.Errorf("%q has the posture %d", b, p)
		}
	})
}
