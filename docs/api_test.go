package docs

import (
	"cmp"
	"flag"
	"fmt"
	"go/ast"
	"go/importer"
	"go/token"
	"go/types"
	"io"
	"os"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest"
)

const releasedAPI = "testdata/api.txt"

var release = flag.String("release", "", "write "+releasedAPI+" from the checkout of a release in this `folder`")

// shownElsewhere lists the declarations that the manual shows outside of userPackages.
var shownElsewhere = map[string][]string{
	"allreduce":  {"SquaredNorm"},
	"membership": {"Config", "Guests"},
}

// TestReleasedAPI holds the names that the last release has promised to their types, so that programs which follow
// its manual still compile.
func TestReleasedAPI(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	if runtime.GOOS != "linux" || runtime.GOARCH != "amd64" {
		t.Skip("the list is that of linux/amd64")
	}
	now := promised(t, cmp.Or(*release, ".."))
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
			t.Errorf("promised, and now gone or changed: %s", line)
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

// promised describes the names that users of the module in a folder may rely on, one sorted line for each name, field
// and method.
func promised(t *testing.T, dir string) (lines []string) {
	code := loadModule(t, dir)
	for _, p := range code.packages {
		name := strings.TrimPrefix(p.ImportPath, module)
		ids, isShown := shownElsewhere[name]
		if !isShown && !slices.Contains(userPackages, name) {
			continue
		}

		pkg, err := code.compiled.Import(p.ImportPath)
		if err != nil {
			t.Fatal(err)
		}
		if !isShown {
			ids = slices.DeleteFunc(pkg.Scope().Names(), func(id string) bool { return !token.IsExported(id) })
		}

		withheld := notForUsers(parseWithComments(t, p))
		for _, id := range ids {
			for _, line := range describe(pkg.Scope().Lookup(id)) {
				member, _, _ := strings.Cut(id+line, " ")
				if !withheld[id] && !withheld[member] {
					lines = append(lines, name+" "+id+line)
				}
			}
		}
	}
	slices.Sort(lines)
	return lines
}

var otherAudience = regexp.MustCompile(`^(An? )?\w+ is for (adapters|launchers|tools|package)\b`)

// notForUsers returns the declarations whose comments address other parts of ringrun, as "Name" or "Type.Method".
func notForUsers(files []*ast.File) map[string]bool {
	names := map[string]bool{}
	add := func(name string, comment *ast.CommentGroup) {
		names[name] = otherAudience.MatchString(oneLine(comment.Text()))
	}

	for _, file := range files {
		for _, decl := range file.Decls {
			switch decl := decl.(type) {
			case *ast.FuncDecl:
				name := decl.Name.Name
				if decl.Recv != nil {
					name = strings.TrimPrefix(types.ExprString(decl.Recv.List[0].Type), "*") + "." + name
				}
				add(name, decl.Doc)
			case *ast.GenDecl:
				for _, spec := range decl.Specs {
					if spec, ok := spec.(*ast.TypeSpec); ok {
						add(spec.Name.Name, cmp.Or(spec.Doc, decl.Doc))
					}
				}
			}
		}
	}
	return names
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
