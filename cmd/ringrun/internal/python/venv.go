package python

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
)

// UseOwnEnvironment puts the folder of this executable first in PATH, if that is the bin folder of a Python environment
// with torch, and the user has not activated any. So venv/bin/ringrun python train.py runs venv/bin/python.
//
// An environment without torch, such as pipx makes, holds only the command, and its Python is of no use to a script.
func UseOwnEnvironment(ctx context.Context) error {
	self, err := os.Executable()
	if err != nil {
		return nil // as without /proc; the commands that need the executable report that
	}

	bin := filepath.Dir(self)
	search := os.Getenv("PATH")
	if isActivated() || slices.Contains(filepath.SplitList(search), bin) {
		return nil
	}
	if !isEnvironment(filepath.Dir(bin)) || !hasTorch(ctx, filepath.Join(bin, "python")) {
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

// isEnvironment reports whether dir is a virtual environment or a conda environment.
func isEnvironment(dir string) bool {
	return slices.ContainsFunc([]string{"pyvenv.cfg", "conda-meta"}, func(name string) bool {
		_, err := os.Stat(filepath.Join(dir, name))
		return err == nil
	})
}

// hasTorch looks for torch without importing it, which takes seconds.
func hasTorch(ctx context.Context, python string) bool {
	const probe = "import importlib.util, sys; sys.exit(importlib.util.find_spec('torch') is None)"
	return exec.CommandContext(ctx, python, "-I", "-c", probe).Run() == nil
}
