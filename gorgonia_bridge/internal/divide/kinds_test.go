package divide

import (
	"go/ast"
	"go/parser"
	"go/token"
	"maps"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// TestEveryOpIsInTheTable finds the types of ops in the source of Gorgonia and of package layers. With -v it lists their rules.
func TestEveryOpIsInTheTable(t *testing.T) {
	folders, err := exec.CommandContext(t.Context(), "go", "list", "-f", "{{.Dir}}", "gorgonia.org/gorgonia", "../layers").Output()
	if err != nil {
		t.Fatal(err)
	}
	var types []string
	for folder := range strings.Lines(string(folders)) {
		types = append(types, opTypesIn(t, strings.TrimSpace(folder))...)
	}

	slices.Sort(types)
	if listed := slices.Sorted(maps.Keys(opKinds)); !slices.Equal(listed, types) {
		t.Errorf("the table has %q,\nwant %q", listed, types)
	}

	for _, name := range types {
		switch kind := opKinds[name]; {
		case kind.ruleFor == nil && kind.why == "":
			t.Errorf("%s has neither a rule nor a reason", name)
		case kind.ruleFor == nil:
			t.Logf("%-20s no rule, because %s", name, kind.why)
		case kind.why == "":
			t.Logf("%-20s a rule for all axes", name)
		default:
			t.Logf("%-20s a rule, unless %s", name, kind.why)
		}
	}
}

// opTypesIn returns the types in a package that have the methods Arity and InferShape of their own.
func opTypesIn(t *testing.T, folder string) (types []string) {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(folder, "*.go"))
	if err != nil {
		t.Fatal(err)
	}

	methods := make(map[string]int)
	for _, name := range slices.DeleteFunc(files, func(name string) bool { return strings.HasSuffix(name, "_test.go") }) {
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}

		for _, declaration := range file.Decls {
			f, isFunction := declaration.(*ast.FuncDecl)
			if !isFunction || f.Recv == nil || (f.Name.Name != "Arity" && f.Name.Name != "InferShape") {
				continue
			}
			receiver := f.Recv.List[0].Type
			if pointer, isPointer := receiver.(*ast.StarExpr); isPointer {
				receiver = pointer.X
			}
			methods[receiver.(*ast.Ident).Name]++
		}
	}

	for name, count := range methods {
		if count == 2 {
			types = append(types, name)
		}
	}
	return types
}
