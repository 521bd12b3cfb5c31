package docs

import (
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// userPackages are the packages that the manual tells users to import.
var userPackages = []string{
	"elastic", "elastic/data", "elastic/local", "elastic/loop", "elastic/safetensors", "elastic/safetensors/weights", "elastic/serve",
	"gorgonia_bridge", "gorgonia_bridge/blas", "gorgonia_bridge/blas/openblas", "gorgonia_bridge/solver",
}

// TestImportablePackages keeps the number of importable packages from growing, since users may take them for a promise.
// A package that is not for users must be listed in testdata/importable.txt, and its comment must say whom it serves.
func TestImportablePackages(t *testing.T) {
	const notice = "This package serves ringrun itself"
	allowed := strings.Fields(readPage(t, "testdata/importable.txt"))

	for _, p := range list(t, "..", nil, "./...") {
		name := strings.TrimPrefix(p.ImportPath, module)
		isInternal := slices.Contains(strings.Split(name, "/"), "internal")
		if p.Name == "main" || isInternal || slices.Contains(userPackages, name) {
			continue
		}

		if !slices.Contains(allowed, name) {
			t.Errorf("%s is a new importable package: move it under internal, unless users are to import it", name)
		}
		hasNotice := func(file *ast.File) bool { return strings.Contains(oneLine(file.Doc.Text()), notice) }
		if !slices.ContainsFunc(parseWithComments(t, p), hasNotice) {
			t.Errorf("the package comment of %s lacks the words %q", name, notice)
		}
	}
}

// TestUserPackagesDocumentFields checks that go doc prints a comment above each field that users can see.
func TestUserPackagesDocumentFields(t *testing.T) {
	for _, p := range list(t, "..", nil, "./...") {
		if !slices.Contains(userPackages, strings.TrimPrefix(p.ImportPath, module)) {
			continue
		}
		for _, file := range parseWithComments(t, p) {
			for _, field := range undocumentedFields(file) {
				t.Errorf("the field %s.%s has no comment above it", p.Name, field)
			}
		}
	}
}

// undocumentedFields returns the exported fields of a file's exported structs that have no doc comment, as "Type.Field".
func undocumentedFields(file *ast.File) []string {
	var names []string
	for node := range ast.Preorder(file) {
		spec, ok := node.(*ast.TypeSpec)
		if !ok || !spec.Name.IsExported() {
			continue
		}
		structure, ok := spec.Type.(*ast.StructType)
		if !ok {
			continue
		}

		for _, field := range structure.Fields.List {
			if field.Doc == nil && slices.ContainsFunc(field.Names, (*ast.Ident).IsExported) {
				names = append(names, spec.Name.Name+"."+field.Names[0].Name)
			}
		}
	}
	return names
}

func parseWithComments(t *testing.T, p listed) []*ast.File {
	t.Helper()
	var files []*ast.File
	for _, name := range p.GoFiles {
		file, err := parser.ParseFile(token.NewFileSet(), filepath.Join(p.Dir, name), nil, parser.ParseComments)
		if err != nil {
			t.Fatal(err)
		}
		files = append(files, file)
	}
	return files
}
