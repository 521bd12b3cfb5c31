package runs

import (
	"encoding/json"
	"strconv"
)

// An eventLine is the JSON text of one event of a timeline. Each method appends some literal text, and then a value.
// A run has tens of thousands of events per second, for which package fmt would take much CPU time from training.
type eventLine []byte

func (l *eventLine) literal(text string) { *l = append(*l, text...) }

func (l *eventLine) number(before string, n uint64) {
	*l = strconv.AppendUint(append(*l, before...), n, 10)
}

// micros appends nanoseconds as microseconds, and a negative time as 0.
func (l *eventLine) micros(before string, nanoseconds int64) {
	n := uint64(max(nanoseconds, 0))
	l.number(before, n/1000)
	*l = append(*l, '.', '0'+byte(n/100%10), '0'+byte(n/10%10), '0'+byte(n%10))
}

func (l *eventLine) quoted(before, text string) {
	l.literal(before)
	if needsEscape(text) {
		escaped, _ := json.Marshal(text) // of a string, which cannot fail
		*l = append(*l, escaped...)
		return
	}

	*l = append(*l, '"')
	*l = append(*l, text...)
	*l = append(*l, '"')
}

func needsEscape(text string) bool {
	for _, c := range []byte(text) {
		if c < ' ' || c > '~' || c == '"' || c == '\\' {
			return true
		}
	}
	return false
}
