package docs

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

var (
	promiseRow     = regexp.MustCompile(`(?m)^\| \*\*([^*]+)\.\*\*`)
	promiseComment = regexp.MustCompile(`(?m)^Promise: (.*?)\.?$`)
	testName       = regexp.MustCompile(`^(Test|Fuzz)`)
)

// TestPromises checks that each promise in the table of reference/promises.md has a test, and that tests name no other
// promises. A test names a promise in its doc comment, with a line such as "Promise: one group."
func TestPromises(t *testing.T) {
	tested := make(map[string]bool)
	for _, m := range promiseRow.FindAllStringSubmatch(readPage(t, "reference/promises.md"), -1) {
		tested[strings.ToLower(m[1])] = false
	}
	if len(tested) == 0 {
		t.Fatal("reference/promises.md has no table of promises")
	}
	for _, fn := range documentedTests(t) {
		for _, m := range promiseComment.FindAllStringSubmatch(fn.doc, -1) {
			if _, ok := tested[m[1]]; !ok {
				t.Errorf("%s names the promise %q, which is not in reference/promises.md", fn.where, m[1])
			}
			tested[m[1]] = true
		}
	}
	for name, ok := range tested {
		if !ok {
			t.Errorf(`no test has the comment "// Promise: %s."`, name)
		}
	}
}

type documentedTest struct{ where, doc string }

// documentedTests returns the Test and Fuzz functions of the module that have a doc comment, whatever their
// build tags.
func documentedTests(t *testing.T) (all []documentedTest) {
	t.Helper()
	err := filepath.WalkDir("..", func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if d.IsDir() && (d.Name() == "testdata" || d.Name() == ".git") {
			return fs.SkipDir
		}
		if !strings.HasSuffix(path, "_test.go") {
			return nil
		}
		f, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.ParseComments|parser.SkipObjectResolution)
		if err != nil {
			return err
		}
		for _, decl := range f.Decls {
			if fn, ok := decl.(*ast.FuncDecl); ok && fn.Doc != nil && testName.MatchString(fn.Name.Name) {
				all = append(all, documentedTest{path + ": " + fn.Name.Name, fn.Doc.Text()})
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return all
}
