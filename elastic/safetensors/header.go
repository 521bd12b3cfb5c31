package safetensors

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"
)

// A header is the JSON at the beginning of a file, which gives the type, shape and byte range of each
// tensor. Write calls encode; Open calls parseHeader, which validates it as untrusted input.
type header struct {
	metadata map[string]string
	entries  []entry // in the order of the data
}

// An entry is a tensor and its byte range in the data, the part of the file after the header.
type entry struct {
	Tensor
	begin, end int64
}

// metadataKey is the only key of the header that does not name a tensor.
const metadataKey = "__metadata__"

// encode returns the length prefix and the header, padded with spaces to a multiple of eight bytes.
func (h header) encode() ([]byte, error) {
	out := append(make([]byte, 8), '{')
	if len(h.metadata) > 0 {
		out = appendJSON(append(appendJSON(out, metadataKey), ':'), h.metadata)
	}
	for _, e := range h.entries {
		if out[len(out)-1] != '{' {
			out = append(out, ',')
		}
		out = appendJSON(append(appendJSON(out, e.Name), ':'), struct {
			Type    Type     `json:"dtype"`
			Shape   []int    `json:"shape"`
			Offsets [2]int64 `json:"data_offsets"`
		}{e.Type, append([]int{}, e.Shape...), [2]int64{e.begin, e.end}})
	}
	out = append(out, '}')
	for len(out)%8 != 0 {
		out = append(out, ' ')
	}
	if len(out)-8 > MaxHeader {
		return nil, fmt.Errorf("the header would have %d bytes, but the limit is %d: use fewer tensors or shorter names", len(out)-8, MaxHeader)
	}
	binary.LittleEndian.PutUint64(out, uint64(len(out)-8))
	return out, nil
}

// appendJSON appends x as JSON, without escaping < and &.
func appendJSON(b []byte, x any) []byte {
	w := bytes.NewBuffer(b)
	e := json.NewEncoder(w)
	e.SetEscapeHTML(false)
	if err := e.Encode(x); err != nil {
		panic(fmt.Sprintf("safetensors: %+v: %v", x, err)) // cannot happen: x has only strings and numbers
	}
	return bytes.TrimSuffix(w.Bytes(), []byte("\n"))
}

// parseHeader parses and validates the header b of a file whose tensors take data bytes.
func parseHeader(b []byte, data int64) (h header, err error) {
	if !utf8.Valid(b) {
		return h, errors.New("its header is not UTF-8")
	}
	if len(b) == 0 || b[0] != '{' {
		return h, fmt.Errorf("its header begins with %.10q, expected {", b)
	}
	s := newScanner(b)
	err = s.object("its header", func(name string) (err error) {
		if name == metadataKey {
			h.metadata, err = s.texts()
			return err
		}
		e, err := s.entry(name)
		h.entries = append(h.entries, e)
		return err
	})
	if err == nil {
		err = s.end()
	}
	if err != nil {
		return h, err
	}
	slices.SortFunc(h.entries, func(a, b entry) int { return cmp.Or(cmp.Compare(a.begin, b.begin), cmp.Compare(a.end, b.end)) })
	return h, h.checkLayout(data)
}

// checkLayout checks that the tensors fill the data without gaps or overlaps.
func (h header) checkLayout(data int64) error {
	at, before := int64(0), "the header"
	for _, e := range h.entries {
		n, err := e.bytes()
		if err != nil {
			return err
		}
		if e.end-e.begin != n {
			return fmt.Errorf("tensor %q has bytes %d to %d of the data, but %v of %s takes %d", e.Name, e.begin, e.end, e.Shape, e.Type, n)
		}
		if int64(int(n)) != n {
			return fmt.Errorf("tensor %q takes %d bytes, more than a process can address on this machine", e.Name, n)
		}
		if e.begin != at {
			return fmt.Errorf("tensor %q begins at byte %d of the data, but %s ends at %d: tensors must not overlap or leave gaps", e.Name, e.begin, before, at)
		}
		if e.end > data {
			return fmt.Errorf("tensor %q ends at byte %d of the data, but there are only %d bytes: the file has been cut off", e.Name, e.end, data)
		}
		at, before = e.end, fmt.Sprintf("tensor %q before it", e.Name)
	}
	if at != data {
		return fmt.Errorf("%d bytes follow %s, and belong to no tensor", data-at, strings.TrimSuffix(before, " before it"))
	}
	return nil
}

// A scanner parses JSON token by token, because json.Unmarshal accepts duplicate keys, and
// null in place of a number.
type scanner struct{ *json.Decoder }

func newScanner(b []byte) scanner {
	s := scanner{json.NewDecoder(bytes.NewReader(b))}
	s.UseNumber()
	return s
}

// object reads an object. For every key it calls each, which must read the value.
func (s scanner) object(what string, each func(name string) error) error {
	if err := s.delimiter('{', what); err != nil {
		return err
	}
	return s.fields(what, each)
}

// fields is like object, after the opening brace has been read.
func (s scanner) fields(what string, each func(name string) error) error {
	seen := make(map[string]bool)
	for s.More() {
		t, err := s.Token()
		if err != nil {
			return jsonError(err)
		}
		name := t.(string) // the decoder accepts only strings as keys
		if seen[name] {
			return fmt.Errorf("%s has %q twice", what, name)
		}
		seen[name] = true
		if err := each(name); err != nil {
			return err
		}
	}
	_, err := s.Token()
	return jsonError(err)
}

func (s scanner) delimiter(want json.Delim, what string) error {
	if t, err := s.Token(); err != nil {
		return jsonError(err)
	} else if t != want {
		return fmt.Errorf("%s is %v, expected %v…", what, t, want)
	}
	return nil
}

// jsonError wraps an error of the JSON decoder.
func jsonError(err error) error {
	if err == nil {
		return nil
	}
	if errors.Is(err, io.EOF) {
		err = io.ErrUnexpectedEOF
	}
	return fmt.Errorf("invalid JSON: %w", err)
}

// end checks that only spaces follow.
func (s scanner) end() error {
	if t, err := s.Token(); err == nil {
		return fmt.Errorf("%v follows the JSON of its header", t)
	} else if !errors.Is(err, io.EOF) {
		return jsonError(err)
	}
	return nil
}

// text reads a string.
func (s scanner) text(what string) (string, error) {
	t, err := s.Token()
	if err != nil {
		return "", jsonError(err)
	}
	text, ok := t.(string)
	if !ok {
		return "", fmt.Errorf("%s is %v, expected a string", what, t)
	}
	return text, nil
}

// texts reads the metadata: an object of strings, or null, which other writers use for none.
func (s scanner) texts() (map[string]string, error) {
	switch t, err := s.Token(); {
	case err != nil:
		return nil, jsonError(err)
	case t == nil:
		return nil, nil
	case t != json.Delim('{'):
		return nil, fmt.Errorf("%s is %v, expected {…", metadataKey, t)
	}
	all := make(map[string]string)
	err := s.fields(metadataKey, func(name string) (err error) {
		all[name], err = s.text(fmt.Sprintf("%q in %s", name, metadataKey))
		return err
	})
	return all, err
}

// entry reads the description of a tensor. It skips keys that it does not know.
func (s scanner) entry(name string) (entry, error) {
	e, what := entry{Tensor: Tensor{Name: name}}, fmt.Sprintf("tensor %q", name)
	has := make(map[string]bool)
	err := s.object(what, func(key string) (err error) {
		has[key] = true
		switch key {
		case "dtype":
			var t string
			t, err = s.text("the dtype of " + what)
			e.Type = Type(t)
		case "shape":
			e.Shape, err = numbers[int](s, "the shape of "+what)
		case "data_offsets":
			var at []int64
			if at, err = numbers[int64](s, "the data_offsets of "+what); err == nil && len(at) != 2 {
				return fmt.Errorf("the data_offsets of %s are %v, expected two numbers", what, at)
			}
			if err == nil {
				e.begin, e.end = at[0], at[1]
			}
		default:
			err = jsonError(s.Decode(new(json.RawMessage)))
		}
		return err
	})
	for _, key := range []string{"dtype", "shape", "data_offsets"} {
		if err == nil && !has[key] {
			return e, fmt.Errorf("%s has no %s", what, key)
		}
	}
	return e, err
}

// numbers reads an array of non-negative integers.
func numbers[T int | int64](s scanner, what string) ([]T, error) {
	if err := s.delimiter('[', what); err != nil {
		return nil, err
	}
	all := []T{}
	for s.More() {
		t, err := s.Token()
		if err != nil {
			return nil, jsonError(err)
		}
		n, err := strconv.ParseInt(fmt.Sprint(t), 10, 64)
		if _, ok := t.(json.Number); !ok || err != nil || n < 0 || int64(T(n)) != n {
			return nil, fmt.Errorf("%s has %v, expected non-negative integers", what, t)
		}
		all = append(all, T(n))
	}
	_, err := s.Token()
	return all, jsonError(err)
}
