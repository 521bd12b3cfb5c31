package model

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"
	"unicode"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/elastic/safetensors/weights"
)

// The text output of ringrun model.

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

	for _, x := range r.Tensors {
		if x.Doubt != "" {
			fmt.Fprintf(w, "  doubt: %s\n", x.Doubt)
		}
	}
	printNotes(w, r.Notes)
}

func printNotes(w io.Writer, notes []string) {
	for _, note := range notes {
		fmt.Fprintf(w, "  note: %s\n", printable(note))
	}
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
		fmt.Fprintf(w, "\nadd -range to print the value range of each tensor, which takes a while\n")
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
	unlike := slices.Concat(r.Differs, r.Converted)
	if len(unlike) == 0 {
		_, err := fmt.Fprintf(w, "%s has the same %s as %s\n", r.File, console.Count(len(r.Tensors), "tensor"), first.File)
		return err
	}

	fmt.Fprintf(w, "%s, compared with %s:\n", r.File, first.File)
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t, "NAME\tTHERE\tHERE\tELEMENTS\tDIFFER BY UP TO")
	both := 0
	for _, d := range unlike {
		elements := ""
		if d.Elements > 0 {
			elements = grouped(int64(d.Elements))
		}
		if d.First != "" {
			both++
		}
		fmt.Fprintf(t, "%s\t%s\t%s\t%s\t%s\n", printable(d.Name), cmp.Or(d.First, "-"), cmp.Or(d.Here, "-"), elements, d.amount())
	}
	if err := t.Flush(); err != nil {
		return err
	}

	_, err := fmt.Fprintf(w, "%s\n", equal(len(first.Tensors)-both))
	return err
}

// amount formats the last column of a difference.
func (d Difference) amount() string {
	var parts []string
	if d.Largest > 0 {
		parts = append(parts, fmt.Sprintf("%.4g", d.Largest))
	}
	if d.Note != "" {
		parts = append(parts, "("+d.Note+")")
	}
	return strings.Join(parts, " ")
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
