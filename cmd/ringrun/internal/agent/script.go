package agent

import (
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/python"
)

// What the agent does for Python programs: it finds their interpreter and their folder on this host, lets them
// import ringrun, and keeps their last traceback for ringrun autopsy.

// resolveScript sets the program, the arguments and the folder with which a script starts on this host.
func (a *agent) resolveScript(s *Start) (err error) {
	if s.Script == nil {
		return nil
	}
	if s.Packed && a.copy == "" {
		if a.copy, err = s.Script.Unpack(s.Path); err != nil {
			return fmt.Errorf("copy of %s: %w", s.Script.Folder, err)
		}
		if a.dir = s.Script.StartIn(s.Dir, a.copy); a.dir != "" {
			host, _ := os.Hostname()
			a.send(Event{Kind: EvNote, Text: fmt.Sprintf("workers on %s start in a copy of %s: %s", host, s.Dir, a.dir)})
		}
	}
	s.Path, s.Args, err = s.Script.Command(a.copy)
	return err
}

// pythonEnv returns the variables with which a worker can import ringrun. All workers get them, since any program
// may be a wrapper that starts Python.
func (a *agent) pythonEnv(s Start, env []string) []string {
	added, err := python.Env(value(env, "PYTHONPATH"))
	if err != nil && s.Script != nil {
		a.send(Event{Kind: EvNote, Text: fmt.Sprintf("scripts cannot import ringrun: %v: set HOME, or XDG_CACHE_HOME, to a folder that can be written", err)})
	}
	if value(env, "PYTHONUNBUFFERED") == "" { // its output is a pipe, and should appear as on a terminal
		added = append(added, "PYTHONUNBUFFERED=1")
	}
	if s.Script != nil {
		added = append(added, "RINGRUN_SCRIPT=1") // see sitecustomize.py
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
