// Package reference generates and checks docs/reference.md. Each program has a test that renders its
// options as Markdown tables with this package, and passes the text to Check.
package reference

import (
	"fmt"
	"os"
	"reflect"
	"regexp"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/membership/settings"
	"github.com/urfave/cli/v3"
)

// Check fails the test unless the program's section of docs/reference.md equals text. With REFERENCE=write
// in the environment, which go generate ./docs sets, it rewrites the section instead.
func Check(t *testing.T, program, text string) {
	t.Helper()
	const file = "../../docs/reference.md" // from the folder of a program
	page, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	before, rest, begins := strings.Cut(string(page), "<!-- "+program+" -->\n")
	section, after, ends := strings.Cut(rest, "<!-- end -->")
	switch {
	case !begins || !ends:
		t.Fatalf("docs/reference.md has no section for %s", program)
	case section == text:
	case os.Getenv("REFERENCE") != "write":
		t.Errorf("docs/reference.md is not what %s says of its options: go generate ./docs", program)
	default:
		if err := os.WriteFile(file, []byte(before+"<!-- "+program+" -->\n"+text+"<!-- end -->"+after), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

// Commands renders a table of options for each command. Consecutive commands with the same options share one.
func Commands(name string, all []*cli.Command) string {
	var b strings.Builder
	last := ""
	for _, c := range all {
		table := Options(optionsOf(c.Flags))
		if c.Hidden || table == "" {
			continue
		}
		if table != last {
			fmt.Fprintf(&b, "%s\n### %s %s\n", last, name, c.Name)
			last = table
		}
		fmt.Fprintf(&b, "\n`%s`: %s\n", strings.TrimSpace(name+" "+c.Name+" [options] "+c.ArgsUsage), c.Usage)
	}
	return b.String() + last
}

// Options renders settings as a table of option, default and help.
func Options(t settings.Table) string {
	var b strings.Builder
	for i, s := range t {
		if i == 0 {
			b.WriteString("\n| option | default | |\n|---|---|---|\n")
		}
		fmt.Fprintf(&b, "| %s | %s | %s |\n", Option(s), Code(s.Default), Help(s))
	}
	return b.String()
}

// optionsOf returns the settings behind flags made by package cmdline, and skips other flags.
func optionsOf(flags []cli.Flag) (t settings.Table) {
	for _, f := range flags {
		if row := reflect.ValueOf(f).Elem().FieldByName("Setting"); row.IsValid() {
			t = append(t, row.Interface().(settings.Setting))
		}
	}
	return t
}

// Example parses the -h output of an example program into settings.
func Example(usage string) (t settings.Table) {
	for _, m := range exampleFlag.FindAllStringSubmatch(usage, -1) {
		t = append(t, settings.Setting{Flag: m[1], Help: m[2], Default: strings.Trim(m[3], `"`)})
	}
	return t
}

// exampleFlag matches an option as package flag prints it.
var exampleFlag = regexp.MustCompile(`(?m)^  -(\S+).*\n?    \t(.*?)(?: \(default ([^ ]+)\))?$`)

// Code renders s as inline code, unless it is empty.
func Code(s string) string {
	if s == "" {
		return ""
	}
	return "`" + s + "`"
}

var placeholder = regexp.MustCompile("`([^`]*)`")

// Option renders a setting's flag, with the placeholder for its value.
func Option(s settings.Setting) string {
	if s.Flag == "" {
		return ""
	}
	name := "-" + strings.Fields(s.Flag)[0]
	if m := placeholder.FindStringSubmatch(s.Usage()); m != nil && !strings.Contains(m[1], "|") {
		name += " " + m[1]
	}
	return Code(name)
}

// Help renders a setting's help text, with its limits and aliases.
func Help(s settings.Setting) string {
	text := placeholder.ReplaceAllStringFunc(s.Usage(), func(m string) string {
		if strings.Contains(m, "|") {
			return strings.ReplaceAll(m, "|", "`, `")
		}
		return strings.Trim(m, "`")
	})
	if limits := s.Limits(); limits != "" && s.Min != "0" {
		text += "; " + limits
	}
	if names := strings.Fields(s.Flag); len(names) > 1 {
		text += "; also `-" + strings.Join(names[1:], "`, `-") + "`"
	}
	return strings.ReplaceAll(text, "|", `\|`)
}
