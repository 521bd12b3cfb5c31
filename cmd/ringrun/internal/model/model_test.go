package model

import (
	"bytes"
	"encoding/json"
	"math"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/saved"
	"github.com/ringrun/ringrun/elastic/safetensors"
	"github.com/ringrun/ringrun/elastic/safetensors/weights"
)

// told returns what is printed of files, with DIR for their folder.
func told(t *testing.T, dir string, names ...string) string {
	t.Helper()
	var paths []string
	for _, name := range names {
		paths = append(paths, filepath.Join(dir, name))
	}
	reports, err := examine(paths, false, saved.Options{})
	if err != nil {
		t.Fatal(err)
	}
	var b bytes.Buffer
	if err := printAll(&b, reports); err != nil {
		t.Fatal(err)
	}
	if _, err := json.Marshal(reports); err != nil {
		t.Error(err)
	}
	var lines []string
	for line := range strings.Lines(strings.ReplaceAll(b.String(), dir+string(filepath.Separator), "")) {
		lines = append(lines, strings.TrimRight(line, " \n"))
	}
	return strings.Join(lines, "\n")
}

func expect(t *testing.T, got, want string) {
	t.Helper()
	if want = strings.TrimSpace(want); strings.TrimSpace(got) != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}

func write(t *testing.T, dir, name, form string, w []float32, notes ...weights.Option) {
	t.Helper()
	f := weights.Form{}
	var err error
	if form != "" {
		f, err = weights.ParseForm(form)
	}
	if err == nil {
		model := []weights.Tensor{weights.Of("fc.weight", w, 2, 4), weights.Of("fc.bias", []float32{0.5, -1}, 2)}
		err = weights.Write(filepath.Join(dir, name), model, append(notes, weights.In(f))...)
	}
	if err != nil {
		t.Fatal(err)
	}
}

// A model in each form, and in what the others differ from the first.
func TestForms(t *testing.T) {
	dir, w := t.TempDir(), []float32{1, -2, 3, 0.25, 127, 6, 7, 8}
	write(t, dir, "m", "", w, weights.Note("steps", "1500"), weights.Note("odd\x1b[2J", strings.Repeat("x", 70)))
	write(t, dir, "i8", "i8", w)
	write(t, dir, "kept", "keep=0.5", w)
	expect(t, told(t, dir, "m"), `
m: 10 parameters, f32, in 312 bytes
  format        pt
  "odd\x1b[2J"  `+strings.Repeat("x", 64)+`…
  steps         1500

NAME       TYPE  SHAPE  FROM  TO
fc.weight  f32   [2 4]  -2    127
fc.bias    f32   [2]    -1    0.5`)
	expect(t, told(t, dir, "i8"), `
i8: 10 parameters, i8 and f32, in 264 bytes
  format  pt

NAME       TYPE  SHAPE  FROM    TO
fc.bias    f32   [2]    -1      0.5
fc.weight  i8    [2 4]  -2.008  127`)
	expect(t, told(t, dir, "kept"), `
kept: 10 parameters, f32, of which 6 are left, in 426 bytes
  format  pt

NAME     TYPE          SHAPE  FROM  TO
fc       f32,keep=0.5  [2 4]  0     127
fc.bias  f32           [2]    -1    0.5`)
	expect(t, told(t, dir, "i8", "kept", "i8"), `
i8: 10 parameters, i8 and f32, in 264 bytes
  format  pt
kept: 10 parameters, f32, of which 6 are left, in 426 bytes
  format  pt
i8: 10 parameters, i8 and f32, in 264 bytes
  format  pt

kept, compared with i8:
NAME       THERE     HERE                ELEMENTS  DIFFER BY UP TO
fc.weight  i8 [2 4]  f32,keep=0.5 [2 4]  4         3
1 tensor is equal in both

i8 has the same 2 tensors as i8`)
}

// Files of other programs: integers, halves, eight bits, types without a range, NaN.
func TestForeignTensors(t *testing.T) {
	dir := t.TempDir()
	raw := func(name string, as safetensors.Type, n int, b ...byte) safetensors.Part {
		p := safetensors.Of(name, b)
		p.Type, p.Shape = as, []int{n}
		return p
	}
	write := func(name string, parts ...safetensors.Part) {
		if err := safetensors.WriteFile(filepath.Join(dir, name), nil, parts...); err != nil {
			t.Fatal(err)
		}
	}
	nan := float32(math.NaN())
	write("a", safetensors.Of("ids", []int64{-1, 5}), safetensors.Of("steps", []int64{7}, []int{}...), safetensors.Of("on", []bool{false, true}),
		safetensors.Of("w", []float32{nan, 2, float32(math.Inf(1))}), safetensors.Of("lost", []float32{nan}), safetensors.Of("none", []float32{}, 0, 3),
		safetensors.Of("q", []int8{-3, 3}), safetensors.Of("x.compressed", []float32{1}),
		raw("e4m3", "F8_E4M3", 4, 0x7e, 0xfe, 0x01, 0x7f), raw("e5m2", "F8_E5M2", 3, 0x7b, 0x81, 0xfc), raw("f4", "F4", 2, 0x12))
	write("b", safetensors.Of("w", []float32{nan, 1, float32(math.Inf(-1))}), safetensors.Of("q", []int8{-3, 3}), safetensors.Of("ids", []int64{-1, 5, 6}))
	expect(t, told(t, dir, "a"), `
a: 21 parameters, f32, f8_e4m3, i64, f8_e5m2, bool, i8 and f4, in 712 bytes

NAME          TYPE     SHAPE  FROM        TO
ids           i64      [2]    -1          5
steps         i64      []     7           7
w             f32      [3]    2           2          2 infinite or NaN
lost          f32      [1]    0           0          1 infinite or NaN
none          f32      [0 3]
x.compressed  f32      [1]    1           1
on            bool     [2]    0           1
q             i8       [2]    -3          3
e4m3          f8_e4m3  [4]    -448        448        1 infinite or NaN
e5m2          f8_e5m2  [3]    -1.526e-05  5.734e+04  1 infinite or NaN
f4            f4       [2]`)
	expect(t, told(t, dir, "b", "a"), `
b: 8 parameters, i64, f32 and i8, in 214 bytes
a: 21 parameters, f32, f8_e4m3, i64, f8_e5m2, bool, i8 and f4, in 712 bytes

a, compared with b:
NAME          THERE    HERE         ELEMENTS  DIFFER BY UP TO
ids           i64 [3]  i64 [2]
w             f32 [3]  f32 [3]      2         1 (1 infinite or NaN)
steps         -        i64 []
lost          -        f32 [1]
none          -        f32 [0 3]
x.compressed  -        f32 [1]
on            -        bool [2]
e4m3          -        f8_e4m3 [4]
e5m2          -        f8_e5m2 [3]
f4            -        f4 [2]
1 tensor is equal in both`)
}
