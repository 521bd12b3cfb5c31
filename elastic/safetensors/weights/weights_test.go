package weights

import (
	"bytes"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic/safetensors"
)

// draw returns weights as models have them.
func draw(n int) []float32 {
	rng := rand.New(rand.NewPCG(1, uint64(n)))
	w := make([]float32, n)
	for i := range w {
		w[i] = float32(rng.NormFloat64())
	}
	return w
}

func wide(x []float32) []float64 {
	out := make([]float64, len(x))
	for i, v := range x {
		out[i] = float64(v)
	}
	return out
}

// write returns the path of a file with these weights.
func write(t *testing.T, model []Tensor, opts ...Option) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "m.safetensors")
	if err := Write(path, model, opts...); err != nil {
		t.Fatal(err)
	}
	return path
}

// Every form comes back as exact as it says, into memory of either type.
func TestForms(t *testing.T) {
	for _, tt := range []struct {
		form  string
		error float64 // of an element, in parts of the largest one
		bytes float64 // per weight
	}{
		{"", 0, 4}, {"f32", 0, 4}, {"f16", 1e-3 / 2, 2}, {"bf16", 1e-2 / 2, 2}, {"i8", 0.5/127 + 1e-6, 1.1},
		{"keep=1", 0, 4.3}, {"keep=0.25", 0.4, 1.3}, {"f16,keep=0.25", 0.4, 0.8},
	} {
		t.Run(tt.form, func(t *testing.T) {
			var f Form
			var err error
			if tt.form != "" {
				if f, err = ParseForm(tt.form); err != nil || f.String() != tt.form {
					t.Fatalf("parsed as %q, error %v", f, err)
				}
			}
			w, b := draw(300*700), draw(700) // rows of more than one group and no multiple of eight
			path := write(t, []Tensor{Of("w", w, 300, 700), Of("b", b, 1, 700)}, In(f))
			gotW, gotB := make([]float64, len(w)), make([]float32, len(b))
			if _, err := Read(path, []Tensor{Of("w", gotW, 300, 700), Of("b", gotB, 700)}); err != nil {
				t.Fatal(err)
			}
			largest := max(slices.Max(wide(w)), -slices.Min(wide(w)))
			for i, v := range w {
				if d := math.Abs(gotW[i] - float64(v)); d > tt.error*largest {
					t.Fatalf("element %d was %v, is %v", i, v, gotW[i])
				}
			}
			if f.Type != safetensors.F16 && f.Type != safetensors.BF16 && !slices.Equal(gotB, b) {
				t.Errorf("a vector has changed: %v became %v", b[:5], gotB[:5])
			}
			info, err := os.Stat(path)
			if per := float64(info.Size()) / float64(len(w)+len(b)); err != nil || per > tt.bytes*1.01 {
				t.Errorf("%.2f bytes for a weight, want %v", per, tt.bytes)
			}
		})
	}
}

// What is kept are the largest elements, as many as were asked for.
func TestKeep(t *testing.T) {
	w := draw(5000)
	path := write(t, []Tensor{Of("w", w, 50, 100)}, In(Form{Keep: 0.1}))
	got := make([]float32, len(w))
	if _, err := Read(path, []Tensor{Of("w", got, 50, 100)}); err != nil {
		t.Fatal(err)
	}
	kept, least, lost := 0, math.Inf(1), 0.0
	for i, v := range got {
		if v != 0 {
			kept, least = kept+1, min(least, math.Abs(float64(v)))
		} else {
			lost = max(lost, math.Abs(float64(w[i])))
		}
	}
	if kept != 500 || lost >= least {
		t.Errorf("%d of 5000 weights are kept, the smallest %v; the largest that is not is %v", kept, least, lost)
	}
}

// The small forms read as the package documents them, by a program that knows no more.
func TestSmallFormsAreAsDocumented(t *testing.T) {
	w := []float32{127, -1, 0, 2, 254, -2}
	f, err := safetensors.Open(write(t, []Tensor{Of("fc.weight", w, 2, 3)}, In(Form{Type: safetensors.I8})))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	q, err1 := safetensors.Elements[int8](f, "fc.weight")
	s, err2 := safetensors.Elements[float32](f, "fc.weight_scale")
	if err1 != nil || err2 != nil || !slices.Equal(q, []int8{127, -1, 0, 1, 127, -1}) || !slices.Equal(s, []float32{1, 2}) {
		t.Errorf("integers %v, scales %v, errors %v, %v", q, s, err1, err2)
	}
	k, err := safetensors.Open(write(t, []Tensor{Of("fc.weight", w, 2, 3)}, In(Form{Keep: 1})))
	if err != nil {
		t.Fatal(err)
	}
	defer k.Close()
	var text []string
	for _, info := range k.Tensors() {
		text = append(text, info.String())
	}
	mask, err := safetensors.Elements[uint8](k, "fc.bitmask")
	want := `"fc.shape" I64 [2], "fc.row_offsets" I64 [2], "fc.compressed" F32 [5], "fc.bitmask" U8 [2 1]`
	if got := strings.Join(text, ", "); err != nil || got != want || !slices.Equal(mask, []uint8{3, 7}) {
		t.Errorf("tensors %s, mask %v, error %v; want %s", got, mask, err, want)
	}
}

// A model of another program: other names, PyTorch's layout, biases without rows.
func TestNamesAndLayout(t *testing.T) {
	w, b := []float32{1, 2, 3, 4, 5, 6}, []float32{7, 8, 9}
	model := func(w, b []float32) []Tensor {
		return []Tensor{Of("w", w, 2, 3), Of("b", b, 1, 3), Of("one", []float32{1, 1, 1}, 3, 1)}
	}
	opts := []Option{Names(map[string]string{"w": "fc.weight", "b": "fc.bias"}), Transposed("w", "one"), Vectors(), Note("steps", "5")}
	path := write(t, model(w, b), opts...)
	f, err := safetensors.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if got := fmt.Sprint(f.Tensors()); got != `["fc.weight" F32 [3 2] "fc.bias" F32 [3] "one" F32 [1 3]]` {
		t.Errorf("the file has %s", got)
	}
	if x, err := safetensors.Elements[float32](f, "fc.weight"); err != nil || !slices.Equal(x, []float32{1, 4, 2, 5, 3, 6}) {
		t.Errorf("transposed is %v, error %v", x, err)
	}
	gotW, gotB := make([]float32, 6), make([]float32, 3)
	found, err := Read(path, model(gotW, gotB), opts...)
	if err != nil || !slices.Equal(gotW, w) || !slices.Equal(gotB, b) || found.Metadata["steps"] != "5" {
		t.Errorf("read %v, %v and %+v, error %v", gotW, gotB, found, err)
	}
}

// A tensor that lies column by column in memory is one that is transposed twice.
func TestAnyOrderInMemory(t *testing.T) {
	memory := []float64{1, 4, 2, 5, 3, 6}
	byColumns := Of("w", memory, 3, 2).Transposed()
	f, err := safetensors.Open(write(t, []Tensor{byColumns, Of("cube", []float32{0, 1, 2, 3, 4, 5, 6, 7}, 2, 2, 2).Transposed()}))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if x, err := safetensors.Elements[float64](f, "w"); err != nil || !slices.Equal(x, []float64{1, 2, 3, 4, 5, 6}) {
		t.Errorf("row by row it is %v, error %v", x, err)
	}
	if x, err := safetensors.Elements[float32](f, "cube"); err != nil || !slices.Equal(x, []float32{0, 4, 2, 6, 1, 5, 3, 7}) {
		t.Errorf("a cube in reverse is %v, error %v", x, err)
	}
}

// Rows that are longer than what is in work at a time, and a matrix of many, in both orders.
func TestLongRows(t *testing.T) {
	for _, shape := range [][]int{{3, pieceLen + 700}, {pieceLen + 700, 3}, {300, 500}} {
		w := draw(shape[0] * shape[1])
		for _, form := range []Form{{}, {Type: safetensors.I8}, {Keep: 1}} {
			var read [2][]float32
			for i, opts := range [][]Option{nil, {Transposed("w")}} {
				read[i] = make([]float32, len(w))
				if _, err := Read(write(t, []Tensor{Of("w", w, shape...)}, append(opts, In(form))...), []Tensor{Of("w", read[i], shape...)}, opts...); err != nil {
					t.Fatal(err)
				}
				for at, v := range read[i] {
					if d := math.Abs(float64(v - w[at])); d > 0.03 || d > 0 && form.Type != safetensors.I8 {
						t.Fatalf("%v, form %v, transposed %t: element %d is %v, was %v", shape, form, opts != nil, at, v, w[at])
					}
				}
			}
		}
	}
}

// Fine-tuning: the file has another last layer, and a layer that the model has not.
func TestPartOfAModel(t *testing.T) {
	path := write(t, []Tensor{Of("w0", []float32{1, 2}, 2), Of("w1", []float32{3}, 1), Of("old", []float32{4}, 1)})
	w0, w1, w2 := []float32{0, 0}, []float32{5, 5}, []float32{6}
	model := []Tensor{Of("w0", w0, 2), Of("w1", w1, 2), Of("w2", w2, 1)}
	_, err := Read(path, model, Except("w1"))
	if err == nil || !strings.Contains(err.Error(), `m.safetensors does not fit the model: it lacks "w2", the model lacks "old"`) || w0[0] != 0 {
		t.Errorf("error %v, weights %v; want both differences and nothing changed", err, w0)
	}
	_, err = Read(path, model, Partly())
	if err == nil || !strings.Contains(err.Error(), `weight "w1" is [1], but "w1" of the model is [2]`) || w0[0] != 0 {
		t.Errorf("error %v, weights %v; want the shapes of w1 and nothing changed", err, w0)
	}
	if _, err := Read(path, model, Partly(), Names(map[string]string{"w0": "module.w0", "w1": "module.w1"})); err == nil || !strings.Contains(err.Error(), "option Names") {
		t.Errorf("nothing in common: error %v", err)
	}
	found, err := Read(path, model, Except("w1"), Partly())
	if err != nil || !slices.Equal(found.Missing, []string{"w2"}) || !slices.Equal(found.Unused, []string{"old"}) {
		t.Errorf("found %+v, error %v", found, err)
	}
	if !slices.Equal(w0, []float32{1, 2}) || w1[0] != 5 || w2[0] != 6 {
		t.Errorf("the model has become %v, %v, %v", w0, w1, w2)
	}
}

func TestRefused(t *testing.T) {
	w := make([]float32, 6)
	model := []Tensor{Of("w", w, 2, 3)}
	path := write(t, model)
	for want, opts := range map[string][]Option{
		`weight "w" is [2 3], but "w" of the model is [2 3]; see Transposed`: {Transposed("w")},
		`Transposed names "v", which the model does not have`:                {Transposed("v")},
		`Except names "v"`: {Except("v")},
		`Names names "v"`:  {Names(map[string]string{"v": "w"})},
		`it lacks "w", the model lacks "w"; use the option Names`: {Names(map[string]string{"w": "v"})},
	} {
		if _, err := Read(path, model, opts...); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("error %v, want %s", err, want)
		}
	}
	for want, model := range map[string][]Tensor{
		`"w" has 6 elements in memory, which does not match its shape [2]`: {Of("w", w, 2)},
		`two tensors are named "w"`:                                        {model[0], model[0]},
	} {
		if err := Write(path, model); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("error %v, want %s", err, want)
		}
	}
	for _, form := range []Form{{Type: safetensors.I16}, {Keep: 2}, {Keep: math.NaN()}, {Type: safetensors.I8, Keep: 0.5}} {
		if err := Write(path, model, In(form)); err == nil || !strings.Contains(err.Error(), "weights: invalid Form") {
			t.Errorf("%+v: error %v", form, err)
		}
	}
	for _, text := range []string{"", "f8", "keep=0", "keep=x", "keep=1.5", "i8,keep=0.1"} {
		if f, err := ParseForm(text); err == nil {
			t.Errorf("%q is the form %+v", text, f)
		}
	}
}

// Files whose tensors do not make a weight together are refused by the name of one.
func TestDamagedForms(t *testing.T) {
	scale, q := safetensors.Of("w_scale", []float32{1, 1, 1}, 3), safetensors.Of("w", []int8{1, 2, 3, 4}, 2, 2)
	shape := safetensors.Of("w.shape", []int64{2, 2})
	values := safetensors.Of("w.compressed", []float32{1})
	for want, parts := range map[string][]safetensors.Part{
		`"w" I8 [2 2] has integers, but the file has no scales "w_scale"`: {q},
		`"w_scale" F32 [3] has the scales of "w" I8 [2 2]`:                {q, scale},
		`"w" I8 [2 2] has zero points in "w_zero_point" I8 [2 1]`:         {q, safetensors.Of("w_scale", []float32{1, 1}, 2, 1), safetensors.Of("w_zero_point", []int8{1, 1}, 2, 1)},
		`"w" I64 [4] does not have floats`:                                {safetensors.Of("w", make([]int64, 4))},
		`has no tensor "w.shape"`:                                         {values},
		`"w.bitmask" is not a bitmask for the shape [2 2]`:                {values, shape},
		`"w.shape" specifies the invalid shape [4611686018427387904 4]`:   {values, safetensors.Of("w.shape", []int64{1 << 62, 4})},
		`weight "w": EOF: its bitmask marks more elements`:                {values, shape, safetensors.Of("w.bitmask", []uint8{3, 0}, 2, 1)},
		`weight "w": has more stored elements than its bitmask marks`:     {values, shape, safetensors.Of("w.bitmask", []uint8{0, 0}, 2, 1)},
	} {
		path := filepath.Join(t.TempDir(), "m.safetensors")
		if err := safetensors.WriteFile(path, nil, parts...); err != nil {
			t.Fatal(err)
		}
		if _, err := Read(path, []Tensor{Of("w", make([]float32, 4), 2, 2)}, Partly()); err == nil || !strings.Contains(err.Error(), path) || !strings.Contains(err.Error(), want) {
			t.Errorf("error %v, want %s", err, want)
		}
	}
}

// Numbers that a form has no place for stay as they are, and so does what has none.
func TestWhatFormsCannotHold(t *testing.T) {
	inf, nan := float32(math.Inf(-1)), float32(math.NaN())
	for _, w := range [][]float32{{1, 65519, -3, 0}, {1, 65520, -3, 0}, {1, inf, 0x1p-149, 0}, {1, nan, 0x1p-140, 0}, {0x1p-149, 0x1p-126, 0, 0}, {}} {
		for _, form := range []string{"f16", "bf16", "i8", "keep=1", "f16,keep=1"} {
			f, err := ParseForm(form)
			if err != nil {
				t.Fatal(err)
			}
			rows := len(w) / 2
			model := func(w []float32) []Tensor {
				return []Tensor{Of("w", w, rows, 2), Of("scalar", []float32{1}).Transposed()}
			}
			got := make([]float32, len(w))
			if _, err := Read(write(t, model(w), In(f)), model(got)); err != nil {
				t.Errorf("%v as %s: %v", w, form, err)
				continue
			}
			for i, v := range w {
				d := math.Abs(float64(got[i] - v))
				if same := got[i] == v || v != v && got[i] != got[i]; !same && !(d <= 0x1p-24) && !(d <= 0.01*float64(slices.Max(w))) {
					t.Errorf("%v as %s comes back as %v", w, form, got)
				}
			}
		}
	}
}

// A list has each weight once, as a program knows it.
func TestList(t *testing.T) {
	for form, want := range map[Form]string{
		{}:                     `"fc.weight" F32 [2 3] f32, "fc.bias" F32 [3] f32`,
		{Type: safetensors.I8}: `"fc.bias" F32 [3] f32, "fc.weight" I8 [2 3] i8`,
		{Keep: 0.5}:            `"fc" F32 [2 3] f32,keep=0.5, "fc.bias" F32 [3] f32`,
	} {
		f, err := safetensors.Open(write(t, []Tensor{Of("fc.weight", draw(6), 2, 3), Of("fc.bias", draw(3), 3)}, In(form)))
		if err != nil {
			t.Fatal(err)
		}
		var all []string
		for _, w := range List(f) {
			all = append(all, fmt.Sprint(w.Tensor, " ", w.Form))
		}
		if got := strings.Join(all, ", "); got != want {
			t.Errorf("form %q: %s; want %s", form, got, want)
		}
		f.Close()
	}
}

// Whatever the form, weights are not held a second time.
func TestNoSecondCopy(t *testing.T) {
	w := slices.Repeat([]float32{1, -2, 3, 0}, 1<<20)
	model := []Tensor{Of("w", w, 1<<11, 1<<11)}
	for _, f := range []Form{{}, {Type: safetensors.F16}, {Keep: 0.5}} { // I8 has a pool, which the race detector empties
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		path := write(t, model, In(f), Transposed("w"))
		if _, err := Read(path, model, Transposed("w")); err != nil {
			t.Fatal(err)
		}
		runtime.ReadMemStats(&after)
		if took := after.TotalAlloc - before.TotalAlloc; took > uint64(2*len(w)) {
			t.Errorf("form %v: %d bytes of memory for weights of %d", f, took, 4*len(w))
		}
	}
}

// No file makes Read fall over, or leave out a part of a weight without an error.
func FuzzRead(f *testing.F) {
	for _, form := range []Form{{}, {Type: safetensors.I8}, {Type: safetensors.F16, Keep: 0.5}} {
		path := filepath.Join(f.TempDir(), "m")
		if err := Write(path, []Tensor{Of("w", []float32{1, 2, 3, 4, 5, 6}, 2, 3)}, In(form)); err != nil {
			f.Fatal(err)
		}
		b, err := os.ReadFile(path)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		file, err := safetensors.New(bytes.NewReader(b), int64(len(b)), "m")
		if err != nil {
			return
		}
		var read [2][]float32
		for i, before := range []float32{1, 2} { // what is left out would differ
			read[i] = slices.Repeat([]float32{before}, 6)
			found, err := ReadFrom(file, []Tensor{Of("w", read[i], 2, 3)}, Partly())
			if err != nil || found.Missing != nil {
				return
			}
		}
		if allreduce.Of(read[0]).Hash() != allreduce.Of(read[1]).Hash() {
			t.Errorf("%q: read as %v and %v", b, read[0], read[1])
		}
	})
}

// Weights that Except names are not written.
func TestWriteExcept(t *testing.T) {
	path := filepath.Join(t.TempDir(), "m")
	model := []Tensor{Of("w", []float32{1, 2}, 2), Of("last", []float32{3}, 1)}
	if err := Write(path, model, Except("last")); err != nil {
		t.Fatal(err)
	}
	found, err := Read(path, model, Partly())
	if err != nil || !slices.Equal(found.Missing, []string{"last"}) {
		t.Errorf("the file lacks %q, want the last weight alone; error %v", found.Missing, err)
	}
}

// Every file tells its format, which is PyTorch's unless the program notes another.
func TestFormatIsNoted(t *testing.T) {
	model := []Tensor{Of("w", []float32{1}, 1)}
	for _, tt := range []struct {
		opts []Option
		want string
	}{{nil, "pt"}, {[]Option{Note("steps", "5")}, "pt"}, {[]Option{Note("format", "flax")}, "flax"}} {
		if found, err := Read(write(t, model, tt.opts...), model); err != nil || found.Metadata["format"] != tt.want {
			t.Errorf("metadata %v, error %v; want the format %s", found.Metadata, err, tt.want)
		}
	}
}
