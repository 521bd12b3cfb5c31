package remote

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/datafiles"
	"github.com/ringrun/ringrun/membership/input"
)

// Python programs on other hosts. Each host has its own interpreter (interpreter.go). A host that shares the script's
// disk needs nothing more. Any other gets a tar file of the Python files in place of an executable (pack.go). Its agent
// compares that with the host's own files (place.go), and unpacks it if they differ (copy.go).

// A Script is a command line that runs Python.
type Script struct {
	Python string   // a name in PATH, an absolute path, or one from ~; "": the file is executable
	Args   []string // all after the interpreter
	At     int      // the index of the file in Args; -1: there is none, as with -m
	Project

	// Found is the path of the interpreter on the launcher's host.
	Found string
	// InEnvironment is set if Found belongs to a virtual or conda environment.
	InEnvironment bool
	// NeedsTorch is set if the script is sure to fail with an interpreter that lacks torch.
	NeedsTorch bool
	// Ringrun identifies the build of the first launcher, which the script's peers must have. Release 61ee11f leaves it empty.
	Ringrun string
}

var (
	pythonName     = regexp.MustCompile(`^(python|pypy)[0-9.]*t?$`)
	importsRingrun = regexp.MustCompile(`(?m)^\s*(import|from)\b[^#\n]*\bringrun\b`)
	importsTorch   = regexp.MustCompile(`(?m)^\s*(import|from)\b[^#\n]*\b(torch|horovod|transformers|trl|accelerate|(pytorch_)?lightning)\b`)
	runsPrograms   = regexp.MustCompile(`\bsubprocess\b|\bos\.(exec|spawn|system)`)
)

// findScript returns the Script that a command line runs, or nil if it is not Python's. p is what its first word names.
func findScript(p Program, args []string) (*Script, error) {
	s := &Script{Python: p.shown, Args: slices.Clone(args)}
	switch {
	case strings.HasSuffix(p.path, ".py"):
		s.Python, s.Args = "python3", append([]string{p.path}, args...)
		if text, runs := runsByItself(p.path); runs && !importsRingrun.MatchString(text) && !usesTorch(text) {
			return nil, nil // a program like any other, such as the wrapper of one in Go
		} else if runs {
			s.Python = ""
		}
	case !pythonName.MatchString(filepath.Base(p.path)):
		return nil, nil
	case strings.Contains(p.shown, "/") && !strings.HasPrefix(p.shown, "~"):
		s.Python = p.path
	}
	var module bool
	var err error
	if s.At, module = scriptAt(s.Args); module {
		s.Folder, err = os.Getwd()
	} else if s.At >= 0 {
		if s.Args[s.At], err = input.Path(s.Args[s.At]); err != nil {
			return nil, err
		}
		if _, err := os.Stat(s.Args[s.At]); err != nil {
			return nil, fmt.Errorf("no such script: %s; is the path right, relative to the directory in which ringrun was started?", s.Args[s.At])
		}
		s.File, err = filepath.Abs(s.Args[s.At])
		s.Folder = filepath.Dir(s.File)
	}

	s.Home, _ = os.UserHomeDir() // without one, no path is in it
	s.Root = s.findRoot()
	s.describeInterpreter()
	return s, err
}

// findRoot returns the value for Root.
func (s *Script) findRoot() string {
	dir, err := os.Getwd()
	if err != nil || !isWithin(s.Folder, dir) || !s.mayBeRoot(dir) {
		return s.Folder
	}
	return dir
}

// isWithin reports whether path is dir, or lies below it.
func isWithin(path, dir string) bool { return datafiles.IsWithin(path, dir) }

// usesTorch reports whether the text of a script imports torch or a library on top of it, and starts no other program.
func usesTorch(text string) bool {
	return importsTorch.MatchString(text) && !runsPrograms.MatchString(text)
}

// Trains reports whether the script uses torch or ringrun. Otherwise it may be a wrapper of another program.
func (s *Script) Trains() bool {
	text, _ := os.ReadFile(s.File) // there is none with -m
	return usesTorch(string(text)) || s.ImportsRingrun()
}

// ImportsRingrun reports whether the script, or a Python file near it, imports ringrun.
func (s *Script) ImportsRingrun() bool {
	imports := func(file string) bool {
		text, _ := os.ReadFile(file) // what cannot be read cannot be imported either
		return importsRingrun.Match(text)
	}
	if imports(s.File) || slices.ContainsFunc(s.Args, importsRingrun.MatchString) {
		return true
	}

	const mostFolders = 100 // the nearest ones; others are probably data
	folders := []string{s.Folder}
	for i := 0; i < min(len(folders), mostFolders); i++ {
		entries, _ := os.ReadDir(folders[i])
		for _, e := range entries {
			path := filepath.Join(folders[i], e.Name())
			if strings.HasSuffix(path, ".py") && e.Type().IsRegular() && imports(path) {
				return true
			}
			if e.IsDir() && !strings.HasPrefix(e.Name(), ".") {
				folders = append(folders, path)
			}
		}
	}
	return false
}

// runsByItself returns the text of a file, and reports whether it can be executed and names its interpreter.
func runsByItself(file string) (text string, runs bool) {
	b, _ := os.ReadFile(file) // Python says what is wrong with it
	st, err := os.Stat(file)
	line, _, _ := strings.Cut(string(b), "\n")
	return string(b), err == nil && st.Mode()&0o111 != 0 && strings.HasPrefix(line, "#!") && !strings.HasSuffix(line, "\r")
}

// scriptAt returns the index of the script among Python's arguments, or -1, and whether -m stands in its place.
func scriptAt(args []string) (at int, module bool) {
	for i := 0; i < len(args); i++ {
		arg := args[i]
		letter := strings.IndexAny(arg, "cmWX") // the options with a value
		switch {
		case !strings.HasPrefix(arg, "-"):
			return i, false
		case arg == "--check-hash-based-pycs":
			i++
		case arg == "-":
			return -1, false
		case letter < 0 || strings.HasPrefix(arg, "--"):
		case arg[letter] == 'c' || arg[letter] == 'm':
			return -1, arg[letter] == 'm'
		case letter == len(arg)-1:
			i++
		}
	}
	return -1, false
}

// ScriptName reports whether a command line runs Python, judging by its words alone, and returns the module or the
// script, without ".py", that follows the interpreter.
func ScriptName(command []string) (name string, isPython bool) {
	args := command[1:]
	if !pythonName.MatchString(filepath.Base(command[0])) {
		return "", slices.ContainsFunc(command, func(word string) bool { return strings.HasSuffix(word, ".py") })
	}

	at, isModule := scriptAt(args)
	if option := slices.Index(args, "-m"); isModule && option >= 0 {
		at = option + 1
	}
	if at < 0 || at == len(args) {
		return "", true
	}
	return strings.TrimSuffix(args[at], ".py"), true
}
