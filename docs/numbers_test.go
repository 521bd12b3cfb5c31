package docs

import (
	"fmt"
	"go/ast"
	"go/constant"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"regexp"
	"runtime"
	"strconv"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/membership/input"
)

// TestNumbers holds the limits, timers and defaults that the pages state to the code. For each page a file with
// the same path in testdata/numbers has lines of two forms:
//
//	folder expression | words of the page with the {number} in braces
//	-option           | the same, for the default of an option of ringrun
func TestNumbers(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("some of the constants exist on Linux only")
	}
	const lists = "testdata/numbers/"
	code := loadModule(t, "..")
	for _, file := range filesUnder(t, lists, ".txt") {
		name := strings.TrimSuffix(strings.TrimPrefix(file, lists), ".txt") + ".md"
		page := oneLine(readPage(t, name))
		for i, line := range strings.Split(readPage(t, file), "\n") {
			if line == "" || line[0] == '#' {
				continue
			}
			if err := checkNumber(t, code, page, line); err != nil {
				t.Errorf("%s:%d: %s: %v", file, i+1, name, err)
			}
		}
	}
}

var numberLine = regexp.MustCompile(`^(\S+) *(.*?) +\| +(.*)\{(.+)\}(.*)$`)

func checkNumber(t *testing.T, code *loadedModule, page, line string) error {
	m := numberLine.FindStringSubmatch(line)
	if m == nil {
		return fmt.Errorf("want folder, expression, | and words with a {number}, got %q", line)
	}
	source, expression, stated := m[1], m[2], m[4]
	if phrase := oneLine(m[3] + stated + m[5]); !strings.Contains(page, phrase) {
		return fmt.Errorf("the page does not say %q", phrase)
	}
	got, err := quantity(stated)
	if err != nil {
		return err
	}
	var want float64
	if strings.HasPrefix(source, "-") {
		want, err = defaultOf(t, source)
	} else {
		want, err = evaluate(code.source(t, source), expression)
	}
	if err == nil && got != want {
		err = fmt.Errorf("%q is %v, but %s %s is %v", stated, got, source, expression, want)
	}
	return err
}

// oneLine replaces each run of white space by one space.
func oneLine(text string) string { return strings.Join(strings.Fields(text), " ") }

// quantity returns the value of a number, a share, a size in bytes, or a time in nanoseconds.
func quantity(text string) (float64, error) {
	text = strings.ReplaceAll(text, ",", "")
	if x, err := strconv.ParseFloat(text, 64); err == nil {
		return x, nil
	}
	if strings.HasSuffix(text, "%") {
		return input.Share(text)
	}
	if d, err := input.Duration(text); err == nil {
		return float64(d), nil
	}
	n, err := input.Size(strings.TrimSuffix(text, " bytes"))
	return float64(n), err
}

// defaultOf returns the default of an option of ringrun.
func defaultOf(t *testing.T, option string) (float64, error) {
	value := programNames(t)["ringrun "+option]
	if value == "" {
		return 0, fmt.Errorf("ringrun has no default of %s", option)
	}
	return quantity(value)
}

func evaluate(pkg *types.Package, expression string) (float64, error) {
	x, err := types.Eval(token.NewFileSet(), pkg, token.NoPos, expression)
	if err != nil {
		return 0, err
	}
	if x.Value == nil {
		return 0, fmt.Errorf("%s is not a constant", expression)
	}
	f, _ := constant.Float64Val(constant.ToFloat(x.Value))
	return f, nil
}

// source type-checks the declarations of the package in a folder. Unlike compiled export data, the result has
// the unexported names.
func (m *loadedModule) source(t *testing.T, folder string) *types.Package {
	t.Helper()
	if pkg := m.checked[folder]; pkg != nil {
		return pkg
	}
	p, ok := m.packages[module+folder]
	if !ok {
		t.Fatalf("there is no package %s", folder)
	}
	set := token.NewFileSet()
	var files []*ast.File
	for _, name := range p.GoFiles {
		f, err := parser.ParseFile(set, filepath.Join(p.Dir, name), nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		files = append(files, f)
	}
	pkg, err := (&types.Config{Importer: m.compiled, IgnoreFuncBodies: true}).Check(p.ImportPath, set, files, nil)
	if err != nil {
		t.Fatal(err)
	}
	m.checked[folder] = pkg
	return pkg
}
