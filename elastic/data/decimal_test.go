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

// treatment returns "refused", or the first value of a table.
func treatment(t *testing.T, text string, o Options) string {
	t.Helper()
	s, err := open(t, "table", text, o)
	if err != nil {
		if !strings.Contains(err.Error(), "Options.Decimal") || !strings.Contains(err.Error(), "line ") {
			t.Errorf("%q: the error lacks the line or the remedy: %v", text, err)
		}
		return "refused"
	}

	return strings.TrimSuffix(strings.Split(plain(s), "/")[1], " x")
}

func TestOpenNumbersWithEverySeparator(t *testing.T) {
	for values, want := range map[string]string{
		"1.234 2.345 3.456":           "refused",
		"1,234 2,345":                 "refused",
		"1.234 999 12.500":            "refused",
		"1,234 999 12,500":            "refused",
		"1.234 2,345":                 "refused",
		"1,234 2,345 3,456 1.5":       "refused",
		"1.234 2.345 3.456 1,5":       "refused",
		"1.234 0.5 0,5":               "refused",
		"1.234 2.345 3.456 1.5":       "1.234",
		"1.234 2.345 3.456 0.567":     "1.234",
		"1,234 2,345 3,456 1,5":       "1.234",
		"1,234 2,345 3,456 1,234,567": "1234",
		"1.234 1.234.567":             "1234",
		"1.234 0.345 3.4":             "1.234",
		"1,234 0,345 3,4":             "1.234",
		"1.234 0,5 3,4":               "1234",
		"1,234 0.5 3.4":               "1234",

		strings.Repeat("1.234 ", 50) + "1,5 2,5": "refused",
	} {
		for _, separator := range everySeparator {
			text := oneColumn(values, separator)
			if got := treatment(t, text, Options{}); got != want {
				t.Errorf("%q: got %s, want %s", text, got, want)
			}

			sign := values[1]
			if got := treatment(t, text, Options{Decimal: rune(sign)}); got != "1.234" {
				t.Errorf("%q with Options.Decimal %q: got %s, want 1.234", text, sign, got)
			}
			if got := treatment(t, text, Options{Decimal: rune(otherSign(sign))}); got != "1234" {
				t.Errorf("%q with the other Options.Decimal: got %s, want 1234", text, got)
			}
		}
	}
}

func TestQuestionNamesBothReadings(t *testing.T) {
	const want = "line 3: is 12.500 the fraction 12.5, or the whole number 12500? Set Options.Decimal to '.' for the fraction, or to ','"
	if _, err := open(t, "table", "price,label\n950,a\n12.500,b\n", Options{}); err == nil || !strings.HasSuffix(err.Error(), want) {
		t.Errorf("got %v, want %s", err, want)
	}
}

// Each of these tables has two columns, which are written in different ways.
func TestHintsOfOtherColumns(t *testing.T) {
	for rows, want := range map[string]string{
		"1.234|0.5 2.345|0.25":                              "1.234",
		"12.500|4.5 950|3.5":                                "refused",
		"12.500|4.5 950|3.5 7.25|1":                         "12.5",
		"1,234|4.5 950|3":                                   "1234",
		"1,234;4.5 950;3":                                   "refused",
		"1,234|4.5 950|3.5":                                 "1234",
		"1.234|1,25kg 2.345|0,5kg":                          "refused",
		"1.234|1.234.567 2.345|2.345.678":                   "refused",
		"1.234|1,25 2.345|0,5":                              "refused",
		"1.234;1,25 2.345;0,5":                              "1234",
		"1.234|1,25kg 999|0,5kg 12.500|1kg":                 "1234",
		"1.234|1 1.234.567|2 2.345.678|3":                   "1234",
		"1.234|1.234kg 2.345|2.345kg 3.456|3.456kg 4|1,5kg": "refused",
	} {
		text := "a|b|label\n" + strings.ReplaceAll(rows+" ", " ", "|x\n")
		if strings.Contains(rows, ";") {
			text = strings.ReplaceAll(text, "|", ";")
		}
		if got, _, _ := strings.Cut(treatment(t, text, Options{}), " "); got != want {
			t.Errorf("%q: got %s, want %s", text, got, want)
		}
	}
}

// A test set has the decimal sign of its training set.
func TestLikeSettlesTheSign(t *testing.T) {
	train, err := open(t, "train", oneColumn("950 12.500", ","), Options{Decimal: ','})
	if err != nil {
		t.Fatal(err)
	}
	if got := treatment(t, oneColumn("1.234 999", ","), Options{Like: train}); got != "1234" {
		t.Errorf("got %s, want 1234", got)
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
		lastID string
		o      Options
		width  int // 0: it is refused
	}{
		{"99", Options{}, 1},
		{"3", Options{}, 0},
		{"", Options{Fill: true}, 0},
		{"3", Options{Columns: []string{"id", "size"}}, 2},
		{"3", Options{Without: []string{"id"}}, 1},
	} {
		s, err := open(t, "table", text+tt.lastID+",1,x\n", tt.o)
		if (err == nil) != (tt.width > 0) || (err == nil && s.Width() != tt.width) {
			t.Errorf("%+v: got %v, error %v", tt, s, err)
		}
	}
}
