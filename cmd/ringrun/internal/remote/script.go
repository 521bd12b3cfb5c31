package remote

import (
	"archive/tar"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/xdg"
	"github.com/ringrun/ringrun/membership/input"
)

// Python programs on other hosts. The interpreter is not copied: each host has its own. What travels in place of
// an executable is a tar file of the script's folder, which Installer.Build packs, and the agent unpacks into a
// folder that stays from run to run.

// A Script is a command line that runs Python.
type Script struct {
	Python string   // a name in PATH, an absolute path, or one from ~; "": the file is executable
	Args   []string // all after the interpreter
	At     int      // the index of the file in Args; -1: there is none, as with -m
	File   string   // its absolute path
	Folder string   // what other hosts get a copy of; "": nothing
}

var (
	pythonName     = regexp.MustCompile(`^(python|pypy)[0-9.]*t?$`)
	importsRingrun = regexp.MustCompile(`(?m)^\s*(import|from)\b[^#\n]*\bringrun\b`)
	importsTorch   = regexp.MustCompile(`(?m)^\s*(import|from)\b[^#\n]*\b(torch|horovod|transformers|accelerate|(pytorch_)?lightning)\b`)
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
			return nil, fmt.Errorf("no such script: %s; is the path right, from the folder in which ringrun was started?", s.Args[s.At])
		}
		s.File, err = filepath.Abs(s.Args[s.At])
		s.Folder = filepath.Dir(s.File)
	}
	return s, err
}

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

// Limits of what comes along.
const (
	entryBytes  = 100e6 // of a file or subfolder; a larger one stays behind
	entryFiles  = 10000
	folderBytes = 1e9
)

// pack writes the tar file of a script's folder, and returns its path. Equal folders give equal bytes.
func (in *Installer) pack(ctx context.Context) (string, error) {
	s := in.Prog.Script
	files, left, err := s.files(in.Omit)
	if err != nil {
		return "", err
	}
	if len(left) > 0 {
		in.Out.Note("other hosts get a copy of %s, but not of %s (more than %s or %d files): they need their own, by an absolute path",
			s.Folder, strings.Join(left, ", "), console.Megabytes(entryBytes), entryFiles)
	}
	cache, err := xdg.Cache()
	if err != nil {
		return "", cacheError{err}
	}
	dir := filepath.Join(cache, "ringrun", "build", s.name())
	unlock, err := lockFolder(ctx, dir)
	if err != nil {
		return "", cacheError{err}
	}
	defer unlock()
	name := filepath.Join(dir, "folder.tar")
	return name, replaceFile(name, 0o600, func(w io.Writer) error {
		archive := tar.NewWriter(w)
		for _, file := range files {
			if err := addFile(archive, s.Folder, file); err != nil {
				return fmt.Errorf("copy %s for other hosts: %w", s.Folder, err)
			}
		}
		return archive.Close()
	})
}

// name tells the folder from others of this user.
func (s *Script) name() string {
	return fmt.Sprintf("%s-%.4x", strings.Trim(filepath.Base(s.Folder), "./"), sha256.Sum256([]byte(s.Folder)))
}

// files lists what comes along, and the entries of the folder that are too large. Of a home folder only the
// Python files do.
func (s *Script) files(omit []string) (files, left []string, err error) {
	if s.Folder == "" {
		return nil, nil, nil
	}
	entries, err := os.ReadDir(s.Folder)
	home, _ := os.UserHomeDir()
	total := int64(0)
	for _, e := range entries {
		w := walk{root: s.Folder, omit: omit}
		if s.Folder != home || strings.HasSuffix(e.Name(), ".py") {
			w.add(e.Name())
		}
		if w.tooLarge() {
			left = append(left, e.Name())
		} else {
			files, total = append(files, w.files...), total+w.bytes
		}
	}
	if total > folderBytes {
		return nil, nil, fmt.Errorf("other hosts get a copy of the script's folder, and %s has %s, at most %s: move the script, or the data",
			s.Folder, console.Megabytes(total), console.Megabytes(folderBytes))
	}
	return files, left, err
}

// A walk collects the files below one entry of a folder. It follows links.
type walk struct {
	root  string
	omit  []string // absolute
	files []string // relative to root
	bytes int64
}

func (w *walk) tooLarge() bool { return w.bytes > entryBytes || len(w.files) > entryFiles }

// add leaves out hidden files, which may hold secrets, and Python's caches and environments.
func (w *walk) add(name string) {
	path, base := filepath.Join(w.root, name), filepath.Base(name)
	st, err := os.Stat(path)
	switch {
	case err != nil, w.tooLarge(), strings.HasPrefix(base, "."), base == "__pycache__", slices.Contains(w.omit, path):
	case st.Mode().IsRegular():
		w.files, w.bytes = append(w.files, name), w.bytes+st.Size()
	case st.IsDir() && !exists(filepath.Join(path, "pyvenv.cfg")) && !exists(filepath.Join(path, "conda-meta")):
		entries, _ := os.ReadDir(path) // what this user cannot read, the script cannot either
		for _, e := range entries {
			w.add(filepath.Join(name, e.Name()))
		}
	}
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

func addFile(archive *tar.Writer, root, name string) error {
	f, err := os.Open(filepath.Join(root, name))
	if err != nil {
		return err
	}
	defer f.Close()
	st, err := f.Stat()
	if err != nil {
		return err
	}
	if err := archive.WriteHeader(&tar.Header{Name: name, Size: st.Size(), Mode: int64(st.Mode()&0o100 | 0o600)}); err != nil {
		return err
	}
	_, err = io.CopyN(archive, f, st.Size())
	return err
}

// replaceFile writes a file under another name first, since another run may be reading it.
func replaceFile(name string, mode os.FileMode, write func(io.Writer) error) error {
	f, err := os.CreateTemp(filepath.Dir(name), ".new")
	if err != nil {
		return err
	}
	defer os.Remove(f.Name()) // unless it was renamed
	if err := errors.Join(write(f), f.Chmod(mode), f.Close()); err != nil {
		return err
	}
	return os.Rename(f.Name(), name)
}

// Unpack writes the files of the tar file into this host's copy of the folder, and returns that. What workers
// have written there stays.
func (s *Script) Unpack(archive string) (string, error) {
	state, err := xdg.State()
	if err != nil {
		return "", err
	}
	dir := filepath.Join(state, "ringrun", "scripts", s.name())
	f, err := os.Open(archive)
	if err != nil {
		return "", err
	}
	defer f.Close()
	for r := tar.NewReader(f); ; {
		h, err := r.Next()
		if err == io.EOF {
			return dir, nil
		} else if err != nil {
			return "", fmt.Errorf("%s: %w", archive, err)
		} else if !filepath.IsLocal(h.Name) {
			return "", fmt.Errorf("%s has a file outside of the folder: %q", archive, h.Name)
		}
		name := filepath.Join(dir, h.Name)
		if err := xdg.Make(filepath.Dir(name)); err != nil {
			return "", err
		}
		if err := replaceFile(name, h.FileInfo().Mode().Perm(), func(w io.Writer) error { _, err := io.Copy(w, r); return err }); err != nil {
			return "", err
		}
	}
}

// Command returns the program and the arguments that run the script on this host. copied is the result of Unpack,
// or "" on the host that has the folder itself.
func (s *Script) Command(copied string) (path string, args []string, err error) {
	args = slices.Clone(s.Args)
	if copied != "" && s.At >= 0 {
		args[s.At] = filepath.Join(copied, filepath.Base(s.File))
	}
	if s.Python == "" {
		return args[0], args[1:], nil
	}
	if path, err = input.Path(s.Python); err != nil {
		return "", nil, err
	}
	if path, err = exec.LookPath(path); err != nil && !errors.Is(err, exec.ErrDot) {
		return "", nil, fmt.Errorf("there is no %s: each host needs its own Python with torch, by that name in PATH or at that path", s.Python)
	}
	return path, args, nil
}

// StartIn returns the folder in the copy that stands for dir, the launcher's working directory. It returns "" if
// there is none, or if this host has the script in the same place, and so probably its data.
func (s *Script) StartIn(dir, copied string) string {
	if copied == "" || dir != s.Folder || s.At >= 0 && exists(s.File) {
		return ""
	}
	return copied
}
