package model

import (
	"io"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/saved"
	"github.com/ringrun/ringrun/elastic/safetensors"
)

type parts = []safetensors.Part

// typed returns a file with the vector "w" of n elements, which has the bytes of the given elements.
func typed[T safetensors.Element](as safetensors.Type, n int, elements ...T) parts {
	p := safetensors.Of("w", elements, n)
	p.Type = as
	return parts{p}
}

// plain returns a file with the vector "w".
func plain[T safetensors.Element](elements ...T) parts { return parts{safetensors.Of("w", elements)} }

// quantised returns a file with the matrix "w" of [2 2], and scales of the given shape.
func quantised(integers []int8, scales []float32, shape ...int) parts {
	return parts{safetensors.Of("w", integers, 2, 2), safetensors.Of("w_scale", scales, shape...)}
}

// pruned returns a file with the vector "w" of four elements.
func pruned(mask uint8, kept ...float32) parts {
	return parts{
		safetensors.Of("w.compressed", kept),
		safetensors.Of("w.bitmask", []uint8{mask}),
		safetensors.Of("w.row_offsets", []int64{0}),
		safetensors.Of("w.shape", []int64{4}),
	}
}

func writeParts(t *testing.T, dir, name string, all parts) string {
	t.Helper()
	path := filepath.Join(dir, name)
	if err := safetensors.WriteFile(path, nil, all...); err != nil {
		t.Fatal(err)
	}
	return path
}

// reportOfSecond returns the report on b, compared with a.
func reportOfSecond(t *testing.T, a, b string) Report {
	t.Helper()
	reports, err := examine([]string{a, b}, true, saved.Options{})
	if err != nil {
		t.Fatal(err)
	}
	if err := printAll(io.Discard, reports); err != nil {
		t.Fatal(err)
	}
	return reports[1]
}

// TestUnlikeTensors checks that each file equals itself and not the other, and how the tensor "w" is said to differ.
func TestUnlikeTensors(t *testing.T) {
	const quietNaN, signallingNaN uint32 = 0x7fc00001, 0x7f800001
	ones := []int8{1, 1, 1, 1}
	zeroPoint := func(n int8) safetensors.Part { return safetensors.Of("w_zero_point", []int8{n}) }
	for name, tt := range map[string]struct {
		a, b     parts
		elements int
		amount   string
	}{
		"C64":              {typed[float32]("C64", 2, 1, 2, 3, 4), typed[float32]("C64", 2, 1, 2, 3, 8), 1, "(unlike bytes: 2)"},
		"F4":               {typed[uint8]("F4", 4, 0x12, 0x34), typed[uint8]("F4", 4, 0x21, 0x35), 3, "(unlike bytes: 2)"},
		"F6":               {typed[uint8]("F6_E2M3", 4, 1, 2, 3), typed[uint8]("F6_E2M3", 4, 1, 2, 4), 0, "(unlike bytes: 1)"},
		"F8_E8M0":          {typed[uint8]("F8_E8M0", 2, 1, 2), typed[uint8]("F8_E8M0", 2, 1, 3), 1, "(unlike bytes: 1)"},
		"F8_E4M3FNUZ":      {typed[uint8]("F8_E4M3FNUZ", 1, 1), typed[uint8]("F8_E4M3FNUZ", 1, 2), 1, "(unlike bytes: 1)"},
		"C64 and F32":      {typed[float32]("C64", 1, 1, 2), plain[float32](1), 0, "(types that cannot be compared)"},
		"two kinds of F6":  {typed[uint8]("F6_E2M3", 4, 1, 2, 3), typed[uint8]("F6_E3M2", 4, 1, 2, 3), 0, "(types that cannot be compared)"},
		"large I64":        {plain[int64](1<<53, math.MinInt64), plain[int64](1<<53+1, math.MinInt64+3), 2, "3"},
		"large U64":        {plain[uint64](math.MaxUint64), plain[uint64](math.MaxUint64 - 1), 1, "1"},
		"I64 and F64":      {plain[int64](1<<53+1, -1), plain[float64](1<<53, -1), 1, "1"},
		"I8 and U8":        {plain[int8](1), plain[uint8](1), 0, "(equal numbers of another type)"},
		"I32 and F32":      {plain[int32](0), plain[float32](0), 0, "(equal numbers of another type)"},
		"F16 and BF16":     {typed[uint16]("F16", 1, 0x3c00), typed[uint16]("BF16", 1, 0x3c00), 1, "0.9922"},
		"signs of zero":    {plain[float32](0), typed[uint32]("F32", 1, 1<<31), 1, "(1 in the sign of 0)"},
		"infinities":       {plain(math.Inf(1)), plain(math.Inf(-1)), 1, "(1 infinite or NaN)"},
		"huge numbers":     {plain(math.MaxFloat64), plain(-math.MaxFloat64), 1, "1.798e+308"},
		"places of NaN":    {plain(math.NaN(), 1), plain(1, math.NaN()), 2, "(2 infinite or NaN)"},
		"payloads of NaN":  {typed("F32", 1, quietNaN), typed("F32", 1, quietNaN+1), 1, "(1 infinite or NaN)"},
		"signalling NaN":   {typed("F32", 1, quietNaN), typed("F32", 1, signallingNaN), 1, "(unlike bytes: 1)"},
		"NaN of 8 bits":    {typed[uint8]("F8_E5M2", 1, 0x7d), typed[uint8]("F8_E5M2", 1, 0x7e), 1, "(unlike bytes: 1)"},
		"shapes":           {plain[float32](1, 2), parts{safetensors.Of("w", []float32{1, 2}, 1, 2)}, 0, ""},
		"empty":            {plain[float32](), plain[int32](), 0, "(equal numbers of another type)"},
		"names":            {plain[float32](1), parts{safetensors.Of("w.weight", []float32{1})}, 0, ""},
		"flat scales":      {quantised(ones, []float32{1, 2}), quantised(ones, []float32{1, 3}), 2, "1"},
		"rows and columns": {quantised(ones, []float32{1, 2}, 2, 1), quantised(ones, []float32{1, 2}, 1, 2), 2, "1"},
		"scales of zeros":  {quantised(make([]int8, 4), []float32{1}), quantised(make([]int8, 4), []float32{2}), 0, "(equal numbers, stored differently)"},
		"unread scales":    {quantised(ones, []float32{1, 2, 3}), quantised(ones, []float32{1, 2, 4}), 0, "(equal bytes with other scales or zero points)"},
		"zero points": {
			append(quantised(ones, []float32{1}), zeroPoint(1)), append(quantised(ones, []float32{1}), zeroPoint(2)),
			0, "(equal bytes with other scales or zero points)",
		},
		"masks":          {pruned(0b0011, 1, 2), pruned(0b0101, 1, 2), 2, "2"},
		"masks of zeros": {pruned(0b0011, 1, 0), pruned(0b0101, 1, 0), 0, "(equal numbers, stored differently)"},
	} {
		dir := t.TempDir()
		a := writeParts(t, dir, "a", tt.a)
		b := writeParts(t, dir, "b", tt.b)
		for _, path := range []string{a, b} {
			if r := reportOfSecond(t, path, path); r.Differs != nil || r.Converted != nil {
				t.Errorf("%s: a file differs from itself: %+v", name, r)
			}
		}

		for _, r := range []Report{reportOfSecond(t, a, b), reportOfSecond(t, b, a)} {
			i := slices.IndexFunc(r.Differs, func(d Difference) bool { return d.Name == "w" })
			if i < 0 || r.Differs[i].Elements != tt.elements || r.Differs[i].amount() != tt.amount {
				t.Errorf("%s: differences %+v, want %d elements and %q", name, r.Differs, tt.elements, tt.amount)
			}
		}
	}
}

// A pruned weight is compared also if a plain tensor has its short name.
func TestPrunedBesidePlain(t *testing.T) {
	dir := t.TempDir()
	a := writeParts(t, dir, "a", append(pruned(0b0011, 1, 2), plain[float32](1, 2, 3, 4)...))
	b := writeParts(t, dir, "b", append(pruned(0b0011, 1, 5), plain[float32](1, 2, 3, 4)...))
	if got := reportOfSecond(t, a, b).Differs; len(got) != 1 || got[0].Name != "w.weight" || got[0].Largest != 3 {
		t.Errorf("differences %+v, want w.weight by 3", got)
	}
}

// The shards of an index are compared like one file, also if scales and integers are in different ones.
func TestShards(t *testing.T) {
	dir := t.TempDir()
	model := quantised([]int8{1, 1, 1, 1}, []float32{2})
	writeParts(t, dir, "1", model[:1])
	writeParts(t, dir, "2", model[1:])
	index := filepath.Join(dir, "index.json")
	if err := os.WriteFile(index, []byte(`{"weight_map": {"w": "1", "w_scale": "2"}}`), 0o600); err != nil {
		t.Fatal(err)
	}

	if got := reportOfSecond(t, index, writeParts(t, dir, "same", model)).Differs; got != nil {
		t.Errorf("the same model in one file differs: %+v", got)
	}
	other := writeParts(t, dir, "other", quantised([]int8{1, 1, 1, 1}, []float32{3}))
	if got := reportOfSecond(t, index, other).Differs; len(got) != 1 || got[0].Elements != 4 {
		t.Errorf("with another scale: differences %+v, want 4 elements", got)
	}
}

func TestSameNumbersInAnotherForm(t *testing.T) {
	dir := t.TempDir()
	r := reportOfSecond(t, writeParts(t, dir, "a", plain[float32](1, 0, 2, 0)), writeParts(t, dir, "b", pruned(0b0101, 1, 2)))
	if len(r.Differs) != 0 || len(r.Converted) != 1 {
		t.Errorf("differs %+v, converted %+v; want w in the latter", r.Differs, r.Converted)
	}
	if got := told(t, dir, "a", "b"); !strings.Contains(got, "(equal numbers in another form)") {
		t.Errorf("the output is\n%s", got)
	}
}

func TestDoubtsArePrinted(t *testing.T) {
	dir := t.TempDir()
	writeParts(t, dir, "flat", quantised([]int8{1, 1, 1, 1}, []float32{1, 2}))
	writeParts(t, dir, "unread", quantised([]int8{1, 1, 1, 1}, []float32{1, 2, 3}))
	got := told(t, dir, "flat", "unread")
	for _, want := range []string{
		`doubt: tensor "w" I8 [2 2] is read with one scale for each row`,
		`doubt: tensor "w" I8 [2 2] is taken as it is stored: "w_scale" F32 [3] cannot be applied`,
	} {
		if !strings.Contains(got, want) {
			t.Errorf("the output lacks %q:\n%s", want, got)
		}
	}
}
