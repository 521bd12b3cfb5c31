package launcher

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"slices"
	"strings"

	"github.com/urfave/cli/v3"
	"go.yaml.in/yaml/v3"

	"github.com/ringrun/ringrun/cmd/internal/cmdline"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/membership/input"
)

// A configFile is the YAML file of -config. options.parse reads it first, and applies each entry as if it
// were a flag. The keys are the names of the flags, and program and args:
//
//	n: 4
//	silence: 2s
//	H: [a:2, b:2]
//	program: ./cmd/mnist
//	args: [-epochs, 3]
//
// The command line overrides it.
type configFile struct {
	Program string
	Args    []string

	given []string       // the options set on the command line
	lines map[string]int // the line of each key in the file, to detect duplicates
}

// insteadOf lists, for an option on the command line, the other options of a file that it overrides.
var insteadOf = map[string][]string{
	"H":              {"hostfile", "hosts-from"},
	"hostfile":       {"H", "hosts-from"},
	"hosts-from":     {"H", "hostfile"},
	"nproc-per-node": {"n"},
	"join":           {"max-n"},
}

// readConfig sets the options of the file that the command line does not set.
func readConfig(c *cli.Command) (configFile, error) {
	f := configFile{lines: map[string]int{}}
	name := c.String("config")
	if name == "" {
		return f, nil
	}
	for _, option := range c.Flags {
		if option.IsSet() {
			f.given = append(f.given, option.Names()[0])
		}
	}
	top, err := readYAML(name)
	if errors.As(err, new(*fs.PathError)) { // it names the file
		return f, console.Usagef("-config: %w", err)
	} else if err != nil {
		return f, console.Usagef("-config %s: %w", name, err)
	}
	for i := 0; i+1 < len(top); i += 2 {
		key, value := top[i], top[i+1]
		if err := f.applyEntry(c, key, value); err != nil {
			return f, console.Usagef("-config %s, line %d: %w", name, key.Line, err)
		}
	}
	return f, nil
}

// readYAML returns the top-level mapping of a file as key, value, key, value, ….
func readYAML(name string) ([]*yaml.Node, error) {
	text, err := input.ReadFile(name)
	if err != nil {
		return nil, err
	}
	var doc, next yaml.Node
	dec := yaml.NewDecoder(strings.NewReader(plainSpaces(text)))
	if err := dec.Decode(&doc); err != nil && !errors.Is(err, io.EOF) {
		return nil, err
	}
	if err := dec.Decode(&next); err == nil && next.Content[0].Tag != "!!null" {
		return nil, fmt.Errorf("line %d begins a second document, after ---: only one is read", next.Content[0].Line)
	} else if err != nil && !errors.Is(err, io.EOF) {
		return nil, err
	}
	if len(doc.Content) == 0 || doc.Content[0].Tag == "!!null" {
		return nil, nil
	}
	if doc.Content[0].Kind != yaml.MappingNode {
		return nil, errors.New("expected lines of the form option: value")
	}
	return doc.Content[0].Content, nil
}

// plainSpaces turns non-breaking and other Unicode spaces, which YAML does not know, into ordinary ones.
// Quoted text stays as it is.
func plainSpaces(text string) string {
	quote := rune(0)
	return strings.Map(func(r rune) rune {
		switch {
		case r == '\n' || r == quote:
			quote = 0
		case quote == 0 && (r == '"' || r == '\''):
			quote = r
		case quote == 0 && r != '\t' && input.Trim(string(r)) == "":
			return ' '
		}
		return r
	}, text)
}

// applyEntry applies one entry of the file.
func (f *configFile) applyEntry(c *cli.Command, key, value *yaml.Node) error {
	name := strings.ReplaceAll(strings.TrimLeft(key.Value, "-"), "_", "-")
	option := slices.IndexFunc(c.Flags, func(g cli.Flag) bool { return slices.Contains(g.Names(), name) })
	if option >= 0 {
		name = c.Flags[option].Names()[0]
	}
	if line := f.lines[name]; line > 0 {
		return fmt.Errorf("%s is already set in line %d: remove one of the two lines", name, line)
	}
	f.lines[name] = key.Line
	words, err := scalarValues(value)
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	switch {
	case name == "program" && value.Kind == yaml.ScalarNode:
		f.Program = value.Value
		return nil
	case name == "args" && value.Kind == yaml.SequenceNode:
		f.Args = words
		return nil
	case name == "program" || name == "args":
		return fmt.Errorf("program takes one value and args takes a list, as in program: NAME and args: [-epochs, 3]")
	case option < 0 || name == "config" || name == "help" || name == "version":
		return unknownOption(c, key.Value)
	case f.overridden(name):
		return nil
	}
	if name != "env" { // -env is set once per item, since its values may contain commas
		words = []string{strings.Join(words, ",")}
	}
	for _, w := range words {
		if err := c.Set(name, w); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
	}
	return nil
}

// overridden reports whether the command line overrides an option of the file.
func (f *configFile) overridden(name string) bool {
	return slices.ContainsFunc(f.given, func(given string) bool {
		return given == name || slices.Contains(insteadOf[given], name)
	})
}

func unknownOption(c *cli.Command, name string) error {
	names := []string{"program", "args"}
	for _, f := range c.Flags {
		names = append(names, f.Names()...)
	}
	if near := cmdline.Nearest(name, names); near != "" {
		return fmt.Errorf("there is no option %q; did you mean %s?", name, near)
	}
	return fmt.Errorf("there is no option %q", name)
}

// scalarValues returns the text of a scalar, or of each scalar in a list.
func scalarValues(value *yaml.Node) ([]string, error) {
	all := []*yaml.Node{value}
	if value.Kind == yaml.SequenceNode {
		all = value.Content
	}
	var words []string
	for _, v := range all {
		if v.Kind == yaml.AliasNode {
			v = v.Alias
		}
		switch {
		case v.Kind != yaml.ScalarNode:
			return nil, errors.New("expected a value or a list of them, such as [a:2, b:2] without a space after the colon")
		case v.Tag == "!!null":
			return nil, fmt.Errorf("%q stands for no value in YAML: leave the line out, or write \"%s\" in quotes", v.Value, v.Value)
		}
		words = append(words, v.Value)
	}
	return words, nil
}

// remedies maps options of mpirun and torchrun that ringrun lacks to a hint for the error message.
var remedies = func() map[string]string {
	all := maps.Clone(cmdline.SSHRemedies)
	for _, r := range []struct{ names, remedy string }{
		{"np", "use -n N to set the number of workers"}, // these three are for subcommands that lack these aliases
		{"host hosts", "use -H to name the hosts"},
		{"machinefile", "use -hostfile FILE to name the hosts"},
		{"nodes", "use -H or -hostfile to choose the hosts"},
		{"launcher bootstrap mca", "leave it out: peers find each other"},
		{"oversubscribe bind-to map-by rank-by report-bindings numa-binding", "leave it out: ringrun binds each worker to its share of the CPUs, and allows more workers than CPUs"},
		{"allow-run-as-root", "leave it out: ringrun can run as root without an option"},
		{"fusion-threshold-mb cycle-time-ms cache-capacity autotune hierarchical-allreduce", "leave it out: Horovod's tuning options do not apply to ringrun"},
		{"network-interface network-interfaces local-addr", "-network names the interfaces or addresses"},
		{"timeline-filename", "-trace FILE records a timeline"},
		{"log-dir redirects tee output-filename logs-specs log-line-prefix-template", "-output DIR saves the output of the workers"},
		{"local-ranks-filter duplicate-stdout-filters duplicate-stderr-filters", "-output DIR saves the output of each worker in a file of its own"},
		{"event-log-handler", "-log-format json prints the events of the run"},
		{"run-path", "leave it out: each worker runs the script in a new interpreter"},
		{"signals-to-handle", "leave it out: ringrun passes SIGTERM, SIGINT and SIGHUP on to the workers"},
		{"exit-barrier-timeout", "leave it out: a rank that has finished waits until all have"},
		{"virtual-local-rank", "let the script choose its GPU by LOCAL_RANK"},
		{"print-completion", "ringrun completion SHELL prints the script for a shell"},
		{"wdir wd", "workers start in the directory in which ringrun is started"},
	} {
		for name := range strings.FieldsSeq(r.names) {
			all[name] = r.remedy
		}
	}
	return all
}()

// checkMistyped returns an error if prog does not exist and looks like a misspelled subcommand.
func checkMistyped(c *cli.Command, prog string) error {
	if strings.Contains(prog, "/") {
		return nil
	}
	if _, err := os.Stat(prog); !errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if _, err := exec.LookPath(prog); err == nil {
		return nil
	}
	var names []string
	for _, sub := range c.Root().VisibleCommands() {
		names = append(names, sub.Name)
	}
	if near := cmdline.Nearest(prog, names); near != "" {
		return console.Usagef("no program %s in PATH or in this directory: did you mean the command ringrun %s?", prog, near)
	}
	return nil
}

// misplaced returns an argument of the program that looks like an option of ringrun for the number of
// workers, if no such option was given. Programs may have options of these names, so it is only a hint.
func misplaced(c *cli.Command, args []string) string {
	placing := []string{"n", "np", "nproc-per-node", "H", "hostfile"}
	if slices.ContainsFunc(append(placing, "hosts-from", "join"), c.IsSet) {
		return ""
	}
	for _, arg := range args {
		name, _, _ := strings.Cut(strings.TrimLeft(arg, "-"), "=")
		name = strings.ReplaceAll(strings.TrimRight(name, "0123456789"), "_", "-")
		if strings.HasPrefix(arg, "-") && slices.Contains(placing, name) {
			return arg
		}
	}
	return ""
}
