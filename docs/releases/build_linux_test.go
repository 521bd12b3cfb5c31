package releases

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
)

const module = "github.com/ringrun/ringrun"

// buildDir holds all executables until the tests have ended.
var buildDir string

func TestMain(m *testing.M) {
	dir, err := os.MkdirTemp("", "ringrun-releases")
	if err != nil {
		panic(err)
	}
	defer os.RemoveAll(dir)
	buildDir = dir
	m.Run()

	if preloaded.stop != nil {
		preloaded.stop()
	}
}

// checkout returns the source of the programs that the tests run: this one, or that of -record.
func checkout() (string, error) {
	if isRecording() {
		return filepath.Abs(*record)
	}
	return filepath.Abs("../..")
}

// built has a function for each package, which builds it once.
var built sync.Map

// program returns the executable of a package. That is a command of the checkout, such as cmd/mnist, or a folder below
// testdata, which is built as a user's module.
func program(t *testing.T, pkg string) string {
	t.Helper()
	exe := filepath.Join(buildDir, filepath.Base(pkg))
	build, _ := built.LoadOrStore(pkg, sync.OnceValue(func() error {
		source, err := checkout()
		if err != nil {
			return err
		}
		if strings.HasPrefix(pkg, "testdata/") {
			return buildAsUser(source, pkg, exe)
		}
		return goBuild(source, "./"+pkg, exe)
	}))

	if err := build.(func() error)(); err != nil {
		t.Fatal(err)
	}
	return exe
}

// buildAsUser builds a program in a module of its own, where it cannot import internal packages.
func buildAsUser(source, pkg, exe string) error {
	dir := exe + "-module"
	if err := os.CopyFS(dir, os.DirFS(pkg)); err != nil {
		return err
	}

	// The checkout's own requirements spare the module a search for versions.
	if err := runIn(dir, "cp", filepath.Join(source, "go.mod"), filepath.Join(source, "go.sum"), "."); err != nil {
		return err
	}
	if err := runIn(dir, "go", "mod", "edit", "-module", "example", "-require", module+"@v0.0.0", "-replace", module+"="+source); err != nil {
		return err
	}
	return goBuild(dir, ".", exe)
}

func goBuild(dir, pkg, exe string) error {
	return runIn(dir, "go", "build", "-buildvcs=false", "-ldflags=-s -w", "-o", exe, pkg)
}

func runIn(dir string, args ...string) error {
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Dir = dir
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w\n%s", strings.Join(args, " "), err, out)
	}
	return nil
}

// pythonWith returns a Python that has a library, or skips the test.
func pythonWith(t *testing.T, library string) string {
	t.Helper()
	for _, python := range []string{"python3", "/usr/bin/python3"} {
		const probe = "import importlib.util as u, sys; assert u.find_spec(sys.argv[1]); print(sys.executable)"
		if out, err := exec.Command(python, "-c", probe, library).Output(); err == nil {
			return strings.TrimSpace(string(out))
		}
	}
	t.Skipf("no Python with %s", library)
	return ""
}
