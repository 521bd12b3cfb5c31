// Package scratch runs programs so that they change no file, wherever they write. The kernel enforces that, with the first of
// these barriers that passes a trial on this host:
//
//	mounts_linux.go     a mount namespace in which every file system is read-only, or behind an overlay (overlay_linux.go)
//	landlock_linux.go   Landlock, which denies the writes
//	barrier_darwin.go   sandbox-exec, which does the same
//
// A folder that gets no overlay is copied (copy.go), so that the program can still write its results. The copy protects
// nothing: a path that misses it meets the barrier. The copy takes the folder's entries whole, the smallest first; the others
// can only be read, as can .git and Python environments. Absolute paths lead into it only from arguments and environment variables.
//
// A file that is mounted by itself gets no overlay. Without root, neither do the files of other users and groups, nor those directly
// in a folder that has a mount point below it. A disk that is mounted on demand must be mounted beforehand.
//
// The barriers are against accidents. They do not stop a program that tries to escape, or asks a service to write.
package scratch

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
)

// maxParentBytes leaves 30 bytes for the name of a socket in Dir. On macOS its whole path may have 103.
const maxParentBytes = 48

// A Space receives what its commands write. It serves one command at a time.
type Space struct {
	layout
	executable string
	// copy is nil if the commands work in the folder itself, behind an overlay.
	copy *realCopy
}

// A layout describes a Space to the processes in it. All paths are absolute and free of symbolic links.
type layout struct {
	Barrier barrier
	// Root is the private directory of the Space.
	Root string
	// Folder is where the commands start. It is empty if they choose folders later, with Redirect.
	Folder string
	// Open has the directories in which writes take effect.
	Open []string
}

// New makes a Space for commands that start in folder. They may really write only in Dir, and in the directories of open. New
// fails if this host cannot ensure that. The executable must have EnterCommand.
//
// The folder may be empty for a command that calls Redirect for each program that it starts.
func New(ctx context.Context, folder string, open ...string) (*Space, error) {
	return newSpace(ctx, folder, open, barriers)
}

// NewForOwnProgram makes a Space that has a copy of folder, but no barrier. It is for ringrun's own programs, which write only
// in their folder.
func NewForOwnProgram(ctx context.Context, folder string) (*Space, error) {
	return newSpace(ctx, folder, nil, []barrier{noBarrier})
}

// Dir returns a directory for the caller's own files. Commands see it at the same path, and Reset leaves it alone.
func (s *Space) Dir() string { return s.ownDir() }

// Command returns an unstarted command that works in the Space, with the files that earlier commands have left.
// The caller may add to its Env and SysProcAttr, but must not replace them.
func (s *Space) Command(program string, args ...string) *exec.Cmd {
	cmd := exec.Command(program, args...)
	cmd.Env = os.Environ()
	cmd.Dir = s.Folder
	if s.copy != nil {
		s.copy.redirect(cmd)
	}

	cmd.Env = append(cmd.Env, "TMPDIR="+s.tempDir())
	if s.Folder == "" {
		cmd.Env = append(cmd.Env, layoutEnv+"="+s.encode())
	} else {
		cmd.Env = append(cmd.Env, "PWD="+cmd.Dir)
	}

	cmd.SysProcAttr = &syscall.SysProcAttr{}
	if s.Barrier != noBarrier {
		cmd.Args = append([]string{s.executable, enterName, enterAction, s.encode(), cmd.Path}, cmd.Args...)
		cmd.Path = s.executable
		s.Barrier.prepare(cmd.SysProcAttr)
	}
	return cmd
}

// Written returns the regular files that were created, moved or changed since the last Reset, and possibly files that
// were only opened for writing. It maps each path from the folder to a path that is valid until the next Reset or
// Command. That path is for reading only: it may be the user's own file.
func (s *Space) Written() (map[string]string, error) {
	written, err := s.writtenToOverlays()
	if err == nil && s.copy != nil {
		var inCopy map[string]string
		inCopy, err = s.copy.written()
		maps.Copy(written, inCopy)
	}
	if err != nil {
		return nil, fmt.Errorf("list the files that the program wrote: %w", err)
	}

	files := map[string]string{}
	for original, path := range written {
		name, _ := filepath.Rel(s.Folder, original) // both are absolute
		files[name] = path
	}
	return files, nil
}

// Reset discards what the commands have written. The path of their folder stays the same.
func (s *Space) Reset(ctx context.Context) error {
	err := removeAll(s.layersDir())
	if err == nil && s.copy != nil {
		err = s.copy.reset(ctx)
	}
	if err != nil {
		return fmt.Errorf("reset the scratch copy: %w", err)
	}
	return nil
}

// IsCopy reports whether the commands work in a copy of the folder. Many of their writes outside that are then denied.
func (s *Space) IsCopy() bool { return s.copy != nil }

// Close removes the Space. All commands must have ended.
func (s *Space) Close() error {
	return removeAll(s.Root)
}

func (l layout) ownDir() string     { return filepath.Join(l.Root, "own") }
func (l layout) tempDir() string    { return filepath.Join(l.Root, "own", "tmp") }
func (l layout) copiesDir() string  { return filepath.Join(l.Root, "copy") }
func (l layout) layersDir() string  { return filepath.Join(l.Root, "layers") }
func (l layout) outsideDir() string { return filepath.Join(l.Root, "outside") }

func newSpace(ctx context.Context, folder string, open []string, candidates []barrier) (s *Space, err error) {
	s = new(Space)
	if s.executable, err = os.Executable(); err != nil {
		return nil, err
	}
	if folder != "" {
		if s.Folder, err = realPath(folder); err != nil {
			return nil, err
		}
	}
	if s.Root, err = makeRoot(); err != nil {
		return nil, err
	}

	if err := s.furnish(ctx, open, candidates); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

// furnish makes the directories of a new Space, and chooses its barrier.
func (s *Space) furnish(ctx context.Context, open []string, candidates []barrier) error {
	for _, dir := range append([]string{s.ownDir(), s.copiesDir()}, open...) {
		if err := os.MkdirAll(dir, 0o700); err != nil {
			return err
		}
		dir, err := realPath(dir)
		if err != nil {
			return err
		}
		s.Open = append(s.Open, dir)
	}
	if err := s.mirrorTemp(); err != nil {
		return err
	}

	needsCopy, err := s.chooseBarrier(ctx, candidates)
	if err != nil || !needsCopy {
		return err
	}
	s.copy, err = newCopy(ctx, s.layout, s.copiesDir())
	return err
}

// mirrorTemp creates the TMPDIR of the commands. It has links to what the user's has, which may be the data.
func (s *Space) mirrorTemp() error {
	original, err := filepath.Abs(os.TempDir())
	if err != nil {
		return err
	}
	if err := os.Mkdir(s.tempDir(), 0o700); err != nil {
		return err
	}

	entries, _ := os.ReadDir(original) // without any there is nothing to link
	for _, e := range entries {
		if err := os.Symlink(filepath.Join(original, e.Name()), filepath.Join(s.tempDir(), e.Name())); err != nil {
			return err
		}
	}
	return nil
}

// makeRoot makes a private directory with a short path.
func makeRoot() (string, error) {
	cache, _ := os.UserCacheDir()
	for _, parent := range []string{os.TempDir(), "/var/tmp", "/tmp", cache} {
		resolved, err := realPath(parent)
		if parent == "" || err != nil || len(resolved) > maxParentBytes {
			continue
		}
		if root, err := os.MkdirTemp(resolved, "ringrun-"); err == nil {
			return root, nil
		}
	}
	return "", fmt.Errorf("there is no place for the program's scratch files: set TMPDIR to a writable directory, "+
		"with a path of at most %d bytes", maxParentBytes)
}

func realPath(path string) (string, error) {
	path, err := filepath.Abs(path)
	if err != nil {
		return "", err
	}
	return filepath.EvalSymlinks(path)
}

// contains reports whether path is dir or lies below it. Both must be clean and absolute.
func contains(dir, path string) bool {
	return dir == "/" || path == dir || strings.HasPrefix(path, dir+"/")
}

// isOfSystem reports whether a path belongs to the kernel or its devices.
func isOfSystem(path string) bool {
	return contains("/proc", path) || contains("/sys", path) || (contains("/dev", path) && !strings.HasPrefix(path, "/dev/shm/"))
}

// removeAll is like os.RemoveAll, but also empties read-only directories.
func removeAll(root string) error {
	if os.RemoveAll(root) == nil {
		return nil
	}

	// The second removal reports whatever goes wrong here.
	filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.IsDir() {
			os.Chmod(path, 0o700)
		}
		return nil
	})
	return os.RemoveAll(root)
}
