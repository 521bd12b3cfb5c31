package weights

import (
	"math"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
)

func TestPreprocessingSurvivesConversion(t *testing.T) {
	path := filepath.Join(t.TempDir(), "m.safetensors")
	w := []float32{1, 2, 3, 4}
	model := []Tensor{Of("w", w, 2, 2)}
	writeAndRead := func(want *Preprocessing, opts ...Option) {
		t.Helper()
		if err := Write(path, model, opts...); err != nil {
			t.Fatal(err)
		}
		found, err := Read(path, model)
		if err != nil {
			t.Fatal(err)
		}
		if got, err := PreprocessingOf(found.Metadata); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("got %+v, error %v; want %+v", got, err, want)
		}
	}

	p := &Preprocessing{Shape: []int{2}, Scaling: []Scaling{{Shift: 0.1, Divisor: 3}}, Classes: []string{"a", "b"}}
	writeAndRead(p, Preprocessed(p))
	for _, name := range []string{"f16", "i8", "keep=0.5"} {
		form, err := ParseForm(name)
		if err != nil {
			t.Fatal(err)
		}
		writeAndRead(p, In(form))
	}
	writeAndRead(nil, Preprocessed(nil))

	// Changed weights may have been trained on other data.
	writeAndRead(p, Preprocessed(p))
	w[0]++
	writeAndRead(nil)
}

func TestPreprocessingOfChannels(t *testing.T) {
	p := &Preprocessing{Shape: []int{2, 1, 2}, Pixels: PixelRange{From: 255}, Scaling: []Scaling{{}, {Shift: 0.5, Divisor: 0.25}}}
	x := []float32{0, 255, 0, 255}
	if err := p.Apply(x); err != nil || !slices.Equal(x, []float32{1, 0, 2, -2}) {
		t.Errorf("got %v, error %v", x, err)
	}

	for _, x := range [][]float32{{0}, {0, 0, 0, 256}, {0, 0.5, 1, 0}, {0, 0, 0, float32(math.NaN())}} {
		if p.Apply(slices.Clone(x)) == nil {
			t.Errorf("%v is accepted", x)
		}
	}
}

var badRecords = map[string]string{
	`{`:                           "damaged",
	`{"shape":[1]}`:               "no version",
	`{"version":2,"shape":"new"}`: "upgrade",
	`{"version":1}`:               "Columns or a Shape",
	`{"version":1,"shape":[-1]}`:  "its shape",
	`{"version":1,"shape":[3],"scaling":[{},{}]}`: "2 scalings",
	`{"version":1,"columns":[{"optional":true}]}`: "Fill",
}

func TestPreprocessingIsValidated(t *testing.T) {
	for text, want := range badRecords {
		_, err := PreprocessingOf(map[string]string{PreprocessingKey: text})
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: error %v, want %q", text, err, want)
		}
	}
}

// FuzzPreprocessing checks that no accepted record causes a panic.
func FuzzPreprocessing(f *testing.F) {
	f.Add(`{"version":1,"columns":[{},{"categories":["1"]}],"targets":[{}]}`, "1")
	for text := range badRecords {
		f.Add(text, "")
	}

	f.Fuzz(func(t *testing.T, text, field string) {
		p, err := PreprocessingOf(map[string]string{PreprocessingKey: text})
		if err != nil || p.Width() > 1000 {
			return
		}
		_ = p.Apply(make([]float32, p.Width()))
		x, _ := p.Encode(slices.Repeat([]string{field}, len(p.Columns)))
		p.Restore(x)
	})
}
