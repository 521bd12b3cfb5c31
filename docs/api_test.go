package docs

import (
	"cmp"
	"flag"
	"fmt"
	"go/importer"
	"go/token"
	"go/types"
	"io"
	"os"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest"
)

const releasedAPI = "testdata/api.txt"

var release = flag.String("release", "", "write "+releasedAPI+" from the checkout of a release in this `folder`")

// TestReleasedAPI holds every exported name of the releases to its type, so that programs written against them
// still compile.
func TestReleasedAPI(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	if runtime.GOOS != "linux" || runtime.GOARCH != "amd64" {
		t.Skip("the list is that of linux/amd64")
	}
	now := exported(t, cmp.Or(*release, ".."))
	if *release != "" {
		if err := os.WriteFile(releasedAPI, []byte(strings.Join(now, "\n")+"\n"), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	text, err := os.ReadFile(releasedAPI)
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(text)) {
		if _, found := slices.BinarySearch(now, strings.TrimSpace(line)); !found {
			t.Errorf("released, and now gone or changed: %s", line)
		}
	}
}

// A loadedModule gives access to the types of a module's packages, and of those that they import.
type loadedModule struct {
	packages map[string]listed // by import path
	compiled types.Importer
	checked  map[string]*types.Package // by folder: what source has returned
}

func loadModule(t *testing.T, dir string) *loadedModule {
	m := &loadedModule{packages: map[string]listed{}, checked: map[string]*types.Package{}}
	for _, p := range list(t, dir, nil, "-deps", "-export", "./...") {
		m.packages[p.ImportPath] = p
	}
	m.compiled = importer.ForCompiler(token.NewFileSet(), "gc", func(path string) (io.ReadCloser, error) {
		return os.Open(m.packages[path].Export)
	})
	return m
}

// exported describes the public packages of the module in a folder, one sorted line for each name, field and
// method.
func exported(t *testing.T, dir string) (lines []string) {
	code := loadModule(t, dir)
	for _, p := range code.packages {
		name, ours := strings.CutPrefix(p.ImportPath, module)
		if !ours || p.Name == "main" || slices.Contains(strings.Split(name, "/"), "internal") {
			continue
		}
		pkg, err := code.compiled.Import(p.ImportPath)
		if err != nil {
			t.Fatal(err)
		}
		for _, id := range pkg.Scope().Names() {
			if o := pkg.Scope().Lookup(id); o.Exported() {
				for _, line := range describe(o) {
					lines = append(lines, name+" "+id+line)
				}
			}
		}
	}
	slices.Sort(lines)
	return lines
}

// describe returns what programs may rely on in a declaration.
func describe(o types.Object) []string {
	switch o := o.(type) {
	case *types.Const:
		return []string{" const " + spell(o.Type()) + " = " + o.Val().ExactString()}
	case *types.Var:
		return []string{" var " + spell(o.Type())}
	case *types.Func:
		return []string{" " + spell(o.Type())}
	}
	var lines []string
	switch u := o.Type().Underlying().(type) {
	case *types.Struct:
		if lines = append(lines, " struct"); types.Comparable(u) {
			lines = append(lines, " comparable")
		}
		for _, f := range fields(u) {
			lines = append(lines, "."+f.Name()+" field "+spell(f.Type()))
		}
	case *types.Interface: // a further method would break implementations
		var methods []string
		for m := range u.Methods() {
			methods = append(methods, m.Name())
		}
		if len(methods) == 0 {
			methods = []string{spell(u)} // a constraint
		}
		lines = append(lines, " interface "+strings.Join(methods, " "))
	default:
		lines = append(lines, " type "+spell(u))
	}
	ofValue := types.NewMethodSet(o.Type())
	for kind, set := range map[string]*types.MethodSet{" method ": ofValue, " *method ": types.NewMethodSet(types.NewPointer(o.Type()))} {
		for m := range set.Methods() {
			if m := m.Obj(); m.Exported() && (set == ofValue || ofValue.Lookup(nil, m.Name()) == nil) {
				lines = append(lines, "."+m.Name()+kind+spell(m.Type()))
			}
		}
	}
	return lines
}

// fields returns the exported fields of a struct, promoted ones included.
func fields(s *types.Struct) (all []*types.Var) {
	for f := range s.Fields() {
		if f.Exported() {
			all = append(all, f)
		}
		if inner, ok := f.Type().Underlying().(*types.Struct); ok && f.Embedded() {
			all = append(all, fields(inner)...)
		}
	}
	return all
}

// spell writes a type without the names of parameters.
func spell(t types.Type) string {
	sig, ok := types.Unalias(t).(*types.Signature)
	if !ok {
		return types.TypeString(t, (*types.Package).Name)
	}
	var parts [3][]string
	for p := range sig.TypeParams().TypeParams() {
		parts[0] = append(parts[0], spell(p.Constraint()))
	}
	for i, tuple := range []*types.Tuple{sig.Params(), sig.Results()} {
		for v := range tuple.Variables() {
			parts[i+1] = append(parts[i+1], spell(v.Type()))
		}
	}
	if sig.Variadic() {
		parts[1][len(parts[1])-1] += "..."
	}
	text := fmt.Sprintf("func[%s](%s) (%s)", strings.Join(parts[0], ", "), strings.Join(parts[1], ", "), strings.Join(parts[2], ", "))
	return strings.TrimSuffix(strings.Replace(text, "func[]", "func", 1), " ()")
}
