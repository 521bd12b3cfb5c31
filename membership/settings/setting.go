// Package settings describes a program's options as a [Table]. Each row, a [Setting], ties a flag
// and an environment variable to a Go variable, and gives its default, limits and help text.
// Parsing, validation and help are all derived from the rows.
//
// This package serves ringrun itself. Training programs do not need to import it.
package settings

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ringrun/ringrun/membership/input"
)

// A Setting is one option.
type Setting struct {
	// At points to the variable: a *string, *bool, *int, *uint64, *float64 or *time.Duration; a
	// *[]string, to which each value is appended; or a flag.Value whose String is "" when unset.
	At   any    `json:"-"`
	Flag string // its name as a flag and in config files, then aliases, separated by spaces; may be ""
	Env  string // its environment variable; may be ""

	Default  string                       // as a user would write it; "": the zero value
	Min, Max string                       // limits, likewise
	Words    []string                     // the allowed values, if not nil
	Read     func(string) (string, error) `json:"-"` // for strings: validates and normalizes a value
	Path     bool                         // for strings: names a file or folder, in which ~ is the home folder; see input.Path

	Help     string // one line; a word in `backquotes` names the value, and `WORDS` expands to Words
	Topic    string
	Internal bool // set by launchers, not by users
	Secret   bool // the value may hold a password: no error shows it, and TakeEnv hides it from child processes
}

// Set parses and validates text, and stores the value. An error is a sentence fragment for the
// caller to complete: "expected at least 10ms", "is not hexadecimal", or `"90" has no unit`.
func (s Setting) Set(text string) error {
	err := s.set(text)
	if err != nil && s.Secret && shows(err, text) {
		return errors.New("is not valid")
	}
	return err
}

// shows reports whether an error has text in it, or quotes what may be a part of it.
func shows(err error, text string) bool {
	return strings.Contains(err.Error(), `"`) || text != "" && strings.Contains(err.Error(), text)
}

func (s Setting) set(text string) error {
	switch p := s.At.(type) {
	case flag.Value:
		return p.Set(text)
	case *string:
		return s.setString(p, text)
	case *[]string:
		*p = append(*p, text)
		return nil
	case *bool:
		return setBool(p, text)
	case *int:
		return setWithin(s, p, text, input.Int)
	case *uint64:
		return setWithin(s, p, text, readUint)
	case *float64:
		return setWithin(s, p, text, input.Share)
	case *time.Duration:
		return setWithin(s, p, text, input.Duration)
	}
	panic(fmt.Sprintf("settings: %s%s is a %T", s.Flag, s.Env, s.At))
}

func (s Setting) setString(p *string, text string) (err error) {
	if s.Words != nil {
		if text = strings.ToLower(input.Trim(text)); !slices.Contains(s.Words, text) {
			return fmt.Errorf("expected %s", strings.Join(s.Words, ", "))
		}
	}
	if s.Path {
		if text, err = input.Path(text); err != nil {
			return fmt.Errorf("needs the home directory for %w", err)
		}
	}
	if s.Read != nil {
		if text, err = s.Read(text); err != nil {
			return err
		}
	}
	*p = text
	return nil
}

// setBool knows the words of Go and those of YAML 1.1.
func setBool(p *bool, text string) error {
	switch strings.ToLower(input.Trim(text)) {
	case "1", "t", "true", "y", "yes", "on":
		*p = true
	case "0", "f", "false", "n", "no", "off":
		*p = false
	default:
		return errors.New("expected true or false")
	}
	return nil
}

// Trim is a Read function that removes surrounding spaces. Do not use it for paths.
func Trim(s string) (string, error) { return input.Trim(s), nil }

func setWithin[T cmp.Ordered](s Setting, p *T, text string, read func(string) (T, error)) error {
	x, err := read(text)
	if err != nil {
		return err
	}
	least, err1 := read(s.Min)
	most, err2 := read(s.Max)
	if s.Min != "" && (err1 != nil || x < least) || s.Max != "" && (err2 != nil || x > most) {
		return fmt.Errorf("expected %s", s.Limits())
	}
	*p = x
	return nil
}

// Usage returns Help with `WORDS` expanded.
func (s Setting) Usage() string {
	return strings.ReplaceAll(s.Help, "`WORDS`", "`"+strings.Join(s.Words, "|")+"`")
}

// Limits describes the allowed range, or returns "" if there is none.
func (s Setting) Limits() string {
	switch {
	case s.Min != "" && s.Max != "":
		return s.Min + " to " + s.Max
	case s.Min == "0":
		return "0 or more"
	case s.Min != "":
		return "at least " + s.Min
	case s.Max != "":
		return "at most " + s.Max
	}
	return ""
}

func readUint(s string) (uint64, error) {
	n, err := strconv.ParseUint(input.Trim(s), 10, 64)
	if err != nil {
		return 0, fmt.Errorf("%q is not a whole number of 0 or more", s)
	}
	return n, nil
}

// String formats the value so that Set can parse it. It returns "" for a zero value or a *[]string.
func (s Setting) String() string {
	switch p := s.At.(type) {
	case flag.Value:
		return p.String()
	case *string:
		return *p
	case *bool:
		if *p {
			return "1"
		}
	case *int:
		return unlessZero(*p)
	case *uint64:
		return unlessZero(*p)
	case *float64:
		return unlessZero(*p)
	case *time.Duration:
		return unlessZero(*p)
	}
	return ""
}

func unlessZero[T comparable](x T) string {
	if x == *new(T) {
		return ""
	}
	return fmt.Sprint(x)
}
