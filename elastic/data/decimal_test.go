package data

import (
	"fmt"
	"strings"
	"testing"
)

var everySeparator = []string{",", ";", "\t", "|", " "}

// oneColumn writes a table with these values, which are separated by blanks, and a label.
func oneColumn(values, separator string) string {
	text := "size" + separator + "label\n"
	for value := range strings.FieldsSeq(values) {
		if strings.Contains(value, separator) {
			value = `"` + value + `"`
		}
		text += value + separator + "x\n"
	}
	return text
}

// treatment returns "refused", or the first value of a table and whether it is in doubt.
func treatment(t *testing.T, text string, o Options) string {
	t.Helper()
	s, err := open(t, "table", text, o)
	if err != nil {
		if !strings.Contains(err.Error(), "Options.Decimal") || !strings.Contains(err.Error(), "line ") {
			t.Errorf("%q: the error lacks the line or the remedy: %v", text, err)
		}
		return "refused"
	}

	first := strings.TrimSuffix(strings.Split(plain(s), "/")[1], " x")
	if len(s.Doubts()) > 0 {
		return first + " in doubt"
	}
	return first
}

func TestOpenNumbersWithEverySeparator(t *testing.T) {
	for values, want := range map[string]string{
		"1.234 2.345 3.456":           "1.234 in doubt",
		"1.234 2,345":                 "refused",
		"1,234 2,345 3,456 1.5":       "1234 in doubt",
		"1.234 2.345 3.456 1.5":       "1.234 in doubt",
		"1,234 2,345 3,456 1,5":       "1.234 in doubt",
		"1,234 2,345 3,456 1,234,567": "1234 in doubt",
		"1.234 0.345 3.4":             "1.234",
		"1,234 0,345 3,4":             "1.234",
		"1.234 0,5 3,4":               "1234",
		"1,234 0.5 3.4":               "1234",
	} {
		for _, separator := range everySeparator {
			text := oneColumn(values, separator)
			if got := treatment(t, text, Options{}); got != want {
				t.Errorf("%q: got %s, want %s", text, got, want)
			}
			if got := treatment(t, text, Options{Decimal: rune(values[1])}); got != "1.234" {
				t.Errorf("%q with Options.Decimal: got %s, want 1.234", text, got)
			}
		}
	}
}

// Releases have read these tables with some separators. They keep that reading, but no longer without the question.
func TestOpenNumbersAsReleased(t *testing.T) {
	for _, tt := range []struct{ values, separators, read string }{
		{"1.234 999 12.500", ",\t| ", "1.234 in doubt"},
		{"1,234 999 12,500", ";", "1.234 in doubt"},
		{"1,234 2,345", ";", "1.234 in doubt"},
		{"1.234 2.345 3.456 1,5", ";\t", "1234 in doubt"},
		{"1.234 1.234.567", ";\t", "1234 in doubt"},
		{strings.Repeat("1.234 ", 50) + "1,5 2,5", ";\t", "1234 in doubt"},
	} {
		for _, separator := range everySeparator {
			want := "refused"
			if strings.Contains(tt.separators, separator) {
				want = tt.read
			}
			text := oneColumn(tt.values, separator)
			if got := treatment(t, text, Options{}); got != want {
				t.Errorf("%q: got %s, want %s", text, got, want)
			}
		}
	}
}

// Each of these tables has two columns, which are written in different ways.
func TestHintsOfOtherColumns(t *testing.T) {
	for rows, want := range map[string]float32{
		"1.234|1,25kg 2.345|0,5kg":                          1.234,
		"1.234|1.234.567 2.345|2.345.678":                   1234,
		"1.234|1,25 2.345|0,5":                              1234,
		"1.234|1,25kg 999|0,5kg 12.500|1kg":                 1234,
		"1.234|1 1.234.567|2 2.345.678|3":                   1234,
		"1.234kg|1,5 12.500kg|1,234":                        1234,
		"1.234|1.234kg 2.345|2.345kg 3.456|3.456kg 4|1,5kg": 1.234,
	} {
		text := "a|b|label\n" + strings.ReplaceAll(rows+" ", " ", "|x\n")
		s, err := open(t, "table", text, Options{})
		x := make([]float32, 2)
		if err == nil {
			err = s.Read(0, x, make([]float32, s.Outputs()))
		}
		if err != nil || x[0] != want {
			t.Errorf("%q: got %v, error %v; want %v", text, x[0], err, want)
		}
	}
}

func TestNumbersOfJSONAreNotOpen(t *testing.T) {
	const text = `[{"size": 12.500, "label": "x"}, {"size": 999, "label": "x"}]`
	if got := treatment(t, text, Options{}); got != "12.5" {
		t.Errorf("got %s, want 12.5", got)
	}
}

func TestOneValueKeepsAnIndex(t *testing.T) {
	text := "id,size,label\n"
	for id := range 20 {
		text += fmt.Sprintf("%d,%d,x\n", 3*id, id%3)
	}

	for _, tt := range []struct {
		lastID  string
		columns []string
		doubts  int
	}{{"99", nil, 0}, {"3", nil, 1}, {"", nil, 1}, {"3", []string{"id", "size"}, 0}} {
		s, err := open(t, "table", text+tt.lastID+",1,x\n", Options{Fill: true, Columns: tt.columns})
		if err != nil || len(s.Doubts()) != tt.doubts {
			t.Errorf("%+v: got %v, error %v", tt, s, err)
		}
	}
}
