package data

import (
	"bytes"
	"encoding/csv"
	"errors"
	"fmt"
	"io"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"github.com/ringrun/ringrun/membership/input"
)

// CSV parsing. When a table is opened, sniffCSV detects from the first records the separator, any title
// lines, and whether there is a header. The second half of this file parses numbers as people and
// spreadsheets write them: with decimal commas, thousands separators, or marks for missing values.

// A dialect is the format of a CSV file.
type dialect struct {
	comma  rune
	fields int  // per record; 0 if unknown
	skip   int  // records before the first sample: titles and the header
	spaced bool // spaces precede opening quotes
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

// comment reports whether a record is a comment. A record with as many fields as a sample is not: it
// begins with a spreadsheet error such as #N/A, or is a header as numpy writes it.
func (c *csvRecords) comment(fields []string) bool {
	return c.fields > 0 && len(fields) != c.fields && (strings.HasPrefix(fields[0], "#") || strings.HasPrefix(fields[0], "%"))
}

// hasText reports whether a field is not blank. Spreadsheets write an empty row as blank fields.
func hasText(field string) bool { return field != "" && input.Trim(field) != "" }

const (
	dialectRecords = 50    // records from which the dialect is detected
	columnRecords  = 1_000 // records from which the columns and their types are detected
)

// sniffCSV detects the dialect of a file from its first bytes, and the names of its columns if it has a
// header. whole is true if head is the entire file. rows are the first samples.
func sniffCSV(head []byte, whole bool, like *Set) (d dialect, names []string, rows [][]string, err error) {
	head = bytes.TrimPrefix(head, bom)
	if d, names, rows = sniffARFF(head, whole); names != nil {
		if len(rows) > 0 && strings.HasPrefix(input.Trim(rows[0][0]), "{") {
			err = errors.New("its samples are sparse, {column value, …}: write all values, as Weka's filter SparseToNonSparse does")
		}
		return d, names, rows, err
	}
	best := -1.0
	for _, comma := range separators(head) {
		as := dialect{comma: comma, spaced: comma != '\t' && bytes.Contains(head, []byte(string(comma)+" \""))}
		all := firstRecords(head, whole, as, dialectRecords)
		if score := dialectScore(all); score > best {
			best, d, rows = score, as, all
		}
	}
	n := commonLen(rows)
	d.fields = n
	rows = firstRecords(head, whole, d, columnRecords)
	for len(rows) > 1 && (len(rows[0]) != n || isTitle(rows[0])) {
		if all := completeHeader(rows, n); all != nil {
			rows[0] = all
			break
		}
		rows, d.skip = rows[1:], d.skip+1
	}
	is, open := isHeader(rows)
	if like != nil {
		is, open = like.matchesHeader(rows, is), false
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

// sniffARFF parses an ARFF header, as Weka and OpenML write it: a line @attribute NAME TYPE per column,
// and @data above the samples. names is nil if there is no such header.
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
	return d, names, all[d.skip:min(d.skip+columnRecords, len(all))]
}

var (
	relation  = regexp.MustCompile(`(?i)^(%.*\s+|\s+)*@relation\s`)
	attribute = regexp.MustCompile(`(?i)^\s*@attribute\s+(?:'([^']*)'|"([^"]*)"|(\S+))\s`)
)

// matchesHeader reports whether the first row is a header, for a file that is opened Like s. It is if it
// has a column name of s. Otherwise the guess looks stands, except that a single row is a sample if all
// names in s are numbers.
func (s *Set) matchesHeader(rows [][]string, looks bool) bool {
	numbers := true
	for _, c := range append([]column{{name: s.label}}, s.columns...) {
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

// completeHeader returns n column names if the first row is a header with one name too few, or else nil.
// R omits the name of the row-name column, and other programs that of the column after a trailing comma.
func completeHeader(rows [][]string, n int) []string {
	names := rows[0]
	if n < 3 || len(names) != n-1 || len(rows[1]) != n || slices.ContainsFunc(names, looksNumeric) {
		return nil
	}
	if is, _ := isHeader(rows[1:]); is { // the first row is a title above the header
		return nil
	}
	if isEmpty(rows[1:], n-1) {
		return append(names, "")
	}
	return append([]string{""}, names...)
}

// isTitle reports whether a row has several fields, of which only one is not blank.
func isTitle(row []string) bool {
	return len(row) > 1 && len(slices.DeleteFunc(slices.Clone(row), func(f string) bool { return !hasText(f) })) == 1
}

// separators returns the candidates for the field separator. Excel may name it in a first line "sep=;".
func separators(head []byte) []rune {
	if rest, ok := bytes.CutPrefix(head, []byte("sep=")); ok && len(rest) > 1 && (rest[1] == '\n' || rest[1] == '\r') {
		return []rune{rune(rest[0])}
	}
	return []rune{',', ';', '\t', '|', ' '}
}

// firstRecords parses up to n records from the beginning of a file.
func firstRecords(head []byte, whole bool, as grammar, n int) (all [][]string) {
	for r := as.records(bytes.NewReader(bytes.TrimPrefix(head, bom)), true); len(all) < n; {
		fields, _, end, err := r.next()
		if err != nil || !whole && end >= int64(len(bytes.TrimPrefix(head, bom))) { // the last record may be truncated
			break
		}
		all = append(all, append([]string(nil), fields...))
	}
	return all
}

// dialectScore rates a candidate separator by the records that it yields: first by whether there are
// several columns, then by the share of numeric fields, then by the share of rows of equal length.
func dialectScore(all [][]string) float64 {
	n, numbers, fields := commonLen(all), 0, 0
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
		score++ // a single column suggests the wrong separator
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

// commonLen returns the most common number of fields per record.
func commonLen(all [][]string) (n int) {
	counts := make(map[int]int)
	for _, row := range all {
		counts[len(row)]++
		if counts[len(row)] > counts[n] {
			n = len(row)
		}
	}
	return n
}

// isHeader guesses whether the first row is a header. Typically a header has text above a numeric column,
// and no numbers except consecutive ones (0, 1, 2, …). open is true if the row may as well be a sample.
func isHeader(rows [][]string) (is, open bool) {
	if len(rows) == 0 {
		return false, false
	}
	first, numbers := consecutive(rows[0])
	switch {
	case numbers == 0 && len(rows) > 1 && !overNumbers(rows):
		return isTextHeader(rows)
	case numbers == 0 || len(rows) == 1:
		return numbers == 0, false
	}
	if numbers < 2 || first < 0 || first > 1 && numbers == 2 {
		return false, false
	}
	if overNumbers(rows) {
		return true, false
	}
	if next, _ := consecutive(rows[1]); first > 1 || next == first {
		return false, false
	}
	once, all := hasUniqueText(rows), numbers == len(rows[0])
	return numbers > 9 || once, numbers == 2 && once || numbers > 2 && numbers < 10 && all
}

// hasUniqueText reports whether the first row has a text that does not recur in its column.
func hasUniqueText(rows [][]string) bool {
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

// isTextHeader is isHeader for a table without numbers. The first row is a header if it has a usual label
// name, or if none of its texts recurs in its column while some text below it does.
func isTextHeader(rows [][]string) (is, open bool) {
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

// consecutive returns the first number in a row, or -1 unless its numbers ascend in steps of 1, and how
// many numbers the row has.
func consecutive(row []string) (first float32, n int) {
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

// A notation is the meaning of a comma in the numbers of a file.
type notation uint8

const (
	noCommas  notation = iota
	decimal            // 0,5 and 0.5 are both a half; 1.234,5 is 1234.5
	thousands          // 1,234.5 is 1234.5
)

var (
	errMissing = errors.New("no value")
	errText    = errors.New("no number")
	errHuge    = errors.New("no number that a float32 can hold")
)

// number parses a number in notation n; true and false are 1 and 0.
func (n notation) number(s string) (float32, error) {
	if x, ok := digits(s); ok {
		return x, nil
	}
	if s == "" {
		return 0, errMissing
	}
	if x, err := strconv.ParseFloat(s, 32); err == nil && x-x == 0 {
		return float32(x), nil
	}
	s = ungroup(input.Trim(s))
	switch {
	case n == decimal && strings.Contains(s, ","):
		s = strings.Replace(strings.ReplaceAll(s, ".", ""), ",", ".", 1)
	case n == thousands:
		s = strings.ReplaceAll(s, ",", "")
	}
	x, err := strconv.ParseFloat(strings.Replace(s, "\u2212", "-", 1), 32) // the Unicode minus sign
	switch {
	case errors.Is(err, strconv.ErrRange), err == nil && math.IsInf(x, 0):
		return 0, errHuge
	case missing(s):
		return 0, errMissing
	case strings.EqualFold(s, "true"):
		return 1, nil
	case strings.EqualFold(s, "false"):
		return 0, nil
	case err != nil:
		return 0, errText
	}
	return float32(x), nil
}

var spaced = regexp.MustCompile(`^[+-]?[0-9]{1,3}([\pZ'’][0-9]{3})+([.,][0-9]*)?$`)

// ungroup removes spaces and apostrophes between thousands.
func ungroup(s string) string {
	if !spaced.MatchString(s) {
		return s
	}
	return strings.Map(func(r rune) rune {
		if unicode.IsSpace(r) || r == '\'' || r == '’' {
			return -1
		}
		return r
	}, s)
}

// digits is the fast path for the most common fields: unsigned integers of up to 7 digits.
func digits(s string) (float32, bool) {
	if len(s) == 0 || len(s) > 7 {
		return 0, false
	}
	n := 0
	for i := range len(s) {
		d := s[i] - '0'
		if d > 9 {
			return 0, false
		}
		n = n*10 + int(d)
	}
	return float32(n), true
}

// isText reports whether s can be a category. Dates, prices, percentages and nested JSON cannot: as
// categories they would be useless, so the user has to decide how to treat them.
func isText(s string) bool {
	s = input.Trim(s)
	if looksNumeric(strings.Trim(s, "$€£¥% ")) || date.MatchString(s) {
		return false
	}
	return !(strings.HasPrefix(s, "{") && strings.HasSuffix(s, "}") || strings.HasPrefix(s, "[") && strings.HasSuffix(s, "]"))
}

var date = regexp.MustCompile(`^([0-9]{4}[-/.][0-9]{1,2}[-/.][0-9]{1,2}|[0-9]{1,2}[-/.][0-9]{1,2}[-/.]([0-9]{2}|[0-9]{4}))\b`)

// missing reports whether s is a common mark for a missing value.
func missing(s string) bool {
	switch strings.ToLower(s) {
	case "", "?", "-", "na", "n/a", "#n/a", "<na>", "nan", "nat", "null", "none", "nil", `\n`:
		return true
	}
	return false
}

// missingText is like missing for a text column, in which "none" and "nil" are valid categories.
func missingText(s string) bool {
	return missing(s) && !strings.EqualFold(s, "none") && !strings.EqualFold(s, "nil")
}

var (
	grouped  = regexp.MustCompile(`^[+-]?[0-9]{1,3}(,[0-9]{3}){2,}$|^[+-]?[0-9]{1,3}(,[0-9]{3})+\.[0-9]*$`)
	fraction = regexp.MustCompile(`^[+-]?([0-9]{1,3}(\.[0-9]{3})+|[0-9]+),[0-9]+([eE][+-]?[0-9]+)?$|^[+-]?,[0-9]+$`)
	dotted   = regexp.MustCompile(`^[+-]?[1-9][0-9]{0,2}(\.[0-9]{3})+$`) // points that may separate thousands
	either   = regexp.MustCompile(`^[+-]?[1-9][0-9]{0,2},[0-9]{3}$`)
)

// notationOf returns the meaning of the comma in s. open is true if it is ambiguous, as in 1,234.
func notationOf(s string) (n notation, open bool) {
	switch s = ungroup(s); {
	case either.MatchString(s):
		return decimal, true
	case fraction.MatchString(s):
		return decimal, false
	case grouped.MatchString(s):
		return thousands, false
	}
	return noCommas, false
}
