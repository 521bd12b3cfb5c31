// Package reference keeps the files in docs that are made from the programs up to date: the lists of their commands and
// options, and the few parts of the manual that repeat their settings. Each program calls it from its TestReference.
package reference

import (
	"os"
	"slices"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/ringrun/ringrun/cmd/internal/help"
)

// docs is the path of the manual from the folder of a program.
const docs = "../../docs/"

// Check fails the test unless the section of that name in a page of docs equals text. With REFERENCE=write in the
// environment, which go generate ./docs sets, it rewrites the section instead.
func Check(t *testing.T, page, name, text string) {
	t.Helper()
	file := docs + page
	old, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	begin, end := "<!--"+name+"-->\n", "<!--end-->"
	before, rest, begins := strings.Cut(string(old), begin)
	section, after, ends := strings.Cut(rest, end)
	switch {
	case !begins || !ends:
		t.Fatalf("docs/%s has no section %s", page, name)
	case section == text:
	case os.Getenv("REFERENCE") != "write":
		t.Errorf("section %s of docs/%s differs from the program's help: go generate ./docs", name, page)
	default:
		if err := os.WriteFile(file, []byte(before+begin+text+end+after), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

// CheckWidth fails the test if a line in the help of a program, or of one of its commands, is too long.
func CheckWidth(t *testing.T, p help.Page) {
	t.Helper()
	for line := range strings.SplitSeq(p.String(), "\n") {
		if n := utf8.RuneCountInString(line); n > help.Width {
			t.Errorf("%s -h has a line of %d characters: %s", p.Name, n, line)
		}
	}
	for _, c := range p.Commands {
		CheckWidth(t, c)
	}
}

// CheckNames fails the test unless docs/testdata/names/PROGRAM.txt lists the commands and options of a program, and
// the given variables. The tests of the manual read that list, which spares them building the programs.
//
// With REFERENCE=write it rewrites the list, unless a name has vanished: users' scripts may depend on that name.
func CheckNames(t *testing.T, p help.Page, variables ...string) {
	t.Helper()
	file := docs + "testdata/names/" + p.Name + ".txt"
	old, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}

	lines := append(names(p), variables...)
	slices.Sort(lines)
	exists := map[string]bool{}
	for _, line := range lines {
		exists[withoutDefault(line)] = true
	}
	for line := range strings.Lines(string(old)) {
		if name := withoutDefault(line); !exists[name] {
			t.Fatalf("%s has vanished: restore it, or delete its line in %s and add it to docs/upgrading.md", name, file)
		}
	}

	switch text := strings.Join(lines, "\n") + "\n"; {
	case text == string(old):
	case os.Getenv("REFERENCE") != "write":
		t.Errorf("%s differs from the program's help: go generate ./docs", file)
	default:
		if err := os.WriteFile(file, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

// names returns a line for a command, for each of its subcommands, and for each name of their options. The line of an
// option ends with its default, if it has one: "ringrun stop -grace = 30s".
func names(p help.Page) []string {
	lines := []string{p.Name}
	for _, s := range p.Options {
		for flag := range strings.FieldsSeq(s.Flag) {
			line := p.Name + " -" + flag
			if s.Default != "" {
				line += " = " + s.Default
			}
			lines = append(lines, line)
		}
	}
	for _, c := range p.Commands {
		lines = append(lines, names(c)...)
	}
	return lines
}

func withoutDefault(line string) string {
	name, _, _ := strings.Cut(line, " = ")
	return strings.TrimSpace(name)
}
