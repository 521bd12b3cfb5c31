package docs

import (
	"cmp"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest"
)

// TestPlatforms checks that the code is well typed on systems that no test runs on. That takes a tenth of the time of
// compiling it for them. For macOS, .ci/run does compile and vet it.
func TestPlatforms(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Full)
	for _, tt := range []struct {
		os, arch string
		args     []string
	}{
		{"linux", "386", []string{"./..."}},
		{"windows", "amd64", []string{"./elastic/loop", "./elastic/data", "./gorgonia_bridge"}},
	} {
		t.Run(tt.os+"/"+tt.arch, func(t *testing.T) {
			t.Parallel()
			set, checked := token.NewFileSet(), map[string]*types.Package{"unsafe": types.Unsafe}
			for _, p := range list(t, "..", []string{"GOOS=" + tt.os, "GOARCH=" + tt.arch}, append([]string{"-deps"}, tt.args...)...) {
				if p.ImportPath == "unsafe" || strings.HasSuffix(p.ImportPath, ".test") {
					continue
				}
				var files []*ast.File
				for _, name := range p.GoFiles {
					f, err := parser.ParseFile(set, filepath.Join(p.Dir, name), nil, parser.SkipObjectResolution)
					if err != nil {
						t.Fatal(err)
					}
					files = append(files, f)
				}
				check := types.Config{
					Importer:         importFunc(func(path string) *types.Package { return checked[cmp.Or(p.ImportMap[path], path)] }),
					IgnoreFuncBodies: !strings.HasPrefix(p.ImportPath, module),
					Sizes:            types.SizesFor("gc", tt.arch),
					Error:            func(err error) { t.Error(err) },
				}
				path, _, _ := strings.Cut(p.ImportPath, " ") // without the test that it is built for
				checked[p.ImportPath], _ = check.Check(path, set, files, nil)
			}
		})
	}
}

type importFunc func(path string) *types.Package

func (f importFunc) Import(path string) (*types.Package, error) { return f(path), nil }
