package model

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"io"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"
	"unicode"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/elastic/safetensors"
	"github.com/ringrun/ringrun/elastic/safetensors/weights"
)

// The text output of ringrun model, and the reading of tensors: reader streams the elements of any known type
// as float64, in chunks, for the ranges here and for the comparison in model.go.

// printAll prints the tensors of a single file or, of several files, how the others differ from the first.
func printAll(w io.Writer, reports []Report) error {
	for _, r := range reports {
		r.printHead(w)
	}
	if len(reports) == 1 {
		return reports[0].printTensors(w)
	}
	for _, r := range reports[1:] {
		if err := r.printDifferences(w, reports[0]); err != nil {
			return err
		}
	}
	return nil
}

func (r Report) printHead(w io.Writer) {
	fmt.Fprintf(w, "%s: %s parameter%s", r.File, grouped(r.Parameters), console.Either(int(r.Parameters), "", "s"))
	for i, name := range r.Types {
		if i > 0 && i == len(r.Types)-1 {
			fmt.Fprintf(w, " and %s", name)
		} else {
			fmt.Fprintf(w, ", %s", name)
		}
	}
	if r.Left < r.Parameters {
		fmt.Fprintf(w, ", of which %s are left", grouped(r.Left))
	}
	fmt.Fprintf(w, ", in %s bytes\n", grouped(r.Bytes))
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	for _, key := range slices.Sorted(maps.Keys(r.Metadata)) {
		fmt.Fprintf(t, "  %s\t%s\n", printable(key), short(r.Metadata[key]))
	}
	t.Flush() // a write error will recur, and is returned then
}

func (r Report) printTensors(w io.Writer) error {
	fmt.Fprintln(w)
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t, "NAME\tTYPE\tSHAPE\tFROM\tTO\t")
	for _, x := range r.Tensors {
		fmt.Fprintf(t, "%s\t%s\t%v\t%s\n", printable(x.Name), x.Type, x.Shape, x.Range)
	}
	if err := t.Flush(); err != nil {
		return err
	}
	if r.unread {
		fmt.Fprintf(w, "\n-range tells the range of each: that takes a while\n")
	}
	return nil
}

// String formats the last columns of a tensor's row.
func (r *Range) String() string {
	if r == nil {
		return "\t\t"
	}
	text := fmt.Sprintf("%.4g\t%.4g\t", r.Least, r.Greatest)
	if r.Broken > 0 {
		text += fmt.Sprintf("%s infinite or NaN", grouped(int64(r.Broken)))
	}
	return text
}

func (r Report) printDifferences(w io.Writer, first Report) error {
	fmt.Fprintln(w)
	if len(r.Differs) == 0 {
		_, err := fmt.Fprintf(w, "%s has the same %s as %s\n", r.File, console.Count(len(r.Tensors), "tensor"), first.File)
		return err
	}
	fmt.Fprintf(w, "%s, compared with %s:\n", r.File, first.File)
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t, "NAME\tTHERE\tHERE\tELEMENTS\tDIFFER BY UP TO")
	both := 0
	for _, d := range r.Differs {
		elements, by := "", ""
		if d.Elements > 0 {
			elements, by = grouped(int64(d.Elements)), fmt.Sprintf("%.4g", d.Largest)
		}
		if d.First != "" {
			both++
		}
		fmt.Fprintf(t, "%s\t%s\t%s\t%s\t%s\n", printable(d.Name), cmp.Or(d.First, "-"), cmp.Or(d.Here, "-"), elements, by)
	}
	if err := t.Flush(); err != nil {
		return err
	}
	_, err := fmt.Fprintf(w, "%s\n", equal(len(first.Tensors)-both))
	return err
}

func equal(n int) string {
	if n == 0 {
		return "no tensor is equal in both"
	}
	return fmt.Sprintf("%s %s equal in both", console.Count(n, "tensor"), console.Either(n, "is", "are"))
}

// typeAndShape formats the type and shape of a weight.
func typeAndShape(w weights.Weight) string { return fmt.Sprint(typeOf(w), " ", w.Shape) }

// grouped writes a number as 1,234,567.
func grouped(n int64) string {
	s := strconv.FormatInt(n, 10)
	for i := len(s) - 3; i > 0; i -= 3 {
		s = s[:i] + "," + s[i:]
	}
	return s
}

// printable quotes a text that a terminal would not print as it is.
func printable(s string) string {
	if s == "" || strings.ContainsFunc(s, func(r rune) bool { return !unicode.IsPrint(r) }) {
		return strconv.Quote(s)
	}
	return s
}

// short truncates a metadata value, which may be pages long.
func short(s string) string {
	const most = 64 // the length of a SHA-256 hash in hex
	if r := []rune(s); len(r) > most {
		return printable(string(r[:most])) + "…"
	}
	return printable(s)
}

// A Range has the least and the greatest finite element of a tensor.
type Range struct {
	Least    float64 `json:"least"`
	Greatest float64 `json:"greatest"`
	Broken   int     `json:"not_finite,omitempty"` // elements that are infinite or NaN
}

// rangeOf returns the range of a tensor; nil if it is empty or of an unknown type.
func rangeOf(f *safetensors.File, w weights.Weight) (*Range, error) {
	read, err := reader(f, w)
	if read == nil || err != nil || w.Len() == 0 {
		return nil, err
	}
	r := &Range{Least: math.Inf(1), Greatest: math.Inf(-1)}
	err = inChunks(w.Len(), func(n int) error {
		x, err := read(n)
		for _, v := range x {
			if v-v != 0 {
				r.Broken++
				continue
			}
			r.Least, r.Greatest = min(r.Least, v), max(r.Greatest, v)
		}
		return err
	})
	if r.Broken == w.Len() {
		r.Least, r.Greatest = 0, 0
	}
	return r, err
}

// inChunks calls do with chunk sizes that add up to n.
func inChunks(n int, do func(n int) error) error {
	const most = 64 << 10
	for ; n > 0; n -= min(n, most) {
		if err := do(min(n, most)); err != nil {
			return err
		}
	}
	return nil
}

// A kind has the size and the decoder of an element type that package weights does not read.
type kind struct {
	bytes int
	value func(b []byte) float64
}

var kinds = map[safetensors.Type]kind{
	safetensors.I64:  {8, func(b []byte) float64 { return float64(int64(binary.LittleEndian.Uint64(b))) }},
	safetensors.I32:  {4, func(b []byte) float64 { return float64(int32(binary.LittleEndian.Uint32(b))) }},
	safetensors.I16:  {2, func(b []byte) float64 { return float64(int16(binary.LittleEndian.Uint16(b))) }},
	safetensors.I8:   {1, func(b []byte) float64 { return float64(int8(b[0])) }},
	safetensors.U64:  {8, func(b []byte) float64 { return float64(binary.LittleEndian.Uint64(b)) }},
	safetensors.U32:  {4, func(b []byte) float64 { return float64(binary.LittleEndian.Uint32(b)) }},
	safetensors.U16:  {2, func(b []byte) float64 { return float64(binary.LittleEndian.Uint16(b)) }},
	safetensors.U8:   {1, func(b []byte) float64 { return float64(b[0]) }},
	safetensors.Bool: {1, func(b []byte) float64 { return float64(b[0]) }},
	"F8_E4M3":        {1, func(b []byte) float64 { return float8(b[0], 3) }},
	"F8_E5M2":        {1, func(b []byte) float64 { return float8(b[0], 2) }},
}

// float8 decodes an 8-bit float with 3 (E4M3) or 2 (E5M2) mantissa bits. E4M3 has no infinities, and only one NaN.
func float8(b byte, mantissa int) float64 {
	exponent, fraction := int(b&0x7f)>>mantissa, int(b)&(1<<mantissa-1)
	least := 2 - 1<<(6-mantissa) - mantissa // the exponent of the smallest subnormal
	x := math.Ldexp(float64(fraction), least)
	switch {
	case b&0x7f == 0x7f || mantissa == 2 && b&0x7f > 0x7c:
		return math.NaN()
	case mantissa == 2 && b&0x7f == 0x7c:
		x = math.Inf(1)
	case exponent > 0:
		x = math.Ldexp(float64(fraction+1<<mantissa), least+exponent-1)
	}
	if b > 0x7f {
		return -x
	}
	return x
}

// reader returns a function that reads the next n elements of a tensor into a buffer that it reuses; nil
// if the type is unknown here.
func reader(f *safetensors.File, w weights.Weight) (func(n int) ([]float64, error), error) {
	var x []float64
	if w.Form != (weights.Form{}) {
		read, err := weights.Elements(f, w.Name)
		return func(n int) ([]float64, error) {
			x = slices.Grow(x[:0], n)[:n]
			return x, read(x)
		}, err
	}
	k, known := kinds[w.Type]
	if !known {
		return nil, nil
	}
	r, err := f.Reader(w.Name)
	var b []byte
	return func(n int) ([]float64, error) {
		b = slices.Grow(b[:0], n*k.bytes)[:n*k.bytes]
		if _, err := io.ReadFull(r, b); err != nil {
			return nil, fmt.Errorf("%s: %w", f.Name(), err)
		}
		x = x[:0]
		for at := 0; at < len(b); at += k.bytes {
			x = append(x, k.value(b[at:]))
		}
		return x, nil
	}, err
}
