package xdg

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

func TestFolders(t *testing.T) {
	home := t.TempDir()
	t.Setenv("HOME", home)
	for _, set := range []string{"", "relative", "/elsewhere"} {
		want := func(usual string) string {
			if set == "/elsewhere" {
				return set
			}
			return filepath.Join(home, usual)
		}
		for _, name := range []string{"XDG_STATE_HOME", "XDG_CACHE_HOME", "XDG_RUNTIME_DIR"} {
			t.Setenv(name, set)
		}
		if got, err := State(); err != nil || got != want(".local/state") {
			t.Errorf("XDG_STATE_HOME=%s: %s, %v", set, got, err)
		}
		if got, err := folder("XDG_CACHE_HOME", ".cache"); err != nil || got != want(".cache") {
			t.Errorf("XDG_CACHE_HOME=%s: %s, %v", set, got, err)
		}
		if _, err := Cache(); err != nil {
			t.Errorf("XDG_CACHE_HOME=%s: %v", set, err)
		}
		if got := Runtime(); got != "" && got != "/elsewhere" {
			t.Errorf("XDG_RUNTIME_DIR=%s: %s", set, got)
		}
	}
}

// Root makes folders in the home of somebody else, as under sudo.
func TestMakeForUser(t *testing.T) {
	if os.Getuid() != 0 {
		t.Skip("needs root, to be somebody else")
	}
	const user = 12345
	home := t.TempDir()
	if err := os.Chown(home, user, user); err != nil {
		t.Fatal(err)
	}
	if err := Make(filepath.Join(home, ".local", "state")); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{".local", ".local/state"} {
		st, err := os.Stat(filepath.Join(home, name))
		if err != nil {
			t.Fatal(err)
		}
		if owner := st.Sys().(*syscall.Stat_t).Uid; owner != user || st.Mode().Perm() != 0o700 {
			t.Errorf("%s belongs to %d, with mode %v", name, owner, st.Mode())
		}
	}
}
