package weights

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/elastic/safetensors"
)

// filled returns a tensor whose elements are first, first+step, and so on.
func filled[T int8 | float32](name string, first, step T, shape []int) safetensors.Part {
	x := make([]T, safetensors.Tensor{Shape: shape}.Len())
	for i := range x {
		x[i] = first + T(i)*step
	}
	return safetensors.Of(name, x, shape...)
}

// ones returns a file with the integers "w", all 1, their scales 1, 2, 3, …, and further tensors.
func ones(t *testing.T, shape, scales []int, more ...safetensors.Part) string {
	t.Helper()
	parts := append(more, filled[int8]("w", 1, 0, shape))
	if scales != nil {
		parts = append(parts, filled[float32]("w_scale", 1, 1, scales))
	}
	return foreign(t, parts...)
}

// foreign returns the path of a file with just these tensors.
func foreign(t *testing.T, parts ...safetensors.Part) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "m.safetensors")
	if err := safetensors.WriteFile(path, nil, parts...); err != nil {
		t.Fatal(err)
	}
	return path
}

// readW reads the weight "w" into memory of the given shape.
func readW(path string, shape []int, opts ...Option) ([]float32, error) {
	w := make([]float32, safetensors.Tensor{Shape: shape}.Len())
	_, err := Read(path, []Tensor{Of("w", w, shape...)}, opts...)
	return w, err
}

// runs returns so many times 1, then so many times 2, and so on.
func runs(lengths ...int) (x []float32) {
	for i, n := range lengths {
		x = append(x, slices.Repeat([]float32{float32(i + 1)}, n)...)
	}
	return x
}

func TestScalesOfOthers(t *testing.T) {
	for _, tt := range []struct {
		shape, scales []int
		want          []float32
	}{
		{[]int{2, 2}, []int{}, runs(4)},
		{[]int{2, 2}, []int{1}, runs(4)},
		{[]int{2, 3}, []int{2}, runs(3, 3)},
		{[]int{2, 2}, []int{2, 1}, runs(2, 2)},
		{[]int{2, 2}, []int{1, 2}, []float32{1, 2, 1, 2}},
		{[]int{2, 4}, []int{1, 4}, []float32{1, 2, 3, 4, 1, 2, 3, 4}},
		{[]int{2, 6}, []int{2, 2}, runs(3, 3, 3, 3)},
		{[]int{2, 256}, []int{2, 2}, runs(128, 128, 128, 128)},
		{[]int{2, 2, 3, 3}, []int{2, 1, 1, 1}, runs(18, 18)},
		{[]int{2, 1, 2}, []int{1, 1, 2}, []float32{1, 2, 1, 2}},
		{[]int{2, 2, 200}, []int{2, 2, 1}, runs(200, 200, 200, 200)},
		{[]int{2, 2, 3, 3}, []int{2, 2}, runs(9, 9, 9, 9)},
		{[]int{2, 2, 3, 3}, []int{2, 2, 1, 1}, runs(9, 9, 9, 9)},
		{[]int{2, 2, 10, 20}, []int{2, 2, 1, 1}, runs(200, 200, 200, 200)},
		{[]int{1, 3}, []int{3}, runs(1, 1, 1)},
		// Those of Write, whose groups have 256 elements even where equal ones would fit.
		{[]int{2, 300}, []int{2, 2}, runs(256, 44, 256, 44)},
		{[]int{1, 2, 150}, []int{1, 2}, runs(256, 44)},
	} {
		got, doubts := readWithDoubts(t, ones(t, tt.shape, tt.scales), tt.shape)
		if !slices.Equal(got, tt.want) || doubts != nil {
			t.Errorf("scales %v of %v: %v, doubts %q; want %v and none", tt.scales, tt.shape, got, doubts, tt.want)
		}
	}
}

// readWithDoubts reads the weight "w", whatever else the file has. It checks that one with doubts needs UsualScales.
func readWithDoubts(t *testing.T, path string, shape []int) (w []float32, doubts []string) {
	t.Helper()
	w = make([]float32, safetensors.Tensor{Shape: shape}.Len())
	found, err := Read(path, []Tensor{Of("w", w, shape...)}, Partly(), UsualScales())
	if err != nil {
		t.Error(err)
	}

	plain := make([]float32, len(w))
	_, err = Read(path, []Tensor{Of("w", plain, shape...)}, Partly())
	isRefused := err != nil && strings.Contains(err.Error(), "weights.UsualScales") && slices.Max(plain) == 0
	if isRefused != (found.Doubts != nil) {
		t.Errorf("without UsualScales: %v, error %v; the doubts are %q", plain, err, found.Doubts)
	}
	return w, found.Doubts
}

// Scales with several meanings follow the rows with UsualScales, and Read reports the doubt.
func TestDoubtfulScales(t *testing.T) {
	for _, tt := range []struct {
		shape, scales []int
		want          []float32
		reading       string
	}{
		{[]int{2, 2}, []int{2}, runs(2, 2), "each row"},
		{[]int{3, 1, 3, 3}, []int{3}, runs(9, 9, 9), "each row"},
		{[]int{2, 3}, []int{1, 2}, runs(3, 3), "each row"},
		{[]int{2, 4}, []int{1, 2}, runs(4, 4), "each row"},
		{[]int{2, 4}, []int{4}, runs(2, 2, 2, 2), "every 2 elements"},
		{[]int{2, 6}, []int{4, 1}, runs(3, 3, 3, 3), "every 3 elements"},
		{[]int{2, 6}, []int{2, 2, 1}, runs(3, 3, 3, 3), "every 3 elements"},
		{[]int{2, 3, 3}, []int{2, 3}, runs(3, 3, 3, 3, 3, 3), "every 3 elements"},
		{[]int{2, 4, 3, 3}, []int{2, 2}, runs(18, 18, 18, 18), "every 18 elements"},
		{[]int{2, 2, 6}, []int{4, 2}, runs(3, 3, 3, 3, 3, 3, 3, 3), "every 3 elements"},
		{[]int{2, 300}, []int{4}, runs(256, 44, 256, 44), "every 256 elements"},
		{[]int{2, 784}, []int{2, 7}, runs(slices.Repeat([]int{112}, 14)...), "every 112 elements"},
	} {
		got, doubts := readWithDoubts(t, ones(t, tt.shape, tt.scales), tt.shape)
		if !slices.Equal(got, tt.want) {
			t.Errorf("scales %v of %v: %v, want %v", tt.scales, tt.shape, got, tt.want)
		}
		if len(doubts) != 1 || !strings.Contains(doubts[0], "one scale for "+tt.reading) {
			t.Errorf("scales %v of %v: doubts %q, want one about %s", tt.scales, tt.shape, doubts, tt.reading)
		}
	}
}

// Rows and columns of scales are those of the file, not of the model.
func TestScalesOfATransposedWeight(t *testing.T) {
	got, err := readW(ones(t, []int{2, 3}, []int{1, 3}), []int{3, 2}, Transposed("w"))
	if want := runs(2, 2, 2); err != nil || !slices.Equal(got, want) {
		t.Errorf("%v, error %v; want %v", got, err, want)
	}
}

func TestUncertainScalesAreRefused(t *testing.T) {
	for what, tt := range map[string]struct{ shape, scales []int }{
		"blocks":                 {[]int{4, 4}, []int{2, 2}},
		"blocks of a stack":      {[]int{2, 4, 6}, []int{2, 1, 2}},
		"blocks of whole rows":   {[]int{4, 4}, []int{2, 1}},
		"groups down a column":   {[]int{4, 4}, []int{2, 4}},
		"unequal groups":         {[]int{2, 5}, []int{2, 2}},
		"more than elements":     {[]int{2, 2}, []int{2, 4}},
		"input channels":         {[]int{2, 2, 3, 3}, []int{1, 2, 1, 1}},
		"none":                   {[]int{2, 2}, []int{2, 0}},
		"several for one number": {[]int{}, []int{2}},
	} {
		_, err := readW(ones(t, tt.shape, tt.scales), tt.shape)
		want := fmt.Sprintf(`"w_scale" F32 %v has the scales of "w" I8 %v`, tt.scales, tt.shape)
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: error %v, want %s", what, err, want)
		}
	}
}

// What changes the meaning of the integers is not passed over, nor called a weight that the model lacks.
func TestTensorsBesideIntegers(t *testing.T) {
	shape, scales := []int{2, 4}, []int{2, 2}
	for _, tt := range []struct {
		name          string
		shape, scales []int
	}{
		{"w_g_idx", []int{4}, scales},
		{"w_scale_inv", scales, scales},
		{"w_scale_inv", scales, nil},
		{"w_zero_point", []int{1}, scales},
		{"w_offset", scales, scales},
	} {
		path := ones(t, shape, tt.scales, filled[float32](tt.name, 0, 1, tt.shape))
		want := fmt.Sprintf("in %q F32 %v, which are not supported", tt.name, tt.shape)
		for _, opts := range [][]Option{nil, {Partly()}} {
			if _, err := readW(path, shape, opts...); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("error %v, want %s", err, want)
			}
		}
	}
	model := []Tensor{Of("w", draw(8), shape...), Of("w_offset", draw(2), 2)}
	if _, err := Read(write(t, model, In(Form{Type: safetensors.I8})), model); err != nil {
		t.Errorf("a weight that is called like zero points: %v", err)
	}
}

// A tensor beside the integers is no obstacle if its values have no effect.
func TestNeutralTensorsBesideIntegers(t *testing.T) {
	shape := []int{2, 4}
	for _, tt := range []struct {
		beside safetensors.Part
		doubts int
	}{
		{safetensors.Of("w_g_idx", []int32{0, 0, 1, 1}), 0},
		{safetensors.Of("w_g_idx", []int32{-1, -1, -1, -1}), 0},
		{safetensors.Of("w_global_scale", []float32{1}), 0},
		{safetensors.Of("w_zeros", make([]int8, 4), 2, 2), 0},
		{safetensors.Of("w_offset", make([]float32, 4), 2, 2), 0},
		{safetensors.Of("w_scale_inv", []float32{1, 1.0 / 2, 1.0 / 3, 1.0 / 4}, 2, 2), 1},
	} {
		got, doubts := readWithDoubts(t, ones(t, shape, []int{2, 2}, tt.beside), shape)
		if want := runs(2, 2, 2, 2); !slices.Equal(got, want) || len(doubts) != tt.doubts {
			t.Errorf("beside %v: %v, doubts %q; want %v and %d", tt.beside.Tensor, got, doubts, want, tt.doubts)
		}
	}
}

// Read accepts what Write has written, whatever the weights are called.
func TestWeightsNamedLikeModifiers(t *testing.T) {
	for _, m := range modifiers {
		model := []Tensor{Of("w", draw(8), 2, 4), Of("w"+m.suffix, draw(2), 2, 1)}
		if _, err := Read(write(t, model, In(Form{Type: safetensors.I8})), model); err != nil {
			t.Error(err)
		}
	}
}

func TestSmallFloatsAreRefused(t *testing.T) {
	for as, bits := range map[safetensors.Type]int{"F8_E4M3": 8, "F8_E5M2FNUZ": 8, "F6_E2M3": 6, "F4": 4} {
		w := safetensors.Of("w", make([]uint8, 4*bits/8), 2, 2)
		w.Type = as
		_, err := readW(foreign(t, w, safetensors.Of("w_scale", []float32{1})), w.Shape)
		if want := fmt.Sprintf(`"w" %s [2 2] has %d-bit floats, which are not supported`, as, bits); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("error %v, want %s", err, want)
		}
	}
}
