package data

import (
	"flag"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"unicode/utf16"

	"github.com/ringrun/ringrun/ring/ringtest"
)

var tables = flag.Int("tables", 4000, "random tables of TestSavedTables")

// A sheet is a small table as a spreadsheet holds it. A cell is a float64 or a string.
type sheet struct {
	names  []string
	rows   [][]any
	label  int
	digits []int // behind the decimal sign, by column
}

func pick[T any](rng *rand.Rand, all ...T) T { return all[rng.IntN(len(all))] }

func randomSheet(rng *rand.Rand) sheet {
	width := 2 + rng.IntN(5)
	s := sheet{label: pick(rng, 0, width-1, width-1), rows: make([][]any, pick(rng, 3, 4, 5, 8, 12, 30, 60)), digits: make([]int, width)}
	names := []string{"price", "age", "größe", "net weight", "length (cm)", "a", "b", "x", "rate, net", "n"}
	rng.Shuffle(len(names), func(i, j int) { names[i], names[j] = names[j], names[i] })
	naming, texts := rng.IntN(12), false
	for i := range width {
		var words []string
		if i == s.label || rng.IntN(4) == 0 {
			texts = texts || i != s.label
			words = pick(rng, []string{"good", "bad"}, []string{"x", "y", "z"}, []string{"New York", "Ulm", "Köln"}, []string{"Doe, J.", "Roe, K."},
				[]string{"a;b", "c", "d|e"}, []string{`5" disk`, `"big" one`}, []string{"<=50K", ">50K"}, []string{"very good", "not bad"})
		}
		size, least := pick(rng, 1., 10, 100, 1e4, 1e7), pick(rng, 0, 0, 0, -0.5)
		s.digits[i] = pick(rng, 0, 0, 1, 2, 2, 3, 5)
		for r := range s.rows {
			x, _ := strconv.ParseFloat(strconv.FormatFloat((rng.Float64()+least)*size, 'f', s.digits[i], 64), 64)
			if s.rows[r] = append(s.rows[r], x+0); words != nil {
				s.rows[r][i] = pick(rng, words...)
			}
		}
		switch {
		case words == nil && naming == 0:
			names[i] = fmt.Sprint(2015 + 2*i)
		case words == nil && naming == 1:
			names[i] = fmt.Sprint(10 + 10*i)
		}
	}
	if s.names = names[:width]; texts || rng.IntN(2) == 0 {
		s.names[s.label] = pick(rng, "label", "Class", "target")
	} else {
		s.names[s.label] = "kind"
	}
	return s
}

// says returns what say is to return for the sheet.
func (s sheet) says() string {
	words := make([][]string, len(s.names))
	for i := range words {
		for _, row := range s.rows {
			if word, is := row[i].(string); is {
				words[i] = append(words[i], word)
			}
		}
		slices.Sort(words[i])
		words[i] = slices.Compact(words[i])
	}
	text, width := "", 0
	for _, row := range s.rows {
		var x, y []float32
		for i, cell := range row {
			to := &x
			if i == s.label {
				to = &y
			}
			if number, is := cell.(float64); is {
				*to = append(*to, float32(number))
			}
			for _, word := range words[i] {
				*to = append(*to, map[bool]float32{true: 1}[word == cell])
			}
		}
		text, width = text+fmt.Sprintln(x, y), len(x)
	}
	return fmt.Sprintln([]int{width}, words[s.label]) + text
}

// save writes the sheet in one of the usual ways.
func (s sheet) save(rng *rand.Rand) []byte {
	decimal := pick(rng, ".", ",")
	comma := pick(rng, map[string][]string{".": {",", ",", ",", ";", "\t"}, ",": {";", ";", ";", "\t", ","}}[decimal]...)
	thousands := pick(rng, "", "", "", "", "", "", "\u00a0", map[string]string{".": ",", ",": "."}[decimal])
	if thousands == "," && comma == ";" || thousands == "." && comma == "," { // by the rule these are decimal signs
		thousands = ""
	}
	quotes, fixed, index := rng.IntN(4), rng.IntN(2) == 0, pick(rng, "-", "-", "-", "-", "", "", "id", "Unnamed: 0")
	units := make([]string, len(s.names))
	if rng.IntN(6) == 0 {
		for i := range units {
			units[i] = pick(rng, "", " kr", " EUR", " %", "%", " €", "kg", " km/h")
		}
	}
	field := func(text string, number bool) string {
		if quotes == 0 || quotes == 1 && !number || strings.ContainsAny(text, comma+`"`) {
			return `"` + strings.ReplaceAll(text, `"`, `""`) + `"`
		}
		return text
	}
	var lines []string
	line := func(first string, cells []any) {
		var fields []string
		if index != "-" {
			fields = append(fields, field(first, true))
		}
		for i, cell := range cells {
			x, is := cell.(float64)
			if !is {
				fields = append(fields, field(cell.(string), false))
				continue
			}
			whole, fraction, _ := strings.Cut(strconv.FormatFloat(math.Abs(x), 'f', map[bool]int{true: s.digits[i], false: -1}[fixed], 64), ".")
			for at := len(whole) - 3; at > 0; at -= 3 {
				whole = whole[:at] + thousands + whole[at:]
			}
			fields = append(fields, field(map[bool]string{true: "-"}[x < 0]+strings.TrimSuffix(whole+decimal+fraction, decimal)+units[i], true))
		}
		lines = append(lines, strings.Join(fields, comma))
	}
	cells := func(texts ...string) []any {
		all := make([]any, len(s.names))
		for i := range all {
			all[i] = append(texts, make([]string, len(all))...)[i]
		}
		return all
	}
	header := index != "-" || s.names[s.label] != "kind" || rng.IntN(4) > 0
	if title := pick(rng, "Sales", "Sales of 2026, by town", "Table 3; all data", "Export, 2026"); rng.IntN(4) == 0 {
		if lines = append(lines, title); rng.IntN(2) == 0 { // as a spreadsheet fills the row
			lines[0] = field(title, false) + strings.Repeat(comma, len(s.names)-1+map[bool]int{true: 1}[index != "-"])
		}
		if rng.IntN(2) == 0 {
			lines = append(lines, "")
		}
	}
	if header {
		line(index, cells(s.names...))
	}
	order := pick(rng, count(0, len(s.rows)), rng.Perm(200))
	for i, row := range s.rows {
		line(fmt.Sprint(order[i]), row)
	}
	end := pick(rng, "\n", "\n", "\r\n", "\r")
	text := pick(rng, "", "", "\ufeff") + strings.Join(lines, end) + pick(rng, end, end, "", "\r\n")
	if rng.IntN(8) > 0 {
		return []byte(text)
	}
	var wide []byte
	for _, c := range utf16.Encode([]rune("\ufeff" + strings.TrimPrefix(text, "\ufeff"))) {
		wide = append(wide, byte(c), byte(c>>8))
	}
	return wide
}

// TestSavedTables: however a table is saved, it is the same set, or Open asks; and it
// seldom asks.
func TestSavedTables(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Full)
	path, refused := filepath.Join(t.TempDir(), "table"), 0
	for seed := range *tables {
		rng := rand.New(rand.NewPCG(uint64(seed), 0))
		sheet := randomSheet(rng)
		text := sheet.save(rng)
		if err := os.WriteFile(path, text, 0o600); err != nil {
			t.Fatal(err)
		}
		s, err := Open(path, Options{})
		if err != nil {
			refused++
			t.Logf("seed %d: %.150q: %v", seed, text, err)
			continue
		}
		if got, want := strings.ReplaceAll(say(s), "-0 ", "0 "), strings.ReplaceAll(sheet.says(), "-0 ", "0 "); strings.ReplaceAll(got, "-0]", "0]") != strings.ReplaceAll(want, "-0]", "0]") {
			t.Errorf("seed %d: %.300q is silently another set: %v", seed, text, s)
		}
		s.Close()
	}
	t.Logf("%d of %d tables were refused", refused, *tables)
	if refused > *tables/20 {
		t.Errorf("more than 5 %% were refused")
	}
}
