// Package xdg finds the folders of this user, by the XDG Base Directory Specification.
// A variable with a relative path counts as not set, as it wants.
package xdg

import (
	"os"
	"path/filepath"
	"syscall"
)

// State is for what outlives a restart and is of no use elsewhere: logs, black boxes,
// the secrets of runs that go on without their launcher.
func State() (string, error) { return folder("XDG_STATE_HOME", ".local/state") }

// Cache is for what can be made again.
func Cache() (string, error) {
	if dir, err := os.UserCacheDir(); err == nil {
		return dir, nil
	}
	return folder("XDG_CACHE_HOME", ".cache")
}

// Runtime is emptied when the user has logged out; "" if there is none.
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

// Make makes a folder that only this user can read, and those above it that are missing. Folders that root
// makes get the owner of the folder around them: after sudo, which may keep HOME, the user can still write
// there.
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
			_ = os.Lchown(m, int(owner.Uid), int(owner.Gid)) // it is root's then
		}
	}
	return nil
}
