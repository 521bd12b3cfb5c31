package rules1

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
)

// A layout says which fields the values of JSON have: those of the first ones.
type layout struct {
	listed bool  // all values stand in one array
	keys   []key // of objects; none: values are arrays
}

// A key has a field for each number of its value.
type key struct {
	name  string
	size  int // 0: so far it had none
	array bool
}

// sniffJSON reports whether a text is JSON, and finds its layout and the names of its fields.
func sniffJSON(head []byte) (l *layout, names []string, is bool, err error) {
	head = bytes.TrimSpace(bytes.TrimPrefix(head, mark))
	if len(head) == 0 || head[0] != '{' && head[0] != '[' {
		return nil, nil, false, nil
	}
	l = &layout{}
	d := json.NewDecoder(bytes.NewReader(head))
	if rest := bytes.TrimSpace(head[1:]); head[0] == '[' && len(rest) > 0 && (rest[0] == '{' || rest[0] == '[') {
		l.listed, head = true, rest
		_, _ = d.Token() // the bracket
	}
	if head[0] == '[' {
		return l, nil, true, nil
	}
	if !l.listed && isFrame(head) {
		return nil, nil, true, errFrame
	}
	places := make(map[string]int)
	for n := 0; n < known && d.More(); n++ {
		keys, err := keysOf(d)
		if err != nil && n == 0 {
			return nil, nil, true, fmt.Errorf("the first object: %w", explainNaN(err))
		}
		if err != nil { // wrong, or cut off here
			break
		}
		l.add(keys, places)
	}
	return l, l.names(), true, nil
}

var errFrame = errors.New(`all of it is one object: want one for each sample, a line each or in an array; pandas writes them with to_json(NAME, orient="records", lines=True)`)

// isFrame reports whether a text is one object that has columns, and not a sample: all its values are
// objects, or arrays of one length, or the only one has the samples.
func isFrame(text []byte) bool {
	var all map[string]json.RawMessage
	if json.Unmarshal(text, &all) != nil { // there are several, or it is cut off here
		return false
	}
	objects, lengths := 0, make(map[int]bool)
	for _, value := range all {
		var list []json.RawMessage
		switch {
		case value[0] == '{':
			objects++
		case json.Unmarshal(value, &list) != nil:
			return false
		case len(list) > 0 && list[0][0] == '{':
			return true
		default:
			lengths[len(list)] = true
		}
	}
	return objects > 0 && objects == len(all) || len(all) > 1 && objects == 0 && len(lengths) == 1
}

// keysOf reads the next object.
func keysOf(d *json.Decoder) (keys []key, err error) {
	if open, err := d.Token(); err != nil || open != json.Delim('{') {
		return nil, errors.Join(err, errors.New("want an object"))
	}
	for d.More() {
		name, err := d.Token()
		var value json.RawMessage
		if err == nil {
			err = d.Decode(&value)
		}
		if err != nil {
			return nil, err
		}
		k := key{name: name.(string), array: value[0] == '['}
		if string(value) != "null" {
			k.size = len(fieldsOf(nil, value))
		}
		keys = append(keys, k)
	}
	_, err = d.Token()
	return keys, err
}

// add adds the keys of one more object to those in their places.
func (l *layout) add(keys []key, places map[string]int) {
	for _, k := range keys {
		i, seen := places[k.name]
		switch {
		case !seen:
			places[k.name] = len(l.keys)
			l.keys = append(l.keys, k)
		case l.keys[i].size == 0:
			l.keys[i] = k
		}
	}
}

func (l *layout) names() (names []string) {
	for i := range l.keys {
		k := &l.keys[i]
		if !k.array {
			k.size = 1
			names = append(names, k.name)
		}
		for j := 0; k.array && j < k.size; j++ {
			names = append(names, fmt.Sprintf("%s[%d]", k.name, j))
		}
	}
	return names
}

// fieldsOf appends the numbers of a value: one, or those of an array in arrays. A text is a
// field, too.
func fieldsOf(fields []string, value json.RawMessage) []string {
	switch text := string(value); {
	case value[0] == '"':
		_ = json.Unmarshal(value, &text) // it has been read as JSON
		return append(fields, text)
	case value[0] == '[' && !strings.ContainsAny(text, `"{`):
		return append(fields, strings.FieldsFunc(text, func(r rune) bool { return strings.ContainsRune("[], \t\r\n", r) })...)
	default:
		return append(fields, text)
	}
}

func (l *layout) records(r io.Reader, whole bool) records {
	return &jsonRecords{layout: l, Decoder: json.NewDecoder(r), open: whole && l.listed}
}

type jsonRecords struct {
	*layout
	*json.Decoder
	open   bool // the bracket before the first value comes next
	closes bool // one comes after the last
	fields []string
}

func (j *jsonRecords) next() (fields []string, from, to int64, err error) {
	if j.open {
		if _, err := j.Token(); err != nil {
			return nil, 0, 0, err
		}
		j.open, j.closes = false, true
	}
	if j.closes && !j.More() {
		return nil, 0, j.InputOffset(), io.EOF
	}
	var value json.RawMessage
	if err = j.Decode(&value); err == nil {
		err = j.flatten(value)
	}
	to = j.InputOffset()
	if wrong := (*json.SyntaxError)(nil); errors.As(err, &wrong) {
		to = wrong.Offset
	}
	return j.fields, to - int64(len(value)), to, explainNaN(err)
}

func explainNaN(err error) error {
	if err != nil && strings.Contains(err.Error(), "'N' looking for") {
		return fmt.Errorf("%w: for the NaN of Python write null", err)
	}
	return err
}

// flatten puts the fields of a value in the order of the layout.
func (j *jsonRecords) flatten(value json.RawMessage) error {
	j.fields = j.fields[:0]
	if len(j.keys) == 0 {
		var all []json.RawMessage
		if err := json.Unmarshal(value, &all); err != nil {
			return fmt.Errorf("want an array, as the first one: %w", err)
		}
		for _, v := range all {
			j.fields = fieldsOf(j.fields, v)
		}
		return nil
	}
	all := make(map[string]json.RawMessage, len(j.keys))
	if err := json.Unmarshal(value, &all); err != nil {
		return fmt.Errorf("want an object, as the first one: %w", err)
	}
	for _, k := range j.keys {
		n := len(j.fields)
		if v, ok := all[k.name]; ok && string(v) != "null" {
			j.fields = fieldsOf(j.fields, v)
		} else {
			j.fields = append(j.fields, make([]string, k.size)...)
		}
		if got := len(j.fields) - n; got != k.size {
			return fmt.Errorf("%s has %d numbers, and %d in the first lines", k.name, got, k.size)
		}
	}
	return nil
}
