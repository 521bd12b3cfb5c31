package agent

import (
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/ownfiles"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/python"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/remote"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
)

// What the agent does for Python programs: it finds their interpreter and their folder on this host, lets them
// import ringrun, and keeps their last traceback for ringrun autopsy.

// A hostScript is how this host runs the script.
type hostScript struct {
	place  remote.Place
	python string
}

// resolveScript sets the program, the arguments and the folder with which a script starts on this host.
func (a *agent) resolveScript(s *Start) error {
	if s.Script == nil {
		return nil
	}
	if a.script == nil {
		if err := a.prepareScript(*s); err != nil {
			return err
		}
	}

	s.Path, s.Args = s.Script.Command(a.script.python, a.script.place, a.startIn(s.Dir))
	return nil
}

func (a *agent) prepareScript(s Start) (err error) {
	script := &hostScript{python: s.Script.Found}
	host, _ := os.Hostname()

	if s.Path != "" {
		script.place, err = s.Script.Settle(s.Path, s.Dir, s.runDirs())
		if err != nil {
			return fmt.Errorf("copy of %s: %w", s.Script.Root, err)
		}
		a.dir = script.place.Dir
		a.resultDirs = script.place.Results
	}

	if s.Remote || script.python == "" {
		script.python, err = s.Script.Interpreter(a.startIn(s.Dir), slices.Concat(os.Environ(), s.Env))
		if err != nil {
			script.place.Leave()
			return err
		}
		if text := s.Script.NoteOn(script.python); text != "" {
			script.place.Notes = append(script.place.Notes, text)
		}
	}

	for _, text := range script.place.Notes {
		a.note("workers on %s %s", host, text)
	}
	a.script = script
	return nil
}

// runDirs returns the folders in which ringrun itself writes, as the user has named them.
func (s *Start) runDirs() []string {
	dirs := []string{value(s.Env, checkpointVariable)}
	if s.Output != runs.DefaultOutput {
		dirs = append(dirs, s.Output)
	}
	return dirs
}

// leaveScript is called after the last worker.
func (a *agent) leaveScript() {
	if a.script != nil {
		_ = ownfiles.Do(func() error { // as if the agent had died
			a.script.place.Leave()
			return nil
		})
	}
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
