package releases

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/ringrun/ringrun/ring/ringtest"
)

// This file builds the releases and today's code, and runs their programs.

const module = "github.com/ringrun/ringrun"

// A release is a commit that users have.
type release struct {
	commit string

	// What it has besides checkpoints, audits and black boxes.
	modelFiles, tables, python, catalogs, wrappedLoop, firstSettings bool
}

// releases lists all of them, the oldest first. A new release needs a row here, and its names in testdata/api.txt of
// package docs.
var releases = []release{
	{commit: "ee8ae12"},
	{commit: "8faea9a", modelFiles: true, tables: true},
	{commit: "01b817e", modelFiles: true, tables: true, python: true},
	{commit: "dd65944", modelFiles: true, tables: true, python: true},
	{commit: "61ee11f", modelFiles: true, tables: true, python: true, catalogs: true},
	{commit: "162cbb5", modelFiles: true, tables: true, python: true, catalogs: true, wrappedLoop: true},
	{commit: "448a37b", modelFiles: true, tables: true, python: true, catalogs: true, wrappedLoop: true, firstSettings: true},
}

// buildDir holds all sources and executables until the tests have ended.
var buildDir string

func TestMain(m *testing.M) {
	dir, err := os.MkdirTemp("", "ringrun-releases")
	if err != nil {
		panic(err)
	}
	defer os.RemoveAll(dir)
	buildDir = dir
	m.Run()
}

// forEach runs a test for each release that has something. The merge tier has only the last release.
func forEach(t *testing.T, has func(release) bool, test func(t *testing.T, r release)) {
	ringtest.NeedTier(t, ringtest.Merge)
	if testing.Short() {
		t.Skip("builds the releases")
	}
	for _, r := range releases {
		if has != nil && !has(r) {
			continue
		}
		t.Run(r.commit, func(t *testing.T) {
			if r != releases[len(releases)-1] {
				ringtest.NeedTier(t, ringtest.Full)
			}
			if exec.Command("git", "cat-file", "-e", r.commit+"^{commit}").Run() != nil {
				t.Skip("this clone does not have the commit")
			}
			test(t, r)
		})
	}
}

// made remembers the results of once.
var made sync.Map

// once returns a path below buildDir, which create fills the first time that it is asked for.
func once(t *testing.T, name string, create func(path string) error) string {
	t.Helper()
	path := filepath.Join(buildDir, name)
	result, _ := made.LoadOrStore(name, sync.OnceValue(func() error {
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			return err
		}
		return create(path)
	}))
	if err := result.(func() error)(); err != nil {
		t.Fatalf("%s: %v", name, err)
	}
	return path
}

func runIn(dir string, args ...string) error {
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), "GOGC=400") // the compiler is faster with fewer garbage collections
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w\n%s", strings.Join(args, " "), err, out)
	}
	return nil
}

func goBuild(dir, pkg, exe string) error {
	return runIn(dir, "go", "build", "-mod=mod", "-buildvcs=false", "-ldflags=-s -w", "-o", exe, pkg)
}

func root(t *testing.T) string {
	t.Helper()
	dir, err := filepath.Abs("../..")
	if err != nil {
		t.Fatal(err)
	}
	return dir
}

// today returns a program of this checkout.
func today(t *testing.T, pkg string) string {
	t.Helper()
	dir := root(t)
	return once(t, "today/"+filepath.Base(pkg), func(exe string) error {
		return runIn(dir, "go", "build", "-ldflags=-s -w", "-o", exe, "./"+pkg)
	})
}

// tablesProgram is the package of the program in testdata/tables, in this checkout and in the source of a release.
const tablesProgram = "docs/releases/testdata/tables"

// wrappedLoop is the package of the release's example docs/examples/lines. It is copied there, out of the module of the
// examples, so that it is built like the other programs.
const wrappedLoop = "cmd/lines"

// source returns the files of the release, with tablesProgram and wrappedLoop added.
func (r release) source(t *testing.T) string {
	t.Helper()
	checkout := root(t)
	return once(t, r.commit+"/source", func(dir string) error {
		archive := dir + ".tar"
		if err := runIn(checkout, "git", "archive", "-o", archive, r.commit); err != nil {
			return err
		}
		if err := os.CopyFS(filepath.Join(dir, tablesProgram), os.DirFS("testdata/tables")); err != nil {
			return err
		}
		if err := runIn(dir, "tar", "xf", archive); err != nil || !r.wrappedLoop {
			return err
		}
		return os.CopyFS(filepath.Join(dir, wrappedLoop), os.DirFS(filepath.Join(dir, "docs/examples/lines")))
	})
}

// built returns a program as the release builds it.
func (r release) built(t *testing.T, pkg string) string {
	t.Helper()
	source, kept := r.source(t), r.keptPath(t, pkg)
	if _, err := os.Stat(kept); err == nil {
		return kept
	}

	// Another run of the tests may look for the file meanwhile, so it appears at once.
	unfinished := fmt.Sprint(kept, ".", os.Getpid())
	once(t, r.commit+"/built/"+filepath.Base(pkg), func(string) error {
		if err := goBuild(source, "./"+pkg, unfinished); err != nil {
			return err
		}
		return os.Rename(unfinished, kept)
	})
	return kept
}

// keptPath returns the path for an executable of the release. With TEST_TOOLS, which .ci/run sets, later runs find it there.
func (r release) keptPath(t *testing.T, pkg string) string {
	t.Helper()
	recipe := sha256.New()
	fmt.Fprintln(recipe, runtime.Version(), runtime.GOARCH, os.Getenv("CGO_ENABLED"))

	if pkg == tablesProgram { // its source is today's
		text, err := os.ReadFile("testdata/tables/main.go")
		if err != nil {
			t.Fatal(err)
		}
		recipe.Write(text)
	}

	tools := cmp.Or(os.Getenv("TEST_TOOLS"), buildDir)
	return filepath.Join(tools, "releases", fmt.Sprintf("%s-%.4x", r.commit, recipe.Sum(nil)), filepath.Base(pkg))
}

// rebuilt returns an example program of the release, such as cmd/mnist, built with today's code. It is a module of its
// own then, as the program of a user is who has copied the example.
func (r release) rebuilt(t *testing.T, pkg string) string {
	t.Helper()
	source, checkout := r.source(t), root(t)
	dir := once(t, r.commit+"/example", func(dir string) error {
		if err := os.CopyFS(filepath.Join(dir, "cmd"), os.DirFS(filepath.Join(source, "cmd"))); err != nil {
			return err
		}
		if err := rewriteImports(dir, module+"/cmd/", "example/cmd/"); err != nil {
			return err
		}
		if err := runIn(dir, "cp", filepath.Join(checkout, "go.mod"), filepath.Join(checkout, "go.sum"), "."); err != nil {
			return err
		}
		return runIn(dir, "go", "mod", "edit", "-module", "example", "-require", module+"@v0.0.0", "-replace", module+"="+checkout)
	})
	return once(t, r.commit+"/rebuilt/"+filepath.Base(pkg), func(exe string) error { return goBuild(dir, "./"+pkg, exe) })
}

func rewriteImports(dir, from, to string) error {
	return filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, ".go") {
			return err
		}
		text, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		return os.WriteFile(path, []byte(strings.ReplaceAll(string(text), `"`+from, `"`+to)), 0o600)
	})
}

// A user runs programs in a folder that is also their home.
type user struct {
	*testing.T
	dir string
	env []string // further variables
}

func newUser(t *testing.T) user { return user{T: t, dir: t.TempDir()} }

// patience is the time after which a command counts as hanging.
const patience = 5 * time.Minute

// command prepares a program. Each of args may be several arguments, with spaces between them.
func (u user) command(args ...string) *exec.Cmd {
	ctx, cancel := context.WithTimeout(u.Context(), patience)
	u.Cleanup(cancel)

	var words []string
	for _, arg := range args {
		if filepath.IsAbs(arg) {
			words = append(words, arg)
		} else {
			words = append(words, strings.Fields(arg)...)
		}
	}
	cmd := exec.CommandContext(ctx, words[0], words[1:]...)
	cmd.Dir = u.dir
	cmd.Env = append(os.Environ(), "HOME="+u.dir, "XDG_STATE_HOME=", "XDG_CACHE_HOME=", "XDG_RUNTIME_DIR="+u.dir, "OMP_NUM_THREADS=1")
	cmd.Env = append(cmd.Env, u.env...)
	return cmd
}

// run runs a program that must succeed, and returns its output.
func (u user) run(args ...string) string {
	u.Helper()
	out, err := u.command(args...).CombinedOutput()
	if err != nil {
		u.Fatalf("%.500s: %v\n%.5000s", strings.Join(args, " "), err, out)
	}
	return string(out)
}

func (u user) write(name, text string) {
	u.Helper()
	if err := os.WriteFile(filepath.Join(u.dir, name), []byte(text), 0o600); err != nil {
		u.Fatal(err)
	}
}

// after returns the rest of the first line of an output that has a marker.
func (u user) after(output, marker string) string {
	u.Helper()
	_, rest, found := strings.Cut(output, marker)
	if !found {
		u.Fatalf("no %q in the output:\n%s", marker, output)
	}
	line, _, _ := strings.Cut(rest, "\n")
	return line
}
