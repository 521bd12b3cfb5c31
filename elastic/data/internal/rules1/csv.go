package rules1

import (
	"bytes"
	"encoding/csv"
	"errors"
	"fmt"
	"io"
	"math"
	"regexp"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/membership/input"
)

// A dialect is how a program writes CSV.
type dialect struct {
	comma  rune
	fields int  // in a record; 0: unknown
	skip   int  // records before the first sample: titles, and the names of columns
	spaced bool // quotes come behind spaces
}

func (d dialect) records(r io.Reader, _ bool) records {
	c := csv.NewReader(r)
	c.Comma, c.FieldsPerRecord = d.comma, -1
	c.LazyQuotes, c.ReuseRecord, c.TrimLeadingSpace = true, true, d.spaced || d.comma == ' '
	return &csvRecords{c, d.fields}
}

type csvRecords struct {
	*csv.Reader
	fields int
}

func (c *csvRecords) next() (fields []string, from, to int64, err error) {
	for {
		from = c.InputOffset()
		fields, err = c.Read()
		if c.Comma == ' ' && len(fields) > 1 && fields[len(fields)-1] == "" {
			fields = fields[:len(fields)-1]
		}
		if err != nil || slices.ContainsFunc(fields, hasText) && !c.comment(fields) {
			return fields, from, c.InputOffset(), err
		}
	}
}

// comment reports whether a record is one. What has as many fields as a sample is none, but
// the error of a spreadsheet, as #N/A, or the names of columns, as numpy writes them.
func (c *csvRecords) comment(fields []string) bool {
	return c.fields > 0 && len(fields) != c.fields && (strings.HasPrefix(fields[0], "#") || strings.HasPrefix(fields[0], "%"))
}

// hasText is false for all fields of an empty line, and of what spreadsheets write for one.
func hasText(field string) bool { return field != "" && input.Trim(field) != "" }

const (
	sniffed = 50    // records that tell the dialect,
	known   = 1_000 // and the columns
)

// sniffCSV finds the dialect of a text from its beginning, and the names of its columns, if it
// has any. rows are the first samples.
func sniffCSV(head []byte, whole bool, like *Table) (d dialect, names []string, rows [][]string, err error) {
	head = bytes.TrimPrefix(head, mark)
	if d, names, rows = sniffARFF(head, whole); names != nil {
		if len(rows) > 0 && strings.HasPrefix(input.Trim(rows[0][0]), "{") {
			err = errors.New("its samples are sparse, {column value, …}: write all values, as Weka's filter SparseToNonSparse does")
		}
		return d, names, rows, err
	}
	best := -1.0
	for _, comma := range commas(head) {
		as := dialect{comma: comma, spaced: comma != '\t' && bytes.Contains(head, []byte(string(comma)+" \""))}
		all := firstRecords(head, whole, as, sniffed)
		if score := regular(all); score > best {
			best, d, rows = score, as, all
		}
	}
	n := usual(rows)
	d.fields = n
	rows = firstRecords(head, whole, d, known)
	for len(rows) > 1 && (len(rows[0]) != n || isTitle(rows[0])) {
		if all := complete(rows, n); all != nil {
			rows[0] = all
			break
		}
		rows, d.skip = rows[1:], d.skip+1
	}
	is, open := isHeader(rows)
	if like != nil {
		is, open = like.named(rows, is), false
	}
	if open {
		return d, nil, nil, fmt.Errorf("line %d: are %s the names of columns, or a sample? Delete the line, or write names above it", d.skip+1, strings.Join(rows[0], ", "))
	}
	if is {
		d.skip++
		names, rows = rows[0], rows[1:]
		names[0] = strings.TrimPrefix(names[0], "#")
	}
	return d, names, rows, nil
}

// sniffARFF finds the names of columns where Weka or OpenML have written them: @attribute NAME TYPE, each
// on a line, and @data above the samples.
func sniffARFF(head []byte, whole bool) (d dialect, names []string, rows [][]string) {
	if !relation.Match(head) {
		return d, nil, nil
	}
	d.comma = ','
	isData := func(row []string) bool { return strings.EqualFold(input.Trim(strings.Join(row, ",")), "@data") }
	for _, row := range firstRecords(head, whole, d, math.MaxInt) {
		if name := attribute.FindStringSubmatch(strings.Join(row, ",")); name != nil {
			names = append(names, name[1]+name[2]+name[3])
		}
		if isData(row) {
			break
		}
	}
	d.fields = len(names)
	all := firstRecords(head, whole, d, math.MaxInt) // without comments
	d.skip = slices.IndexFunc(all, isData) + 1
	if d.skip == 0 {
		return dialect{}, nil, nil
	}
	return d, names, all[d.skip:min(d.skip+known, len(all))]
}

var (
	relation  = regexp.MustCompile(`(?i)^(%.*\s+|\s+)*@relation\s`)
	attribute = regexp.MustCompile(`(?i)^\s*@attribute\s+(?:'([^']*)'|"([^"]*)"|(\S+))\s`)
)

// named reports whether the first row has names of columns of s. Where these have numbers for names
// it is what it looks like, but for a single row.
func (s *Table) named(rows [][]string, looks bool) bool {
	numbers := true
	for _, c := range append([]column{{name: s.chosen.labelName}}, s.chosen.columns...) {
		if c.name == "-" || looksNumeric(c.name) {
			continue
		}
		numbers = false
		if len(rows) > 0 && slices.ContainsFunc(rows[0], func(name string) bool { return strings.EqualFold(input.Trim(name), c.name) }) {
			return true
		}
	}
	return looks && !(numbers && len(rows) == 1)
}

// complete returns the names of n columns if the first row has all but one: R gives none to the names
// of the rows, and others none to what stands behind the last comma. Else it returns nil.
func complete(rows [][]string, n int) []string {
	names := rows[0]
	if n < 3 || len(names) != n-1 || len(rows[1]) != n || slices.ContainsFunc(names, looksNumeric) {
		return nil
	}
	if is, _ := isHeader(rows[1:]); is { // below a title
		return nil
	}
	if isEmpty(rows[1:], n-1) {
		return append(names, "")
	}
	return append([]string{""}, names...)
}

// isTitle reports whether only one of several fields has a text.
func isTitle(row []string) bool {
	return len(row) > 1 && len(slices.DeleteFunc(slices.Clone(row), func(f string) bool { return !hasText(f) })) == 1
}

// commas returns what may stand between fields. Excel's first line may say it.
func commas(head []byte) []rune {
	if rest, ok := bytes.CutPrefix(head, []byte("sep=")); ok && len(rest) > 1 && (rest[1] == '\n' || rest[1] == '\r') {
		return []rune{rune(rest[0])}
	}
	return []rune{',', ';', '\t', '|', ' '}
}

// firstRecords reads n or fewer from the beginning of a text.
func firstRecords(head []byte, whole bool, as grammar, n int) (all [][]string) {
	for r := as.records(bytes.NewReader(bytes.TrimPrefix(head, mark)), true); len(all) < n; {
		fields, _, end, err := r.next()
		if err != nil || !whole && end >= int64(len(bytes.TrimPrefix(head, mark))) { // it may be cut off
			break
		}
		all = append(all, append([]string(nil), fields...))
	}
	return all
}

// regular says how much of the records is numbers, in rows of one length.
func regular(all [][]string) float64 {
	n, numbers, fields := usual(all), 0, 0
	for _, row := range all {
		fields += max(len(row), 1)
		for _, f := range row {
			if len(row) == n && looksNumeric(f) {
				numbers++
			}
		}
	}
	score := float64(numbers) / float64(max(fields, 1))
	if n > 1 {
		score++ // a single column is one that was not cut
	}
	same := 0
	for _, row := range all {
		if len(row) == n {
			same++
		}
	}
	return score + float64(same)/float64(100*max(len(all), 1))
}

func looksNumeric(f string) bool {
	f = input.Trim(f)
	_, err := noCommas.number(f)
	n, _ := notationOf(f)
	return err == nil || n != noCommas
}

// usual returns how many fields most records have.
func usual(all [][]string) (n int) {
	counts := make(map[int]int)
	for _, row := range all {
		counts[len(row)]++
		if counts[len(row)] > counts[n] {
			n = len(row)
		}
	}
	return n
}

// isHeader reports whether the first row is names: none of them is a number, unless they count,
// and one stands over numbers. open is true if it may as well be a sample.
func isHeader(rows [][]string) (is, open bool) {
	if len(rows) == 0 {
		return false, false
	}
	first, numbers := counting(rows[0])
	switch {
	case numbers == 0 && len(rows) > 1 && !overNumbers(rows):
		return overTexts(rows)
	case numbers == 0 || len(rows) == 1:
		return numbers == 0, false
	}
	if numbers < 2 || first < 0 || first > 1 && numbers == 2 {
		return false, false
	}
	if overNumbers(rows) {
		return true, false
	}
	if next, _ := counting(rows[1]); first > 1 || next == first {
		return false, false
	}
	once, all := comesOnce(rows), numbers == len(rows[0])
	return numbers > 9 || once, numbers == 2 && once || numbers > 2 && numbers < 10 && all
}

// comesOnce reports whether the first row has a text that no other has in its place.
func comesOnce(rows [][]string) bool {
	for i, name := range rows[0] {
		if hasText(name) && !looksNumeric(name) && !slices.ContainsFunc(rows[1:], func(row []string) bool { return i < len(row) && row[i] == name }) {
			return true
		}
	}
	return false
}

// overNumbers reports whether the first row has a text where most others have numbers.
func overNumbers(rows [][]string) bool {
	for i, name := range rows[0] {
		if looksNumeric(name) || missing(input.Trim(name)) {
			continue
		}
		n := 0
		for _, row := range rows[1:] {
			switch {
			case i >= len(row) || missing(input.Trim(row[i])):
			case looksNumeric(row[i]):
				n++
			default:
				n--
			}
		}
		if n > 0 {
			return true
		}
	}
	return false
}

// overTexts is isHeader for a table that may have no numbers: the names of columns come once, and
// some text below them again.
func overTexts(rows [][]string) (is, open bool) {
	if slices.ContainsFunc(rows, func(row []string) bool { return slices.ContainsFunc(row, looksNumeric) }) {
		return false, false
	}
	if slices.ContainsFunc(rows[0], isLabel) {
		return true, false
	}
	for i, name := range rows[0] {
		seen := make(map[string]bool)
		for _, row := range rows[1:] {
			if i >= len(row) || !hasText(row[i]) {
				continue
			}
			if row[i] == name {
				return false, false
			}
			is = is || seen[row[i]]
			seen[row[i]] = true
		}
	}
	return is, !is
}

// counting returns how many numbers a row has, and the first if each is one more than that
// before it; else -1.
func counting(row []string) (first float32, n int) {
	last := float32(0)
	for _, f := range row {
		if !looksNumeric(f) {
			continue
		}
		x, err := noCommas.number(f)
		if n++; n == 1 {
			first = x
		}
		if err != nil || n > 1 && x != last+1 {
			first = -1
		}
		last = x
	}
	return first, n
}
