// Package reference generates and checks the parts of the manual that repeat the help of the programs. Each
// program has a test that renders its help.Page as Markdown with this package, and passes the text to Check.
package reference

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/ringrun/ringrun/cmd/internal/help"
	"github.com/ringrun/ringrun/membership/settings"
)

// Check fails the test unless the section of that name in a page of docs equals text. With REFERENCE=write in the
// environment, which go generate ./docs sets, it rewrites the section instead.
func Check(t *testing.T, page, name, text string) {
	t.Helper()
	file := "../../docs/" + page // from the folder of a program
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

// Commands renders the commands of a program. An option that several commands share is explained once, before
// them; one that is among those of ringrun itself is only named. Consecutive commands with the same options share
// an entry.
func Commands(all []help.Page, ofRingrun settings.Table) string {
	entries := merge(all)
	common := commonOptions(entries, ofRingrun)
	var b strings.Builder
	b.WriteString("\nThese options are common to several commands:\n" + Options(common))
	for _, c := range entries {
		fmt.Fprintf(&b, "\n### %s\n\n`%s`: %s.", c.Name, c.Synopsis(), c.Summary)
		if len(c.alike) > 0 {
			fmt.Fprintf(&b, " Likewise %s.", strings.Join(c.alike, ", "))
		}
		own := nameKnown(&b, "Common options", c.Options, common)
		own = nameKnown(&b, "As for `ringrun`", own, ofRingrun)
		b.WriteString("\n" + Options(own))
	}
	return b.String()
}

// Summaries renders commands as one table, which only names their options.
func Summaries(all []help.Page) string {
	text := "\n| command | purpose | options |\n|---|---|---|\n"
	for _, c := range merge(all) {
		command := append([]string{Code(c.Name[strings.LastIndex(c.Name, " ")+1:])}, c.alike...)
		text += fmt.Sprintf("| %s | %s | %s |\n", strings.Join(command, ", "), c.Summary, Names(c.Options))
	}
	return text
}

// Names renders the names of options as a list in one line.
func Names(t settings.Table) string {
	var names []string
	for _, s := range t {
		names = append(names, Code("-"+strings.Fields(s.Flag)[0]))
	}
	return strings.Join(names, ", ")
}

// An entry is a command, with the names of the following ones that have the same options and description.
type entry struct {
	help.Page
	alike []string
}

func merge(all []help.Page) (entries []entry) {
	for _, c := range all {
		if n := len(entries) - 1; n >= 0 && c.Description != "" && c.Description == entries[n].Description && slices.EqualFunc(c.Options, entries[n].Options, same) {
			entries[n].alike = append(entries[n].alike, Code(c.Name[strings.LastIndex(c.Name, " ")+1:]))
		} else {
			entries = append(entries, entry{Page: c})
		}
	}
	return entries
}

// commonOptions returns the options that are alike in several commands, but for those in known. Of several with
// one name it returns the first.
func commonOptions(entries []entry, known settings.Table) (common settings.Table) {
	for i, c := range entries {
		for _, s := range c.Options {
			again := slices.ContainsFunc(entries[i+1:], func(later entry) bool { return has(later.Options, s) })
			named := slices.ContainsFunc(common, func(other settings.Setting) bool { return other.Flag == s.Flag })
			if again && !named && !has(known, s) {
				common = append(common, s)
			}
		}
	}
	return common
}

// nameKnown writes a sentence that names the options of t that are in known, and returns the others.
func nameKnown(b *strings.Builder, sentence string, t, known settings.Table) (others settings.Table) {
	var names []string
	for _, s := range t {
		if has(known, s) {
			names = append(names, Code("-"+strings.Fields(s.Flag)[0]))
		} else {
			others = append(others, s)
		}
	}
	if len(names) > 0 {
		fmt.Fprintf(b, " %s: %s.", sentence, strings.Join(names, ", "))
	}
	return others
}

func has(t settings.Table, s settings.Setting) bool {
	return slices.ContainsFunc(t, func(other settings.Setting) bool { return same(s, other) })
}

func same(a, b settings.Setting) bool { return Option(a) == Option(b) && Meaning(a) == Meaning(b) }

// Options renders settings as a table, or as nothing if there are none.
func Options(t settings.Table) string {
	var b strings.Builder
	for i, s := range t {
		if i == 0 {
			b.WriteString("\n| option | meaning |\n|---|---|\n")
		}
		fmt.Fprintf(&b, "| %s | %s |\n", Option(s), Meaning(s))
	}
	return b.String()
}

// Option renders a setting's flag for a table. A list of words stays out of it: Meaning has them.
func Option(s settings.Setting) string {
	flag := help.Flag(s)
	if strings.Contains(flag, "|") {
		flag, _, _ = strings.Cut(flag, " ")
	}
	return Code(flag)
}

// Meaning renders a setting's help for a table.
func Meaning(s settings.Setting) string { return help.Meaning(s, Code) }

// Code renders s as inline code, unless it is empty.
func Code(s string) string {
	if s == "" {
		return ""
	}
	return "`" + s + "`"
}
