package python

import (
	"bytes"
	"os"
	"path/filepath"
	"regexp"
	"testing"
)

// TestVersion checks that the number has a form that is valid both for a Go module and for a wheel.
func TestVersion(t *testing.T) {
	if got := Version(); !regexp.MustCompile(`^\d+\.\d+\.\d+$`).MatchString(got) {
		t.Errorf("Version() = %q, want MAJOR.MINOR.PATCH", got)
	}
}

func TestBundleHasEveryModule(t *testing.T) {
	all := bundle()
	for _, name := range modules() {
		if bytes.Contains(source(name), []byte("'''")) {
			t.Errorf("%s has triple single quotes, which would end its string in the bundle", name)
		}
		if !bytes.Contains(all, source(name)) {
			t.Errorf("the bundle lacks %s", name)
		}
	}
}

func TestInstallRepairsAFile(t *testing.T) {
	t.Setenv("XDG_CACHE_HOME", t.TempDir())
	dir, err := install()
	if err != nil {
		t.Fatal(err)
	}

	const name = "ringrun/__init__.py"
	if err := os.Truncate(filepath.Join(dir, name), 10); err != nil {
		t.Fatal(err)
	}
	if _, err := install(); err != nil {
		t.Fatal(err)
	}

	if got, _ := os.ReadFile(filepath.Join(dir, name)); !bytes.Equal(got, source(name)) {
		t.Errorf("%s has %d bytes, want %d", name, len(got), len(source(name)))
	}
}
