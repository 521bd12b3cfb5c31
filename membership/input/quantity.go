package input

import (
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"
)

// Parsers for the numbers with units that users type in flags and files. They reject ambiguous
// input, such as a comma or an unclear b for bits or bytes, with an error that suggests what to write.

// Size parses a number of bytes: 4, 64K, 1.5 MB, 1GiB. K is 1024 in all of them.
func Size(s string) (int, error) {
	const want = "a size in bytes, such as 4, 64K, 1.5MB or 1GiB"
	x, u, err := quantity(s, want)
	switch {
	case err != nil:
		return 0, err
	case u.bits() && !u.lowerCase():
		return 0, fmt.Errorf("%q is a number of bits: write %s for bytes", s, u.format(x, "B"))
	case u.perSecond != "":
		return 0, fmt.Errorf("%q is a rate, expected %s", s, want)
	}
	x *= math.Pow(1024, u.power())
	if x > min(MaxSize, math.MaxInt) || x != math.Trunc(x) {
		return 0, fmt.Errorf("%q is not %s, of at most 1024G", s, want)
	}
	return int(x), nil
}

const (
	// MaxSize is the largest Size, in bytes.
	MaxSize = 1 << 40

	// MaxCount is the largest Count.
	MaxCount = 1e13

	// MaxRate is the largest Rate, in bytes a second.
	MaxRate = 1e15
)

// Rate parses a bandwidth, and returns bytes per second: 10Gbit, 10Gb/s and 10Gbps are ten gigabits;
// 10GB, 10GB/s and 10GBps are gigabytes. K is 1000, and Ki 1024. It also reports whether s is in bits.
func Rate(s string) (bytes float64, bits bool, err error) {
	const want = "a bandwidth such as 100Mbit, 1Gbit or 118MB"
	x, u, err := quantity(s, want)
	if err != nil {
		return 0, false, err
	}
	loud := strings.HasPrefix(u.perSecond, "P") // as in GBPS
	switch {
	case u.noun == "", u.noun == "b" && u.lowerCase() && !strings.EqualFold(u.perSecond, "ps"), u.noun == "B" && loud:
		return 0, false, fmt.Errorf("%q: bits or bytes? Write %s or %s", s, u.format(x, "bit"), u.format(x, "B"))
	case u.binary != "":
		x *= math.Pow(1024, u.power())
	default:
		x *= math.Pow(1000, u.power())
	}
	if u.bits() {
		x /= 8
	}
	if x < 1 || x > MaxRate {
		return 0, false, fmt.Errorf("%q is not %s", s, want)
	}
	return x, u.bits(), nil
}

// Count parses a count, such as 25M or 7B parameters; K is 1000.
func Count(s string) (int, error) {
	const want = "a number such as 25M"
	x, name, err := number(s, want)
	if err != nil {
		return 0, err
	}
	power, ok := map[string]float64{"": 0, "K": 1, "M": 2, "G": 3, "B": 3, "T": 4}[strings.ToUpper(name)]
	if x *= math.Pow(1000, power); !ok || x < 1 || x > min(MaxCount, math.MaxInt) {
		return 0, fmt.Errorf("%q is not %s", s, want)
	}
	return int(math.Round(x)), nil
}

// Int parses a decimal integer; leading zeros do not make it octal.
func Int(s string) (int, error) {
	n, err := strconv.Atoi(Trim(s))
	if err != nil {
		return 0, fmt.Errorf("%q is not a whole number", s)
	}
	return n, nil
}

// Share parses a fraction or factor: 0.08, or 8%.
func Share(s string) (float64, error) {
	const want = "a number such as 0.08 or 8%"
	x, unit, err := number(s, want)
	switch {
	case err != nil:
		return 0, err
	case unit == "%":
		return x / 100, nil
	case unit != "":
		return 0, fmt.Errorf("%q is not %s", s, want)
	}
	return x, nil
}

var numberForm = regexp.MustCompile(`^\+?((?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:[eE][+-]?[0-9]+)?)([^0-9.]*)$`)

// number splits "1.5 GB" into its number and its unit. want describes valid input, for the error.
func number(s, want string) (float64, string, error) {
	if strings.Contains(s, ",") {
		return 0, "", fmt.Errorf("%q has a comma, which can mean two things: write 1.5 for one and a half, and 1500 for fifteen hundred", s)
	}
	if m := numberForm.FindStringSubmatch(Trim(s)); m != nil {
		if x, err := strconv.ParseFloat(m[1], 64); err == nil {
			return x, Trim(m[2]), nil
		}
	}
	return 0, "", fmt.Errorf("%q is not %s", s, want)
}

// A unit is a unit of data, split into its parts as they were written: G, i, B, /s.
type unit struct{ prefix, binary, noun, perSecond string }

var unitForm = regexp.MustCompile(`^((?i:kilo|mega|giga|tera|[kmgt])?)([iI]?)((?i:bits?|bytes?|b)?)((?i: ?/ ?s(?:ec(?:ond)?)?|ps| per second)?)$`)

// quantity parses a number and a unit of data.
func quantity(s, want string) (float64, unit, error) {
	x, name, err := number(s, want)
	if err != nil {
		return 0, unit{}, err
	}
	m := unitForm.FindStringSubmatch(name)
	if m == nil || m[1] == "" && m[2] != "" {
		return 0, unit{}, fmt.Errorf("%q is not %s", s, want)
	}
	return x, unit{m[1], m[2], m[3], m[4]}, nil
}

// power returns the exponent of 1000, or 1024, that the prefix stands for.
func (u unit) power() float64 {
	if u.prefix == "" {
		return 0
	}
	return float64(1 + strings.Index("KMGT", strings.ToUpper(u.prefix[:1])))
}

func (u unit) bits() bool {
	return u.noun == "b" || strings.HasPrefix(strings.ToLower(u.noun), "bit")
}

// lowerCase reports whether the unit is written like "mb", where b may mean bits or bytes.
func (u unit) lowerCase() bool {
	return u.noun == "b" && u.prefix == strings.ToLower(u.prefix)
}

// format formats x with the unit's prefix and another noun, for a suggestion in an error.
func (u unit) format(x float64, noun string) string {
	prefix := u.prefix
	if prefix != "" {
		prefix = strings.ToUpper(prefix[:1])
	}
	return strconv.FormatFloat(x, 'g', -1, 64) + prefix + u.binary + noun
}
