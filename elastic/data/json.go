package data

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"strings"

	"github.com/tidwall/gjson"
)

// objects is the syntax of a table in JSON: an object or an array for each sample, a line each or all in an array.
// It flattens a record into fields: one for each element of an array of numbers, and one for any other value.
type objects struct {
	between string // what may stand between records
	arrays  bool   // they are arrays
	keys    []*key
	byName  map[string]*key
	width   int // fields of an object; 0 while the keys are being collected
}

// A key is a key of the objects.
type key struct {
	name     string
	at, size int    // of its fields; size is 0 while all values have been null
	array    bool   // its value is an array of numbers
	example  string // its first value
}

var (
	jsonStart = regexp.MustCompile(`^\s*(\[\s*)?(\{|\[\s*(?:["\[{\]]|[-+.\w]+\s*,))`) // but not [cm] or [0-10]
	errCutOff = errors.New("a bracket is left open: is the file cut off?")
	errFrame  = errors.New(`all of it is one object: expected one for each sample, a line each or in an array; pandas writes them with to_json(NAME, orient="records", lines=True)`)
)

// openJSON collects the keys of the first records, or of all, and returns the first samples.
func (t *table) openJSON(start [][]byte, all, like bool) ([]record, error) {
	j, listed := &objects{between: " \t\r\n,", arrays: start[2][0] == '[', byName: make(map[string]*key)}, len(start[1]) > 0
	if listed && j.arrays {
		j.between += "]"
	} else if listed { // arrays of objects may follow each other
		j.between += "]["
	}
	t.syntax, t.begin = j, t.begin+int64(len(start[0])-len(start[2]))
	t.say("JSON")
	if tail := strings.TrimSpace(string(t.bytes(max(t.end-512, 0), 512))); listed && !strings.HasSuffix(tail, "]") {
		return nil, errCutOff
	}
	rows := t.firstRows(j, t.begin)
	if j.arrays && len(rows) > 0 {
		t.fields = len(rows[0].fields)
		return rows, nil
	}
	if all {
		if err := t.records(j, t.begin, t.end, func(r record) error { return t.errorAt(r.at, r.err) }); err != nil {
			return nil, err
		}
	}
	nested := 0 // arrays, and twice the objects: one record with two is a table by columns
	for _, k := range j.keys {
		k.at, k.size = len(t.names), max(k.size, 1)
		for i := range k.size {
			if t.names = append(t.names, k.name); k.array {
				t.names[k.at+i] = fmt.Sprintf("%s[%d]", k.name, i)
			}
		}
		if strings.HasPrefix(strings.TrimLeft(k.example, "[ \t\r\n"), "{") {
			nested += 2
		} else if strings.HasPrefix(k.example, "[") {
			nested++
		}
	}
	j.width, t.fields = len(t.names), len(t.names)
	if rows = t.firstRows(j, t.begin); len(rows) == 1 && !listed && !like && nested > 1 {
		return nil, errFrame
	}
	for _, k := range j.keys { // the type of a key that comes late
		if !k.array && len(rows) > 0 && len(rows[0].fields) == j.width && rows[0].fields[k.at] == "" {
			rows[0].fields[k.at] = k.example
		}
	}
	return rows, nil
}

func (j *objects) cut(fields []string, text string) (_ []string, n int, err error) {
	if n := len(text) - len(strings.TrimLeft(text, j.between)); n > 0 {
		return fields, n, nil
	}
	value := gjson.Get(text, "..0")
	n = max(len(value.Raw), 1)
	switch {
	case n == len(text) && text[n-1] != '}' && text[n-1] != ']': // mostly the end of the buffer
		return fields, n, errCutOff
	case n <= 1<<18 && !gjson.Valid(text[:n]), n > 1<<18 && !json.Valid([]byte(text[:n])): // gjson recurses for each bracket
		return nil, n, syntaxError(text[:max(n, min(len(text), 1<<10))])
	case j.arrays && value.IsArray():
		value.ForEach(func(_, v gjson.Result) bool { fields, _ = flatten(fields, v); return true })
		return fields, n, nil
	case j.arrays || !value.IsObject():
		return nil, n, fmt.Errorf("%.20s has a different JSON type than the first record: records must be all objects or all arrays", value.Raw)
	}
	fields = append(fields, make([]string, j.width)...) // absent values are empty
	value.ForEach(func(name, v gjson.Result) bool {
		all, array := flatten(fields, v)
		k, value := j.byName[name.Str], all[j.width:]
		if k == nil && j.width == 0 {
			k = &key{name: strings.Clone(name.Str)}
			j.keys, j.byName[k.name] = append(j.keys, k), k
		}
		switch fields = all[:j.width]; {
		case k == nil:
			err = fmt.Errorf("the key %s does not occur in the first records", name.Raw)
		case v.Type == gjson.Null:
		case j.width == 0 && k.size == 0:
			k.size, k.array, k.example = len(value), array, strings.Clone(v.String())
		case j.width == 0:
		case len(value) != k.size:
			err = fmt.Errorf("%s has %d numbers here, but %d in the first lines", k.name, len(value), k.size)
		default:
			copy(fields[k.at:], value)
		}
		return err == nil
	})
	return fields, n, err
}

// flatten appends the fields of a value, and reports whether it is an array of numbers, which may be nested.
func flatten(fields []string, v gjson.Result) (_ []string, array bool) {
	if v.Type == gjson.String {
		return append(fields, v.Str), false
	}
	if !v.IsArray() || strings.Contains(v.Raw, `"`) || strings.Contains(v.Raw, "{") {
		return append(fields, v.Raw), false
	}
	for text, from, i := v.Raw, 0, 0; i < len(text); i++ {
		if c := text[i]; c == ',' || c <= ' ' || c == '[' || c == ']' {
			if from < i {
				fields = append(fields, text[from:i])
			}
			from = i + 1
		}
	}
	return fields, true
}

func syntaxError(text string) error {
	err := cmp.Or(json.NewDecoder(strings.NewReader(text)).Decode(new(any)), errors.New("invalid JSON"))
	if strings.Contains(err.Error(), "'N' looking for") {
		return fmt.Errorf("%w: JSON has no NaN; write null instead", err)
	}
	return err
}
