package docs

import (
	"cmp"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"path"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// A source is the files of one package, with what their names refer to inside it.
type source struct {
	set   *token.FileSet
	files []*ast.File
	pkg   *types.Package
	uses  map[*ast.Ident]types.Object
}

func readSource(t *testing.T, dir string) source {
	s := source{set: token.NewFileSet(), uses: map[*ast.Ident]types.Object{}}
	for _, name := range list(t, "..", nil, "./"+dir)[0].GoFiles {
		f, err := parser.ParseFile(s.set, filepath.Join("..", dir, name), nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		s.files = append(s.files, f)
	}
	empty := importFunc(func(at string) *types.Package {
		p := types.NewPackage(at, path.Base(at))
		p.MarkComplete()
		return p
	})
	check := types.Config{Importer: empty, Error: func(error) {}} // names of other packages do not matter
	s.pkg, _ = check.Check(dir, s.set, s.files, &types.Info{Uses: s.uses})
	return s
}

// mainFile maps the second file of a feature to the file that has its attach method.
var mainFile = map[string]string{"auditcheck.go": "audit.go", "calls.go": "guide.go", "diverge.go": "checksums.go", "lockstep_turns.go": "lockstep.go"}

// file returns the name of the file that contains a position. All files of a feature count as its main file.
func (s source) file(at token.Pos) string {
	name := filepath.Base(s.set.Position(at).Filename)
	return cmp.Or(mainFile[name], name)
}

// features returns the files of package elastic that have an attach method.
func (s source) features(t *testing.T) map[string]bool {
	all := map[string]bool{}
	for _, f := range s.files {
		for _, d := range f.Decls {
			if fn, ok := d.(*ast.FuncDecl); ok && fn.Recv != nil && fn.Name.Name == "attach" {
				all[s.file(f.Pos())] = true
			}
		}
	}
	if !all["straggler.go"] {
		t.Fatalf("the features are %v", all)
	}
	return all
}

// isBuiltOn reports whether a feature may use another. All may read the measurements of speeds, and a Lockstep is a
// Guide whose program also takes its steps itself.
func isBuiltOn(feature, base string) bool {
	return base == "speeds.go" || (feature == "lockstep.go" && base == "guide.go")
}

// TestCoreNamesNoFeature holds that a feature of package elastic can be deleted: only its own file and
// features.go use what it declares, or the field in which it is kept.
func TestCoreNamesNoFeature(t *testing.T) {
	s := readSource(t, "elastic")
	features := s.features(t)
	fieldOf := map[types.Object]string{}
	for f := range s.pkg.Scope().Lookup("sideFeatures").Type().Underlying().(*types.Struct).Fields() {
		fieldOf[f] = s.file(f.Type().(*types.Named).Obj().Pos())
	}
	for id, o := range s.uses {
		if o.Pkg() != s.pkg {
			continue
		}
		user, owner := s.file(id.Pos()), s.file(o.Pos())
		if file, ok := fieldOf[o]; ok {
			owner = file
		}
		if features[owner] && user != owner && user != "features.go" && !(features[user] && isBuiltOn(user, owner)) {
			t.Errorf("%v names %s of the feature %s", s.set.Position(id.Pos()), id.Name, owner)
		}
	}
}

// TestFeatureIsSwitchedOnOnce holds that each feature is attached by one call, in features.go.
func TestFeatureIsSwitchedOnOnce(t *testing.T) {
	s := readSource(t, "elastic")
	calls := map[string][]string{}
	for id, o := range s.uses {
		if id.Name == "attach" {
			calls[s.file(o.Pos())] = append(calls[s.file(o.Pos())], s.file(id.Pos()))
		}
	}
	for feature := range s.features(t) {
		if got := strings.Join(calls[feature], ", "); got != "features.go" {
			t.Errorf("%s is switched on in %q, want once in features.go", feature, got)
		}
	}
}

// TestUsualPath holds the files of the usual path free of the words of side features, also where these are declared
// in other packages.
func TestUsualPath(t *testing.T) {
	for _, tt := range []struct{ dir, files, words string }{
		{"elastic", `^(commit|shards|mean|member|reports|generation|rendezvous|run|end)\.go$`, `(?i)straggl|skip|reserve|audit|checksum|flush|speed`},
		{"membership", `^(loop|gossip|join|admission|partition)\.go$`, `\bNAT|\bSTUN|Outwards|DialsOut|Via$`},
	} {
		s, files, words := readSource(t, tt.dir), regexp.MustCompile(tt.files), regexp.MustCompile(tt.words)
		seen := 0
		for _, f := range s.files {
			if !files.MatchString(s.file(f.Pos())) {
				continue
			}
			seen++
			for n := range ast.Preorder(f) {
				if id, ok := n.(*ast.Ident); ok && words.MatchString(id.Name) {
					t.Errorf("%v names %s", s.set.Position(id.Pos()), id.Name)
				}
			}
		}
		if want := strings.Count(tt.files, "|") + 1; seen != want {
			t.Errorf("%s has %d of the %d files %s", tt.dir, seen, want, tt.files)
		}
	}
}
