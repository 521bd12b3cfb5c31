// Package statedir finds the folder in which a peer keeps files that outlast its run.
package statedir

import (
	"os"
	"path/filepath"
)

// Path returns the path of an entry of ringrun's folder in $XDG_STATE_HOME, or else in ~/.local/state.
func Path(name string) (string, error) {
	state := os.Getenv("XDG_STATE_HOME")
	if !filepath.IsAbs(state) {
		home, err := os.UserHomeDir()
		if err != nil {
			return "", err
		}
		state = filepath.Join(home, ".local", "state")
	}
	return filepath.Join(state, "ringrun", name), nil
}
