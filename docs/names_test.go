package docs

import (
	"go/types"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// variables are the names by which the manual refers to values, and their types.
var variables = map[string]string{
	"group": "elastic.Group", "Group": "elastic.Group", "shard": "elastic.Shard", "Samples": "elastic.Samples",
	"t": "loop.Trainer", "b": "bridge.Bridge", "p": "gorgonia.Node", "node": "gorgonia.Node", "vm": "gorgonia.VM",
	"set": "data.Set", "test": "data.Set", "batch": "data.Batch", "Options": "data.Options", "d": "data.Digest",
}

// TestGoNames checks that every pkg.Name and value.Name in the text of the manual exists.
func TestGoNames(t *testing.T) {
	code := loadModule(t, "..")
	lookup := func(name string) types.Object {
		pkg, name, _ := strings.Cut(name, ".")
		p, err := code.compiled.Import(imports[pkg])
		if err != nil {
			t.Fatal(err)
		}
		return p.Scope().Lookup(name)
	}
	qualified := regexp.MustCompile(`(?:^|[^\w./])((\w+)\.([A-Z]\w*))`)
	eachCode(t, func(page, text string) {
		for _, m := range qualified.FindAllStringSubmatch(text, -1) {
			var found types.Object
			if variables[m[2]] == "" && imports[m[2]] == "" {
				continue // a name of Python, or a field in the generated reference
			}
			if of, ok := variables[m[2]]; ok {
				found, _, _ = types.LookupFieldOrMethod(lookup(of).Type(), true, nil, m[3])
			} else {
				found = lookup(m[1])
			}
			if found == nil {
				t.Errorf("%s: there is no %s", page, m[1])
			}
		}
	})
}

// TestOptionNames checks that the programs have the options and commands that the manual names, and that the reference
// lists the variables.
func TestOptionNames(t *testing.T) {
	known := map[string]bool{"-h": true}
	for name := range programNames(t) {
		if _, option, isOption := strings.Cut(name, " -"); isOption {
			name = "-" + option
		}
		known[name] = true
	}
	for _, m := range regexp.MustCompile("`(RINGRUN_[A-Z_]+)`").FindAllStringSubmatch(readPage(t, "reference/commands.md"), -1) {
		known[m[1]] = true
	}

	other := regexp.MustCompile(`^(\w+=\S+ )?(go|git|ls|ssh|openssl|pgrep|pkill|kubectl|python3|#SBATCH) |^--`) // another program's options
	name := regexp.MustCompile(`(?:^| )(-[a-zA-Z][a-z-]*)|(RINGRUN_[A-Z_]+)|^(ring(?:run|bench) [a-z][a-z-]*)(?: |$)`)
	eachCode(t, func(page, text string) {
		if other.MatchString(text) {
			return
		}
		text = strings.TrimPrefix(text, "srun --no-kill -K0 -W0 ")
		for _, m := range name.FindAllStringSubmatch(text, -1) {
			if word := m[1] + m[2] + m[3]; !known[word] {
				t.Errorf("%s: %s is neither in testdata/names nor a variable in reference/commands.md", page, word)
			}
		}
	})
}

// programNames maps the programs' variables, commands and options, such as "ringrun stop -grace", to their defaults.
// TestReference of each program holds its list in testdata/names to the code.
func programNames(t *testing.T) map[string]string {
	t.Helper()
	names := map[string]string{}
	for _, file := range filesUnder(t, "testdata/names", ".txt") {
		for line := range strings.Lines(readPage(t, file)) {
			name, value, _ := strings.Cut(strings.TrimSpace(line), " = ")
			names[name] = value
		}
	}
	return names
}

// TestSourceNames checks that the tests and metrics that the manual names stand in the source, a test in the package
// that its command names.
func TestSourceNames(t *testing.T) {
	test, folder := regexp.MustCompile(`\bTest[A-Z]\w*`), regexp.MustCompile(`^(?:\w+=\S+ )?go test (\./\S+)`)
	metric := regexp.MustCompile(`^ringrun_([a-z_]+)`)
	eachCode(t, func(page, text string) {
		if m := metric.FindStringSubmatch(text); m != nil && !inSource(t, "../elastic/internal/metrics", m[0]+`"`, `"`+m[1]+`"`) {
			t.Errorf("%s: there is no metric %s", page, m[0])
		}
		dir := ".."
		if m := folder.FindStringSubmatch(text); m != nil {
			dir = filepath.Join("..", m[1])
		}
		for _, name := range test.FindAllString(text, -1) {
			if !inSource(t, dir, "func "+name) {
				t.Errorf("%s: %s has no %s", page, dir, name)
			}
		}
	})
}

// inSource reports whether a Go file in a folder contains one of the texts. Only of the root it looks into subfolders.
func inSource(t *testing.T, dir string, texts ...string) (found bool) {
	t.Helper()
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && path != dir && dir != "..":
			return fs.SkipDir
		case !strings.HasSuffix(path, ".go"):
			return nil
		}
		source, err := os.ReadFile(path)
		for _, text := range texts {
			found = found || strings.Contains(string(source), text)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return found
}

// eachCode calls f with every inline code of the manual and every line of its shell blocks, without comments. It
// skips the page of the examples, which are a module of their own.
func eachCode(t *testing.T, f func(page, text string)) {
	inline := regexp.MustCompile("`([^`]+)`")
	for _, page := range manual(t) {
		if page == "examples/README.md" {
			continue
		}
		for i, part := range strings.Split(readPage(t, page), "```") {
			if lines, shell := strings.CutPrefix(part, "sh\n"); i%2 == 1 && shell {
				for line := range strings.SplitSeq(lines, "\n") {
					line, _, _ = strings.Cut(line, " #")
					f(page, line)
				}
			}
			if i%2 == 0 {
				for _, m := range inline.FindAllStringSubmatch(part, -1) {
					f(page, oneLine(m[1]))
				}
			}
		}
	}
}
