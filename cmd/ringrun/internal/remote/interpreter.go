package remote

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/datafiles"
	"github.com/ringrun/ringrun/membership/input"
)

// A login by ssh does not activate the user's environment, and another host may have it under another home folder. So
// the agent looks for the interpreter in the places that the command line can mean, and takes the first that has torch.

// mayFindTorch matches scripts that change where Python looks for modules, or can do without some.
var mayFindTorch = regexp.MustCompile(`\bsys\.path\b|\baddsitedir\b|\bImportError\b|\bModuleNotFoundError\b`)

// describeInterpreter records what the launcher's host knows about the interpreter.
func (s *Script) describeInterpreter() {
	s.Found = lookPath(s.Python, os.Getenv("PATH"))
	s.InEnvironment = s.Found != "" && datafiles.IsEnvironment(filepath.Dir(filepath.Dir(s.Found)))

	text, _ := os.ReadFile(s.File) // there is none with -m
	s.NeedsTorch = s.Trains() && !mayFindTorch.Match(text) && !runsPrograms.Match(text)
}

// lookPath returns the absolute path of a program, or "". A name without a slash is looked for in the folders of search.
func lookPath(name, search string) string {
	name, err := input.Path(name)
	if err != nil || name == "" {
		return ""
	}

	dirs := filepath.SplitList(search)
	if strings.Contains(name, "/") {
		dirs = []string{""}
	}
	for _, dir := range dirs {
		path, _ := filepath.Abs(filepath.Join(dir, name)) // LookPath refuses ""
		if _, err := exec.LookPath(path); err == nil {
			return path
		}
	}
	return ""
}

// Interpreter returns the Python of this host for workers with that folder and environment. It returns "" for a script
// that is executable.
func (s *Script) Interpreter(dir string, env []string) (string, error) {
	if s.Python == "" {
		return "", nil
	}

	var found []string
	for _, name := range s.interpreters() {
		path := lookPath(name, searchPath(env))
		if path == "" || slices.Contains(found, path) {
			continue
		}
		if !lacksTorch(path, dir, env) {
			return path, nil
		}
		found = append(found, path)
	}

	const remedy = "each host needs its own Python with torch: at the same path as on the launcher's host, " +
		"at the same path relative to the home directory, or under the same name in PATH"
	switch {
	case len(found) == 0:
		return "", fmt.Errorf("there is no %s: %s", strings.Join(s.interpreters(), " and no "), remedy)
	case s.NeedsTorch:
		return "", fmt.Errorf("torch is not installed for %s: %s", strings.Join(found, " or "), remedy)
	}
	return found[0], nil
}

// NoteOn returns what the user should know of a result of Interpreter, or "". The text completes "workers on HOST".
func (s *Script) NoteOn(python string) string {
	if !s.InEnvironment || python == "" || strings.HasSuffix(python, strings.TrimPrefix(s.Found, s.Home)) {
		return ""
	}
	return fmt.Sprintf("use %s in place of %s, so they may have different packages", python, s.Found)
}

// interpreters returns the names and paths that may be the user's Python on this host, the most likely first.
func (s *Script) interpreters() []string {
	var same []string
	if s.Found != "" {
		same = append(same, s.Found)
	}
	if rest, inHome := strings.CutPrefix(s.Found, s.Home+"/"); inHome && s.Home != "" {
		same = append(same, "~/"+rest)
	}
	same = slices.DeleteFunc(same, func(name string) bool { return name == s.Python })

	if s.InEnvironment && !strings.Contains(s.Python, "/") {
		return append(same, s.Python)
	}
	return append([]string{s.Python}, same...)
}

// searchPath joins all values of PATH in env, the last one first: that is the one of -env.
func searchPath(env []string) string {
	var values []string
	for _, variable := range slices.Backward(env) {
		if value, isPath := strings.CutPrefix(variable, "PATH="); isPath {
			values = append(values, value)
		}
	}
	return strings.Join(values, string(filepath.ListSeparator))
}

// probeWait bounds lacksTorch. It is well below the lease, since the agent does nothing else meanwhile.
const probeWait = 3 * time.Second

// lacksTorch reports whether an interpreter says that it cannot find torch. It does not import torch, which takes seconds.
func lacksTorch(python, dir string, env []string) bool {
	ctx, cancel := context.WithTimeout(context.Background(), probeWait)
	defer cancel()

	const missing = 42
	cmd := exec.CommandContext(ctx, python, "-c",
		fmt.Sprintf("import importlib.util, sys; sys.exit(0 if importlib.util.find_spec('torch') else %d)", missing))
	cmd.Dir, cmd.Env = dir, env
	exit, hasExited := errors.AsType[*exec.ExitError](cmd.Run())
	return hasExited && exit.ExitCode() == missing
}
