package agent

import (
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/python"
)

// What the agent does for Python programs: it finds their interpreter on this host, lets them
// import ringrun, and keeps their last traceback for ringrun autopsy.

// resolveScript sets the program and the arguments with which a script starts on this host.
func (a *agent) resolveScript(s *Start) error {
	if s.Script == nil {
		return nil
	}
	if a.python == nil {
		python, err := a.findPython(*s)
		if err != nil {
			return err
		}
		a.python = &python
	}

	s.Path, s.Args = s.Script.Command(*a.python, a.place.Place, a.startIn(s.Dir))
	return nil
}

func (a *agent) findPython(s Start) (string, error) {
	if !s.Remote && s.Script.Found != "" {
		return s.Script.Found, nil
	}

	python, err := s.Script.Interpreter(a.startIn(s.Dir), slices.Concat(os.Environ(), s.Env))
	if err != nil {
		return "", err
	}
	if text := s.Script.NoteOn(python); text != "" {
		a.noteOnWorkers(text)
	}
	return python, nil
}

// pythonEnv returns the variables with which a worker can import ringrun. All workers get them, since any program
// may be a wrapper that starts Python.
func (a *agent) pythonEnv(s Start, env []string) []string {
	added, err := python.Env(value(env, "PYTHONPATH"))
	if err != nil && s.Script != nil {
		a.send(Event{Kind: EvNote, Text: fmt.Sprintf("scripts cannot import ringrun: %v: set HOME, or XDG_CACHE_HOME, to a writable directory", err)})
	}
	if value(env, "PYTHONUNBUFFERED") == "" { // its output is a pipe, and should appear as on a terminal
		added = append(added, "PYTHONUNBUFFERED=1")
	}
	if s.Script != nil {
		added = append(added, "RINGRUN_SCRIPT=1") // see sitecustomize.py
		added = append(added, a.place.importsEnv()...)
		added = append(added, python.AllocatorEnv(value(env, "GLIBC_TUNABLES"))...)
	}
	return added
}

// A traceback collects the last traceback in the lines of a worker's stderr.
type traceback struct {
	lines []string
	open  bool // the line with the exception has not come yet
}

const tracebackLines = 60 // of a longer one the innermost calls are kept

func (t *traceback) add(line string) {
	const head = "Traceback (most recent call last):"
	switch {
	case strings.HasSuffix(line, head): // a progress bar may stand before it
		t.lines, t.open = []string{head}, true
	case t.open:
		if t.lines = append(t.lines, line); len(t.lines) > tracebackLines {
			t.lines = slices.Delete(t.lines, 1, 2)
		}
		t.open = strings.HasPrefix(line, " ")
	}
}
