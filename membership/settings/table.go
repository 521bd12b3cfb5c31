package settings

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ringrun/ringrun/membership/input"
)

// A Table lists a program's options in the order of its help text. Each ties a flag and an
// environment variable to a Go variable. Its methods fill these variables from the environment
// (ReadEnv, TakeEnv), apply defaults (Defaults), validate them (Check), and export them (Environ).
type Table []Setting

// About sets the Topic of all rows of t, and returns t.
func About(topic string, t Table) Table {
	for i := range t {
		t[i].Topic = topic
	}
	return t
}

// ByTopic returns the table grouped by topic, in order of first appearance.
func (t Table) ByTopic() (sorted Table) {
	for i, s := range t {
		if !slices.ContainsFunc(t[:i], func(before Setting) bool { return before.Topic == s.Topic }) {
			sorted = append(sorted, slices.DeleteFunc(slices.Clone(t), func(other Setting) bool { return other.Topic != s.Topic })...)
		}
	}
	return sorted
}

// Defaults assigns its Default to each variable that is zero, and expands ~ in paths. It panics on an invalid default.
func (t Table) Defaults() {
	for _, s := range t {
		if s.Path && s.String() != "" {
			_ = s.Set(s.String()) // Check reports the error
		}
		if s.Default == "" || s.String() != "" {
			continue
		}
		if err := s.Set(s.Default); err != nil {
			panic(fmt.Sprintf("settings: the default %s of %s: %v", s.Default, s.name(), err))
		}
	}
}

// Check validates the non-zero variables, and returns an error for the first invalid one.
func (t Table) Check() error {
	for _, s := range t {
		if text := s.String(); text != "" {
			if err := s.Set(text); err != nil {
				return s.valueError(s.name(), text, err)
			}
		}
	}
	return nil
}

// ReadEnv sets the variables from the environment, and reports whether any was present.
func (t Table) ReadEnv(getenv func(string) string) (any bool, err error) {
	for _, s := range t {
		text := getenv(s.Env)
		if s.Env == "" || input.Trim(text) == "" {
			continue
		}
		if err := s.Set(text); err != nil && !s.isDefault(text) {
			return true, s.valueError(s.Env, text, err)
		}
		any = true
	}
	return any, nil
}

// isDefault reports whether text is a zero duration, which stands for the default.
func (s Setting) isDefault(text string) bool {
	_, isTime := s.At.(*time.Duration)
	d, err := input.Duration(text)
	return isTime && err == nil && d == 0 && s.Default != ""
}

// Environ returns the non-zero settings as NAME=value entries, the inverse of ReadEnv.
func (t Table) Environ() (env []string) {
	for _, s := range t {
		if text := s.String(); s.Env != "" && text != "" {
			env = append(env, s.Env+"="+text)
		}
	}
	return env
}

// Only returns the settings with these flag names.
func (t Table) Only(flags ...string) Table {
	return slices.DeleteFunc(slices.Clone(t), func(s Setting) bool { return !slices.Contains(flags, s.name()) })
}

// With returns a copy of the table with overrides, for a program that needs other defaults or limits.
// The non-zero Default, Min, Max, Help and Read of each change replace those of the setting with
// the same name. It panics if there is no such setting.
func (t Table) With(changes ...Setting) Table {
	t = slices.Clone(t)
	for _, c := range changes {
		i := slices.IndexFunc(t, func(s Setting) bool { return s.name() == c.name() })
		s := &t[i]
		s.Default, s.Min, s.Max, s.Help = cmp.Or(c.Default, s.Default), cmp.Or(c.Min, s.Min), cmp.Or(c.Max, s.Max), cmp.Or(c.Help, s.Help)
		s.Flag += strings.TrimPrefix(c.Flag, c.name()) // further aliases
		if c.Read != nil {
			s.Read = c.Read
		}
	}
	return t
}

// name returns the setting's first flag name, or else its environment variable.
func (s Setting) name() string {
	name, _, _ := strings.Cut(s.Flag, " ")
	if name == "" {
		return s.Env
	}
	return name
}

// valueError completes an error of Set to a sentence that names the setting.
func (s Setting) valueError(name, text string, err error) error {
	is := fmt.Sprintf("%s is %q", name, text)
	if s.Secret {
		is = name + " is not valid"
	}
	if rest, ok := strings.CutPrefix(err.Error(), strconv.Quote(text)+" "); ok {
		return fmt.Errorf("%s, which %s", is, rest)
	}
	// Settings that other programs define may use either prefix.
	if strings.HasPrefix(err.Error(), "expected ") || strings.HasPrefix(err.Error(), "want ") {
		return fmt.Errorf("%s, %w", is, err)
	}
	return fmt.Errorf("%s %w", name, err)
}
