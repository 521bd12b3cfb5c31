package rules1

import (
	"errors"
	"math"
	"regexp"
	"strconv"
	"strings"
	"unicode"

	"github.com/ringrun/ringrun/membership/input"
)

// A notation is what a comma means in the numbers of a file.
type notation uint8

const (
	noCommas  notation = iota
	decimal            // 0,5 is a half; 1.234,5 is more than a thousand, and 0.5 a half, too
	thousands          // 1,234.5 is more than a thousand
)

var (
	errMissing = errors.New("no value")
	errText    = errors.New("no number")
	errHuge    = errors.New("no number that a float32 can hold")
)

// number reads what people and programs write for a number.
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
	x, err := strconv.ParseFloat(strings.Replace(s, "\u2212", "-", 1), 32) // a minus as it is printed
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

// digits reads short whole numbers, which most files are full of.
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

// isText reports whether s names something. Dates, prices, shares and what JSON nests do not:
// as names they would teach nothing, so somebody has to say what they are.
func isText(s string) bool {
	s = input.Trim(s)
	if looksNumeric(strings.Trim(s, "$€£¥% ")) || date.MatchString(s) {
		return false
	}
	return !(strings.HasPrefix(s, "{") && strings.HasSuffix(s, "}") || strings.HasPrefix(s, "[") && strings.HasSuffix(s, "]"))
}

var date = regexp.MustCompile(`^([0-9]{4}[-/.][0-9]{1,2}[-/.][0-9]{1,2}|[0-9]{1,2}[-/.][0-9]{1,2}[-/.]([0-9]{2}|[0-9]{4}))\b`)

// missing reports whether s is what programs write for a value that is not there.
func missing(s string) bool {
	switch strings.ToLower(s) {
	case "", "?", "-", "na", "n/a", "#n/a", "<na>", "nan", "nat", "null", "none", "nil", `\n`:
		return true
	}
	return false
}

// noText is missing for a column of texts, of which none may be one.
func noText(s string) bool {
	return missing(s) && !strings.EqualFold(s, "none") && !strings.EqualFold(s, "nil")
}

var (
	grouped  = regexp.MustCompile(`^[+-]?[0-9]{1,3}(,[0-9]{3}){2,}$|^[+-]?[0-9]{1,3}(,[0-9]{3})+\.[0-9]*$`)
	fraction = regexp.MustCompile(`^[+-]?([0-9]{1,3}(\.[0-9]{3})+|[0-9]+),[0-9]+([eE][+-]?[0-9]+)?$|^[+-]?,[0-9]+$`)
	dotted   = regexp.MustCompile(`^[+-]?[1-9][0-9]{0,2}(\.[0-9]{3})+$`) // beside decimal commas it may be a thousand
	either   = regexp.MustCompile(`^[+-]?[1-9][0-9]{0,2},[0-9]{3}$`)
)

// notationOf says what the comma in s means. open is true if it may mean either.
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
