// Package xdg finds the user's folders for state, cache and runtime files, by the XDG Base Directory
// Specification. As that requires, a variable with a relative path is ignored.
package xdg

import (
	"os"
	"path/filepath"
	"syscall"
)

// State returns the folder for local data that must survive a reboot: logs, black boxes (the workers' flight
// recorder files), and the secrets of detached runs.
func State() (string, error) { return folder("XDG_STATE_HOME", ".local/state") }

// Cache returns the folder for files that can be recreated.
func Cache() (string, error) {
	if dir, err := os.UserCacheDir(); err == nil {
		return dir, nil
	}
	return folder("XDG_CACHE_HOME", ".cache")
}

// Runtime returns the folder that is emptied when the user logs out; "" if there is none.
func Runtime() string { return absolute("XDG_RUNTIME_DIR") }

func folder(name, usual string) (string, error) {
	if dir := absolute(name); dir != "" {
		return dir, nil
	}
	home, err := os.UserHomeDir()
	return filepath.Join(home, usual), err
}

func absolute(name string) string {
	if dir := os.Getenv(name); filepath.IsAbs(dir) {
		return dir
	}
	return ""
}

// Make creates a folder and its missing parents, readable only by this user. If root calls it, the new folders
// get the owner of their nearest existing parent, so that after sudo, which may keep HOME, the user can still
// write there.
func Make(dir string) error {
	var made []string
	around := dir
	for {
		if _, err := os.Stat(around); err == nil || around == filepath.Dir(around) {
			break
		}
		made, around = append(made, around), filepath.Dir(around)
	}
	if err := os.MkdirAll(dir, 0o700); err != nil || os.Geteuid() != 0 {
		return err
	}
	st, err := os.Stat(around)
	if err != nil {
		return err
	}
	if owner, ok := st.Sys().(*syscall.Stat_t); ok {
		for _, m := range made {
			_ = os.Lchown(m, int(owner.Uid), int(owner.Gid)) // on failure root keeps it
		}
	}
	return nil
}
