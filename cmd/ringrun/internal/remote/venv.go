package remote

import (
	"os"
	"path/filepath"
	"slices"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/datafiles"
)

// UseOwnEnvironment puts the folder of this executable first in PATH, if that is the bin folder of a Python environment
// with torch, and the user has not activated any. So venv/bin/ringrun python train.py runs venv/bin/python.
//
// An environment without torch, such as pipx makes, holds only the command, and its Python is of no use to a script.
func UseOwnEnvironment() error {
	self, err := os.Executable()
	if err != nil {
		return nil // as without /proc; the commands that need the executable report that
	}

	bin := filepath.Dir(self)
	search := os.Getenv("PATH")
	if isActivated() || slices.Contains(filepath.SplitList(search), bin) {
		return nil
	}
	python := filepath.Join(bin, "python")
	if !datafiles.IsEnvironment(filepath.Dir(bin)) || !exists(python) || lacksTorch(python, "/", append(os.Environ(), "PYTHONPATH=")) {
		return nil
	}

	if search != "" {
		search = string(filepath.ListSeparator) + search
	}
	return os.Setenv("PATH", bin+search)
}

// isActivated reports whether the user has chosen an environment. Conda activates base in every shell.
func isActivated() bool {
	conda := os.Getenv("CONDA_DEFAULT_ENV")
	return os.Getenv("VIRTUAL_ENV") != "" || (conda != "" && conda != "base")
}
