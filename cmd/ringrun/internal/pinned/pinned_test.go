package pinned

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestContentsOutlastThePath(t *testing.T) {
	cache := t.TempDir()
	t.Setenv("HOME", cache)
	t.Setenv("XDG_CACHE_HOME", "")
	path := filepath.Join(t.TempDir(), "prog")
	write := func(text string) { check(t, os.WriteFile(path, []byte(text), 0o700)) }

	write("first")
	check(t, os.Chtimes(path, time.Time{}, time.Unix(1, 0)))
	f, err := Open(path)
	check(t, err)
	expect := func(when string, isInPlace bool) {
		t.Helper()
		got, err := f.Path()
		text, _ := os.ReadFile(got)
		if err != nil || string(text) != "first" || (got == path) != isInPlace {
			t.Errorf("%s: %s has %q, %v", when, got, text, err)
		}
	}

	write("other")
	if _, err := f.Path(); err == nil || !strings.Contains(err.Error(), path+" has changed") {
		t.Errorf("overwritten: got %v", err)
	}
	write("first")
	expect("restored", true)

	check(t, os.Remove(path))
	expect("removed", false)
	write("other")
	expect("replaced", false)
	check(t, os.RemoveAll(cache))
	expect("without the cache", false)
	write("first")
	expect("installed again", true)
}
