package data

import (
	"errors"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/ringrun/ringrun/membership/input"
)

// A number is a field of a table as people and spreadsheets write it: -1.5, 1.234,5, 1 234, $5, 74 bhp, true.
type number struct {
	x     float64
	unit  string
	sign  byte // the decimal sign that it has or implies: '.', ',' or 0
	doubt bool // that sign may as well separate thousands, as in 1,234
}

var (
	errMissing = errors.New("no value")
	errText    = errors.New("which is not a number")
	errHuge    = errors.New("which is not a number that a float32 can hold")
)

// parseNumber parses a field. A doubtful sign separates thousands if decimal is the other one.
func parseNumber(s string, decimal byte) (n number, err error) {
	if err := n.parse(s); err != nil {
		return number{}, err
	}
	if n.doubt && decimal != 0 && n.sign != decimal {
		n.x = math.Round(n.x * 1000)
	}
	return n, nil
}

// parsePlain is the fast path: up to 15 digits, which a float64 holds exactly, a minus and a decimal sign.
func (n *number) parsePlain(s string) bool {
	s, negative := strings.CutPrefix(s, "-")
	if len(s) == 0 || len(s) > 15 {
		return false
	}
	digits, at := int64(0), 0
	for i := range len(s) {
		switch c := s[i]; {
		case c-'0' <= 9:
			digits = digits*10 + int64(c-'0')
		case (c == '.' || c == ',') && at == 0 && i > 0 && i < len(s)-1:
			at = i
		default:
			return false
		}
	}
	if n.x = float64(digits); at > 0 {
		n.x /= math.Pow10(len(s) - at - 1)
		n.sign, n.doubt = s[at], len(s)-at == 4 && at <= 3 && s[0] != '0'
	}
	if negative {
		n.x = -n.x
	}
	return true
}

// numberForm matches a sign and a currency in either order, digits that may be grouped, a fraction, an exponent
// and a unit. Letters are a unit behind a blank; without one only the usual ones are, since 4WD and 10th are names.
var numberForm = regexp.MustCompile(`^([-+−]?)(\p{Sc}?)\pZ?([-−]?)` +
	`(\d*|[1-9]\d{0,2}(?:(?:,\d{3})+|(?:\.\d{3})+|(?:[\pZ'’]\d{3})+))([.,]\d+)?([eE][-+]?\d+)?` +
	`(|\pZ?[%‰°℃\p{Sc}][CF]?|\pZ\pL[\pL\d/.²³]*|[kcm]?m|[km]?g|ml|ms|min|kr|kWh?|[kKMGT]B|[kMG]?Hz)$`)

func (n *number) parse(s string) error {
	if n.parsePlain(s) {
		return nil
	}
	switch s = input.Trim(s); {
	case n.parsePlain(strings.TrimPrefix(s, "+")):
		return nil
	case missing(s):
		return errMissing
	case strings.EqualFold(s, "true"):
		n.x = 1
		return nil
	case strings.EqualFold(s, "false"):
		return nil
	}
	x, err := strconv.ParseFloat(s, 64)
	if err != nil || strings.ContainsAny(s, "xX_") {
		return n.parseWritten(s)
	}
	if strings.Contains(s, ".") {
		n.sign = '.'
	}
	if math.Float64bits(x)<<35 == 1<<63 && x != math.Trunc(x) { // halfway between two float32: the digits decide
		near, _ := strconv.ParseFloat(s, 32)
		x = math.Nextafter(x, near)
	}
	return n.set(x)
}

// parseWritten parses the forms that only numberForm knows.
func (n *number) parseWritten(s string) error {
	m := numberForm.FindStringSubmatch(s)
	if m == nil || m[4] == "" && (m[5] == "" || m[2] != "" && m[5][0] == ',') { // "€,12" is a unit and a separator
		return errText
	}
	minus, whole, fraction, exponent := strings.Trim(m[1]+m[3], "+"), m[4], m[5], m[6]
	n.unit = input.Trim(m[2] + m[7])
	if fraction != "" {
		n.sign, fraction = fraction[0], "."+fraction[1:]
		n.doubt = len(fraction) == 4 && len(whole) <= 3 && whole >= "1" && exponent == ""
	}
	if i := strings.IndexAny(whole, ".,"); i >= 0 {
		if whole[i] == n.sign {
			return errText
		}
		n.sign = otherSign(whole[i])
	}
	whole = strings.Join(strings.FieldsFunc(whole, func(r rune) bool { return r < '0' || r > '9' }), "")
	x, _ := strconv.ParseFloat(whole+fraction+exponent, 64) // infinite if out of range
	if minus != "" {
		x = -x
	}
	return n.set(x)
}

func (n *number) set(x float64) error {
	if n.x = x; !(math.Abs(x) < math.MaxFloat32+0x1p103) { // what is less rounds to a finite float32
		return errHuge
	}
	return nil
}

func (n number) whole() bool { return n.x == math.Trunc(n.x) }

func allWhole(all []number) bool {
	return !slices.ContainsFunc(all, func(n number) bool { return !n.whole() })
}

func isNumber(s string) bool {
	_, err := parseNumber(s, 0)
	return err == nil
}

// missing reports whether a field is a common mark for a missing number.
func missing(s string) bool {
	if s = input.Trim(s); len(s) > 4 {
		return false
	}
	switch strings.ToLower(s) {
	case "", "?", "-", "na", "n/a", "#n/a", "<na>", "nan", "nat", "null", "none", "nil", `\n`, ".", "..", "--", "–", "—":
		return true
	}
	return false
}

// missingText is like missing for a text column, in which some of the marks are valid categories.
func missingText(s string) bool {
	return missing(s) && !slices.Contains([]string{"none", "nil", ".", "..", "--", "–", "—"}, strings.ToLower(input.Trim(s)))
}

// noCategory matches dates, times of day, nested JSON and the errors of spreadsheets.
var noCategory = regexp.MustCompile(`(?s)^(\d{4}[-/.]\d\d?[-/.]\d\d?|\d\d?[-/.]\d\d?[-/.]\d\d(\d\d)?|\d\d?[- ]\pL{3}[- ]\d\d(\d\d)?|\pL{3,9} \d\d?,? \d{4})(\b|T)` +
	`|^\d+:\d\d(:\d\d([.,]\d+)?)?( ?[AaPp][Mm])?$|^(\{.*\}|\[.*\]|#[A-Z/0]+[!?])$`)

// hasTexts reports whether a column has categories: half of its values are texts, or more than 10 different ones.
// Fewer are typos among numbers. Dates and numbers in disguise, such as ="5.1", count as numbers, so that they are
// refused. Numbers with words count as texts if no word has two numbers, as in "1 low", "2 high".
func hasTexts(values []string) bool {
	given, texts, different := 0, 0, make(map[string]bool)
	units, codes := make(map[string]float64), true
	for _, s := range values {
		n, err := parseNumber(s, 0)
		if errors.Is(err, errMissing) {
			continue
		}
		if given++; err == nil && codes {
			x, seen := units[n.unit]
			units[n.unit], codes = n.x, n.unit != "" && (!seen || x == n.x)
		}
		if errors.Is(err, errText) && !isNumber(strings.Trim(s, `="'() `)) && !noCategory.MatchString(plainSpaces(input.Trim(s))) {
			texts, different[s] = texts+1, true
		}
	}
	return texts > 0 && 2*texts >= given || len(different) > fewTexts || codes && len(units) > 1
}

// numbersIn returns those of some fields that are numbers.
func numbersIn(fields []string) (all []number) {
	for _, s := range fields {
		if n, err := parseNumber(s, 0); err == nil {
			all = append(all, n)
		}
	}
	return all
}
