// Package cmdline builds the command-line options of ringrun and ringbench: it adapts a settings.Table to
// urfave/cli flags and commands to a help.Page, normalizes common variants of an option's spelling (-n4, -min_n,
// typographic dashes), and rewords the parser's errors, with suggestions.
package cmdline

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"reflect"
	"regexp"
	"runtime"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/urfave/cli/v3"

	"github.com/ringrun/ringrun/cmd/internal/help"
	"github.com/ringrun/ringrun/membership"
	"github.com/ringrun/ringrun/membership/input"
	"github.com/ringrun/ringrun/membership/settings"
)

// Flags returns a cli.Flag for each setting that has a flag name, and applies their defaults. A path that has
// a variable is passed on as typed: its ~ is the home folder of the worker that reads it, perhaps on another host.
func Flags(t settings.Table) (flags []cli.Flag) {
	for _, s := range t {
		if s.Flag != "" {
			s.Path = s.Path && s.Env == ""
			settings.Table{s}.Defaults()
			flags = append(flags, &option{Setting: s, initial: s.Default})
		}
	}
	return flags
}

// Paths returns the arguments of a command that takes files or folders, with ~ expanded.
func Paths(c *cli.Command) (paths []string, err error) {
	paths = slices.Clone(c.Args().Slice())
	for i := range paths {
		if paths[i], err = input.Path(paths[i]); err != nil {
			return nil, err
		}
	}
	return paths, nil
}

// As returns a Setting.Read function that parses the text with parse and stores the result in *to.
func As[T any](to *T, parse func(string) (T, error)) func(string) (string, error) {
	return func(text string) (string, error) {
		x, err := parse(text)
		if err == nil {
			*to = x
		}
		return text, err
	}
}

// An option is a cli.Flag that sets a setting. Sub-commands do not inherit it.
type option struct {
	settings.Setting
	initial string
	set     bool
}

func (o *option) Set(_, text string) error {
	err := o.Setting.Set(text)
	o.set = o.set || err == nil
	return err
}

// Get returns the current value; for a flag.Value, its string form.
func (o *option) Get() any {
	if v, ok := o.At.(flag.Value); ok {
		return v.String()
	}
	return reflect.ValueOf(o.At).Elem().Interface()
}

func (o *option) IsBoolFlag() bool {
	_, is := o.At.(*bool)
	return is
}

func (o *option) TypeName() string {
	if _, ok := o.At.(flag.Value); ok {
		return "string"
	}
	return strings.ToLower(reflect.TypeOf(o.At).Elem().Name())
}

func (o *option) PreParse() error        { return nil }
func (o *option) PostParse() error       { return nil }
func (o *option) IsSet() bool            { return o.set }
func (o *option) IsLocal() bool          { return true }
func (o *option) IsVisible() bool        { return true }
func (o *option) IsDefaultVisible() bool { return true }
func (o *option) Names() []string        { return strings.Fields(o.Flag) }
func (o *option) String() string         { return cli.FlagStringer(o) }
func (o *option) TakesValue() bool       { return !o.IsBoolFlag() }
func (o *option) GetUsage() string       { return o.Usage() }
func (o *option) GetValue() string       { return o.initial }
func (o *option) GetDefaultText() string { return "" }
func (o *option) GetEnvVars() []string   { return nil }
func (o *option) GetCategory() string    { return o.Topic }

// All help is printed as a help.Page, instead of by the templates of package cli.
func init() {
	cli.HelpPrinter = func(w io.Writer, _ string, c any) { fmt.Fprint(w, Page(c.(*cli.Command))) }
}

// Notes is the key in a command's Metadata of the text with which its help ends.
const Notes = "notes"

// Topic sets the heading under which the help of their program lists commands, and returns them.
func Topic(topic string, commands ...*cli.Command) []*cli.Command {
	for _, c := range commands {
		c.Category = topic
	}
	return commands
}

// Page returns the help of a command and of its visible subcommands. It leaves out the options that are Internal.
func Page(c *cli.Command) help.Page { return page(c, c.FullName()) }

func page(c *cli.Command, name string) help.Page {
	p := help.Page{Name: name, Args: c.ArgsUsage, Summary: c.Usage, Topic: c.Category, Description: c.Description}
	p.Notes, _ = c.Metadata[Notes].(string)
	for _, f := range c.Flags {
		if o, ok := f.(*option); ok && !o.Internal {
			p.Options = append(p.Options, o.Setting)
		}
	}
	for _, sub := range c.Commands {
		if !sub.Hidden && !sub.HasName("h") { // that is the help command which package cli adds
			p.Commands = append(p.Commands, page(sub, name+" "+sub.Name))
		}
	}
	return p
}

const notDefined = "flag provided but not defined: -"

// badValue matches the parser's error for an invalid value. The groups are the quoted value, the flag's
// name, and the setting's own error, which may begin by quoting the value or a part of it.
var badValue = regexp.MustCompile(`(?s)^invalid value (".*?") for flag -(\S+): (.*)$`)

const (
	portRemedy = `ringrun follows ~/.ssh/config: give the hosts their port there, with the lines "Host a b" and "Port 2222"`
	keyRemedy  = `ringrun follows ~/.ssh/config: give the hosts their key there, with the lines "Host a b" and "IdentityFile ~/.ssh/key"`
)

// SSHRemedies are the remedies of Mistake for the options with which horovodrun configures ssh.
var SSHRemedies = map[string]string{"p": portRemedy, "ssh-port": portRemedy, "i": keyRemedy, "ssh-identity-file": keyRemedy}

// Mistake rewords a parser error for the user. remedies maps options of other launchers to advice on what
// to use instead. wrong is the format for an invalid value; it gets the flag's name, the value and the reason.
// The value of a Secret setting is left out.
func Mistake(c *cli.Command, err error, remedies map[string]string, wrong string) error {
	if m := badValue.FindStringSubmatch(err.Error()); m != nil {
		o, _ := find(c, m[2]).(*option)
		secret := o != nil && o.Secret
		if value, err := strconv.Unquote(m[1]); err == nil && !secret && !strings.HasPrefix(m[3], `"`) {
			return fmt.Errorf(wrong, m[2], value, m[3])
		}
		return fmt.Errorf("-%s: %s", m[2], m[3])
	}
	name, unknown := strings.CutPrefix(err.Error(), notDefined)
	if !unknown {
		return err
	}
	if remedy := remedies[strings.ReplaceAll(name, "_", "-")]; remedy != "" {
		return fmt.Errorf("there is no option -%s: %s", name, remedy)
	}
	var names []string
	for _, f := range c.Flags {
		names = append(names, f.Names()...)
	}
	text := err.Error()
	if near := Nearest(name, names); near != "" {
		text += "; did you mean -" + near + "?"
	}
	return errors.New(text)
}

// dashes lists the hyphen and the characters that word processors and web pages replace it with.
const dashes = "-\u2010\u2011\u2012\u2013\u2014\u2212"

// attached matches a one-letter option with its number attached, as in -n4.
var attached = regexp.MustCompile(`^([a-zA-Z])([0-9]+)$`)

// Respell normalizes the options in args for the parser: -n4 becomes -n 4, -min_n becomes -min-n, and a
// typographic dash a hyphen. The arguments of a program to be launched are left unchanged.
func Respell(c *cli.Command, args []string) []string {
	var out []string
	for len(args) > 0 {
		arg, rest := args[0], args[1:]
		if !isOption(arg) {
			sub := c.Command(arg)
			switch {
			case sub != nil && !sub.SkipFlagParsing:
				return append(append(out, arg), Respell(sub, rest)...)
			case sub != nil, arg == "--", c.StopOnNthArg != nil:
				return append(out, args...)
			}
			out, args = append(out, arg), rest
			continue
		}
		words, needsValue := respell(c, arg)
		out = append(out, words...)
		if needsValue && len(rest) > 0 {
			out, rest = append(out, rest[0]), rest[1:]
		}
		args = rest
	}
	return out
}

func isOption(arg string) bool {
	name := strings.TrimLeft(arg, dashes)
	first, _ := utf8.DecodeRuneInString(name)
	return name != arg && unicode.IsLetter(first)
}

// respell normalizes one option, and reports whether its value is the next argument.
func respell(c *cli.Command, arg string) (words []string, needsValue bool) {
	name, value, given := strings.Cut(strings.TrimLeft(arg, dashes), "=")
	for _, name := range []string{name, strings.ReplaceAll(name, "_", "-")} {
		f := find(c, name)
		switch {
		case f != nil && given:
			return []string{"-" + name + "=" + value}, false
		case f != nil:
			return []string{"-" + name}, takesValue(f)
		}
	}
	if m := attached.FindStringSubmatch(name); m != nil && !given && takesValue(find(c, m[1])) {
		return []string{"-" + m[1], m[2]}, false
	}
	if arg[0] != '-' {
		arg = "--" + strings.TrimLeft(arg, dashes)
	}
	return []string{arg}, false
}

func find(c *cli.Command, name string) cli.Flag {
	for _, f := range c.Flags {
		if slices.Contains(f.Names(), name) {
			return f
		}
	}
	return nil
}

func takesValue(f cli.Flag) bool {
	doc, ok := f.(cli.DocGenerationFlag)
	return ok && doc.TakesValue()
}

// Nearest returns the name of which word is a likely misspelling; "" if there is none.
func Nearest(word string, names []string) string {
	best, least := "", min(2, (len(word)-1)/2) // words of 3 or 4 letters may have one error, longer ones two
	for _, name := range names {
		if d := distance(word, name); d <= least && (best == "" || d < least) {
			best, least = name, d
		}
	}
	return best
}

// distance is the Damerau-Levenshtein distance: how many letters must be added, removed, changed or
// swapped with their neighbour to make b of a.
func distance(a, b string) int {
	rows := make([][]int, len(a)+1)
	for i := range rows {
		rows[i] = make([]int, len(b)+1)
		for j := range rows[i] {
			switch {
			case i == 0 || j == 0:
				rows[i][j] = i + j
				continue
			case a[i-1] == b[j-1]:
				rows[i][j] = rows[i-1][j-1]
				continue
			}
			rows[i][j] = 1 + min(rows[i-1][j], rows[i][j-1], rows[i-1][j-1])
			if i > 1 && j > 1 && a[i-1] == b[j-2] && a[i-2] == b[j-1] {
				rows[i][j] = min(rows[i][j], 1+rows[i-2][j-2])
			}
		}
	}
	return rows[len(a)][len(b)]
}

// Version returns the program's version, with the Go version and platform of the build.
func Version() string {
	return fmt.Sprintf("%s (%s, %s/%s)", membership.Version(), runtime.Version(), runtime.GOOS, runtime.GOARCH)
}

// ReleaseVersion is like Version, but begins with a version number. All commits between two releases have the same
// number, so the commit and the module's version follow if the build has recorded them.
func ReleaseVersion(number string) string {
	build := fmt.Sprintf("%s, %s/%s", runtime.Version(), runtime.GOOS, runtime.GOARCH)
	if module := membership.Version(); module != "(devel)" {
		build += ", module " + module
	}
	if info, ok := debug.ReadBuildInfo(); ok && commitOf(info) != "" {
		build += ", commit " + commitOf(info)
	}
	return fmt.Sprintf("%s (%s)", number, build)
}

// pseudoVersion matches the end of the version that Go gives a commit without a tag.
var pseudoVersion = regexp.MustCompile(`\d{14}-([0-9a-f]{12})$`)

// commitOf returns the commit of a build, with +dirty for uncommitted changes, or "" if it is not known.
func commitOf(info *debug.BuildInfo) string {
	var commit, dirty string
	if match := pseudoVersion.FindStringSubmatch(info.Main.Version); match != nil { // go install records only this
		commit = match[1]
	}

	for _, setting := range info.Settings {
		switch {
		case setting.Key == "vcs.revision":
			commit = fmt.Sprintf("%.12s", setting.Value)
		case setting.Key == "vcs.modified" && setting.Value == "true":
			dirty = "+dirty"
		}
	}
	return commit + dirty
}
