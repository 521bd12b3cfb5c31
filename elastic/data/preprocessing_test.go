package data

import (
	"image/color"
	"math"
	"slices"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/elastic/safetensors/weights"
)

// storedPreprocessing returns the preprocessing of a set as a reader of the model file gets it.
func storedPreprocessing(t *testing.T, s *Set) *weights.Preprocessing {
	t.Helper()
	record, err := s.Preprocessing().Record()
	if err != nil {
		t.Fatal(err)
	}
	p, err := weights.PreprocessingOf(map[string]string{weights.PreprocessingKey: record})
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func expectSample(t *testing.T, s *Set, sample int, got []float32) {
	t.Helper()
	want := make([]float32, s.Width())
	if err := s.Read(sample, want, make([]float32, s.Outputs())); err != nil {
		t.Fatal(err)
	}
	if !slices.EqualFunc(got, want, func(a, b float32) bool { return math.Abs(float64(a-b)) < 1e-6 }) {
		t.Errorf("%v, scale %d, sample %d: got %v, want %v", s, s.options.Scale, sample, got, want)
	}
}

func TestPreprocessingOfTables(t *testing.T) {
	rows := []string{"1.5,gas,1700000001,a", "NA,oil,1700000020,b", "4,,1700000007,a", "-2,oil,,b"}
	text := "area,heating,time,label\n" + strings.Join(rows, "\n")
	for _, o := range []Options{{}, {Scale: Unit}, {Scale: Standard}, {Scale: Standard, Rules: firstRules}} {
		o.Fill = true
		s, err := open(t, "t.csv", text, o)
		if err != nil {
			t.Fatal(err)
		}

		p := storedPreprocessing(t, s)
		for i, row := range rows {
			x, err := p.Encode(strings.Split(row, ",")[:3])
			if err != nil {
				t.Fatal(err)
			}
			expectSample(t, s, i, x)
		}

		err = p.Apply([]float32{1.5, 1, 0, 1700000001})
		if needsText := o.Scale != Plain && o.Rules != firstRules; needsText != (err != nil) {
			t.Errorf("%+v: a timestamp in float32 has the error %v", o, err)
		}
	}
}

func TestPreprocessingOfArrays(t *testing.T) {
	o := Options{Scale: Standard}
	check := func(s *Set, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close()

		x := []float32{10, 50, 120}
		if err := storedPreprocessing(t, s).Apply(x); err != nil {
			t.Fatal(err)
		}
		expectSample(t, s, 0, x)
	}

	check(Open(folder(t, map[string]string{"cat/1.png": pngOf(picture(1, 1, color.RGBA{10, 50, 120, 255}))}), o))
	check(IDX(write(t, "pixels", idxText(0x08, []int{2, 1, 3}, 10, 50, 120, 0, 9, 255)), "", o))
	check(IDX(write(t, "signed", idxText(0x09, []int{2, 3}, 10, 50, 120, 0, 9, 255)), "", o))
}
