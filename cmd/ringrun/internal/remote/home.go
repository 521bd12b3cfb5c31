package remote

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// A host's home folder may have another path than the launcher's, and may be read-only.

// belowHome returns the path below this host's home folder that corresponds to one below the launcher's. It returns "" if
// there is none, or if that is the same path.
func belowHome(path, launcherHome string) string {
	home, err := os.UserHomeDir()
	if err != nil || launcherHome == "" || !isWithin(path, launcherHome) {
		return ""
	}

	name, _ := filepath.Rel(launcherHome, path) // isWithin has succeeded
	if here := filepath.Join(home, name); here != filepath.Clean(path) {
		return here
	}
	return ""
}

// WritableFolder returns the folder on this host for one that the user has named for the run, such as that of -checkpoint.
// The user's shell has replaced ~ by the launcher's home folder, which may belong to another account here.
func (d Delivery) WritableFolder(path string) string {
	if here := belowHome(path, d.Home); here != "" && !mayWriteIn(path) {
		return here
	}
	return path
}

// mayWriteIn reports whether this process can create a file in a folder, if need be after creating the folder.
func mayWriteIn(dir string) bool {
	_, err := os.Lstat(dir)
	if parent := filepath.Dir(dir); errors.Is(err, fs.ErrNotExist) && parent != dir {
		return mayWriteIn(parent)
	}
	return isFolder(dir) && unix.Access(dir, unix.W_OK|unix.X_OK) == nil
}

// ownFolders are the variables that move ringrun's files, with the usual place below the home folder.
var ownFolders = map[string]string{
	"XDG_STATE_HOME": ".local/state",
	"XDG_CACHE_HOME": ".cache",
}

// AvoidReadOnlyHome makes this process keep its files in the folder of -cache, if it runs from there and cannot write to
// their usual place. It returns the variables that it has set. Workers must not inherit them, since their libraries would
// no longer find what the user has downloaded.
func AvoidReadOnlyHome() (variables []string) {
	self, err := os.Executable()
	if err != nil || !IsCached(self) {
		return nil
	}
	cache := filepath.Dir(filepath.Dir(self))
	home, _ := os.UserHomeDir() // without one, the usual places do not exist
	if isWithin(cache, home) {
		return nil
	}

	for variable, usual := range ownFolders {
		isUsable := home != "" && mayWriteIn(filepath.Join(home, usual, "ringrun"))
		if os.Getenv(variable) == "" && !isUsable && os.Setenv(variable, filepath.Join(cache, filepath.Base(usual))) == nil {
			variables = append(variables, variable)
		}
	}
	return variables
}
