package input

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// Duration parses a duration as users type it. Besides the syntax of time.ParseDuration it accepts
// spaces, spelled-out units, days and h:mm:ss: 90s, 1.5h, 2 min, 1 hour 30 minutes, 2d, 01:30:00.
// It rejects ambiguous input, such as 90 or 1:30, with an error that suggests what to write.
func Duration(s string) (time.Duration, error) {
	text := Trim(s)
	if d, err := time.ParseDuration(text); err == nil {
		return d, nil
	}
	if _, err := strconv.ParseFloat(text, 64); err == nil {
		return 0, fmt.Errorf("%q has no unit: write %ss for seconds or %sm for minutes", s, text, text)
	}
	if strings.Contains(text, ",") {
		_, _, err := number(s, "")
		return 0, err
	}
	if c := clock.FindStringSubmatch(text); c != nil {
		text = c[1] + "h" + c[2] + "m" + c[3] + "s"
	} else if strings.Count(text, ":") == 1 {
		return 0, fmt.Errorf("%q can be minutes or hours: write 1h30m, or 1m30s", s)
	}
	sign, text := cutSign(text)
	if text == "" {
		return 0, errDuration(s)
	}
	var sum time.Duration
	for text != "" {
		part := timePart.FindStringSubmatch(text)
		if part == nil {
			return 0, errDuration(s)
		}
		d, err := oneDuration(part[1], timeUnits[strings.ToLower(part[2])])
		if sum += d; err != nil || sum < 0 {
			return 0, errDuration(s)
		}
		text = text[len(part[0]):]
	}
	return sign * sum, nil
}

// timeUnits maps units of time as people write them to those of Go, and "d".
var timeUnits = map[string]string{
	"ns": "ns", "us": "us", "µs": "us", "μs": "us", "ms": "ms", "msec": "ms",
	"s": "s", "sec": "s", "secs": "s", "second": "s", "seconds": "s",
	"m": "m", "min": "m", "mins": "m", "minute": "m", "minutes": "m",
	"h": "h", "hr": "h", "hrs": "h", "hour": "h", "hours": "h",
	"d": "d", "day": "d", "days": "d",
}

var (
	timePart = regexp.MustCompile(`^[\s\p{Z}]*([0-9]+\.?[0-9]*|\.[0-9]+)[\s\p{Z}]*(\pL+)`)
	clock    = regexp.MustCompile(`^([0-9]+):([0-9]{2}):([0-9]{2})$`)
)

func errDuration(s string) error {
	return fmt.Errorf("%q is not a time such as 500ms, 90s, 2m or 1h30m", s)
}

func cutSign(s string) (time.Duration, string) {
	if rest, ok := strings.CutPrefix(s, "-"); ok {
		return -1, rest
	}
	return 1, strings.TrimPrefix(s, "+")
}

func oneDuration(number, unit string) (time.Duration, error) {
	if unit != "d" {
		return time.ParseDuration(number + unit)
	}
	days, err := strconv.ParseFloat(number, 64)
	if err != nil {
		return 0, err
	}
	return time.ParseDuration(strconv.FormatFloat(24*days, 'f', -1, 64) + "h")
}
