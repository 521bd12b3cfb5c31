// Package help describes a command as a [Page], and formats it for -h. The manual page is made from the same pages, so
// both have the same text.
package help

import (
	"cmp"
	"fmt"
	"regexp"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/ringrun/ringrun/membership/settings"
)

// Width is the length of the longest line of help.
const Width = 80

// A Page is the help of one command.
//
// In Description and Notes an empty line separates paragraphs. Lines that begin with two spaces are kept as they
// are; all others are wrapped.
type Page struct {
	Name        string // with that of its program: "ringrun status"
	Args        string // what follows the options: "[ADDR]"
	Summary     string // one line, without a full stop
	Topic       string // the heading under which its program lists it
	Description string // stands before the options
	Options     settings.Table
	Commands    []Page
	Notes       string // stands at the end
}

// Synopsis returns the command line of the command, with placeholders.
func (p Page) Synopsis() string {
	if len(p.Options) == 0 {
		return strings.TrimSpace(p.Name + " " + p.Args)
	}
	return strings.TrimSpace(p.Name + " [options] " + p.Args)
}

// String returns the page as -h prints it: options and commands grouped by topic, in lines of at most Width.
func (p Page) String() string {
	head := fill(p.Name + ": " + p.Summary + "\n\n  " + p.Synopsis() + "\n\n" + p.Description)
	if body := p.Body(); body != "" {
		return head + "\n" + body
	}
	return head
}

// Body returns the part of String that follows the description: the options, the commands and the notes.
func (p Page) Body() string {
	var b strings.Builder
	options := list{Builder: &b}
	for _, s := range p.Options.ByTopic() {
		options.add(cmp.Or(s.Topic, "Options"), Flag(s), Meaning(s, func(word string) string { return word }))
	}
	commands := list{Builder: &b}
	for _, c := range p.Commands {
		commands.add(cmp.Or(c.Topic, "Commands"), strings.TrimPrefix(c.Name, p.Name+" "), c.Summary)
	}
	if p.Notes != "" {
		b.WriteString("\n" + fill(p.Notes))
	}
	return strings.TrimPrefix(b.String(), "\n")
}

// A list writes terms and their meanings in two columns, with a heading wherever the topic changes.
type list struct {
	*strings.Builder
	topic string
}

func (l *list) add(topic, term, meaning string) {
	if topic != l.topic {
		l.topic = topic
		fmt.Fprintf(l, "\n%s:\n", topic)
	}
	const column = 23
	first, rest := fmt.Sprintf("  %-*s", column-2, term+" "), strings.Repeat(" ", column)
	if utf8.RuneCountInString(first) > column {
		l.WriteString("  " + term + "\n")
		first = rest
	}
	l.WriteString(Wrap(first, rest, meaning))
}

// fill wraps the paragraphs of a text.
func fill(text string) string {
	var b strings.Builder
	prose := ""
	for line := range strings.Lines(strings.TrimRight(text, "\n") + "\n") {
		if line != "\n" && !strings.HasPrefix(line, "  ") {
			prose += line
			continue
		}
		b.WriteString(Wrap("", "", prose) + line)
		prose = ""
	}
	return b.String() + Wrap("", "", prose)
}

// Wrap breaks text into lines of at most Width. The first line begins with first, the others with rest.
func Wrap(first, rest, text string) string {
	words := strings.Fields(text)
	if len(words) == 0 {
		return ""
	}
	lines, line := "", first+words[0]
	for _, word := range words[1:] {
		if utf8.RuneCountInString(line+" "+word) > Width {
			lines, line = lines+line+"\n", rest+word
		} else {
			line += " " + word
		}
	}
	return lines + line + "\n"
}

// placeholder matches the word in backquotes that names a setting's value in its help.
var placeholder = regexp.MustCompile("`([^`]*)`")

// Flag returns a setting's option with a placeholder for its value, as in "-silence TIME"; or "" if the setting is
// only a variable.
func Flag(s settings.Setting) string {
	name, _, _ := strings.Cut(s.Flag, " ")
	if name == "" {
		return ""
	}
	if m := placeholder.FindStringSubmatch(s.Usage()); m != nil {
		return "-" + name + " " + m[1]
	}
	switch s.At.(type) {
	case *bool:
		return "-" + name
	case *int, *uint64:
		return "-" + name + " N"
	case *float64:
		return "-" + name + " X"
	case *time.Duration:
		return "-" + name + " TIME"
	}
	return "-" + name + " " + strings.ToUpper(name)
}

// Meaning returns a setting's help, followed by its limits, its default and its other names. code marks up what
// users type.
func Meaning(s settings.Setting, code func(string) string) string {
	text := placeholder.ReplaceAllStringFunc(s.Usage(), func(m string) string {
		return strings.ReplaceAll(strings.Trim(m, "`"), "|", ", ")
	})
	var more []string
	if limits := s.Limits(); limits != "" && s.Min != "0" {
		more = append(more, limits)
	}
	if s.Default != "" {
		more = append(more, "default: "+code(s.Default))
	}
	if names := strings.Fields(s.Flag); len(names) > 1 {
		for i, name := range names {
			names[i] = code("-" + name)
		}
		more = append(more, "also "+strings.Join(names[1:], ", "))
	}
	if len(more) == 0 {
		return text
	}
	if open, ok := strings.CutSuffix(text, ")"); ok && strings.Contains(open, "(default: ") {
		return open + "; " + strings.Join(more, "; ") + ")"
	}
	return text + " (" + strings.Join(more, "; ") + ")"
}
