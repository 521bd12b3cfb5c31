// Package scratch runs programs in a scratch copy of a folder, so that the files in the folder stay unchanged, and
// those that its symbolic links lead to.
//
// Where Linux allows it, each program sees overlay file systems in these places, and only the files that it writes are
// copied. Elsewhere the programs run in a real copy. Both guard against accidents; neither is a sandbox.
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
	"slices"
	"strings"
	"syscall"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/xdg"
	"github.com/urfave/cli/v3"
)

const (
	enterName = "_scratch"

	// maxParentBytes leaves 30 bytes for the name of a socket in Dir. On macOS its whole path may have 103.
	maxParentBytes = 48
)

// A Space holds the scratch copy of one folder. It serves one command at a time.
type Space struct {
	layout
	method method

	// partlySearched has the names of the places that may have further links.
	partlySearched []string
}

// A layout says what a method protects, and where it keeps its files. All paths are absolute and free of symbolic links.
type layout struct {
	root   string
	folder string
	places places
}

// A method is a way to keep writes from the folder. Space documents what its functions owe.
type method interface {
	// redirect changes cmd, so that it runs in the scratch copy. It sets cmd.Dir.
	redirect(cmd *exec.Cmd)
	// written has the original paths as its keys, and may have some outside the places.
	written() (map[string]string, error)
	reset(ctx context.Context) error
	notes() []string
	prefix() string
}

// New makes a scratch copy of folder and of some other directories, whose paths must be absolute. It lies in a private
// directory outside them. The executable must have EnterCommand.
func New(ctx context.Context, folder string, others ...string) (*Space, error) {
	return newSpace(ctx, folder, chooseMethod, others...)
}

// Folder returns the real path of the folder.
func (s *Space) Folder() string {
	return s.folder
}

// Prefix returns what a command must put before a real path to reach its scratch copy. That is empty for an overlay.
func (s *Space) Prefix() string {
	return s.method.prefix()
}

// Dir returns a directory for the caller's own files. Commands see it at the same path, and Reset leaves it alone.
func (s *Space) Dir() string {
	return filepath.Join(s.root, "own")
}

// Command returns an unstarted command that works in the scratch copy, with the files that earlier commands have left.
// The caller may add to its Env and SysProcAttr, but must not replace them.
func (s *Space) Command(program string, args ...string) *exec.Cmd {
	cmd := exec.Command(program, args...)
	cmd.Env = os.Environ()
	cmd.SysProcAttr = &syscall.SysProcAttr{}

	s.method.redirect(cmd)
	cmd.Env = append(cmd.Env, "PWD="+cmd.Dir)
	return cmd
}

// Written returns the regular files that were created, moved or changed since the last Reset, and possibly files that
// were only opened for writing. It maps each slash path from the folder to a path that is valid until the next Reset or
// Command. That path is for reading only: it may be the user's own file.
func (s *Space) Written() (map[string]string, error) {
	written, err := s.method.written()
	if err != nil {
		return nil, fmt.Errorf("list the files that the program wrote: %w", err)
	}

	files := map[string]string{}
	for original, path := range written {
		if p, name := s.places.find(original); p != nil {
			files[name] = path
		}
	}
	return files, nil
}

// Reset makes the scratch copy like the folder again. Its path stays the same.
func (s *Space) Reset(ctx context.Context) error {
	if err := s.method.reset(ctx); err != nil {
		return fmt.Errorf("reset the scratch copy: %w", err)
	}
	return nil
}

// Notes returns sentences for the user on the limits of the scratch copy.
func (s *Space) Notes() []string {
	notes := s.method.notes()
	if len(s.partlySearched) > 0 {
		notes = append(notes, fmt.Sprintf("Only the first %d entries of these directories were searched for symbolic links and writable files, "+
			"so deeper ones may not be protected: %s.", maxSearched, console.Few(s.partlySearched)))
	}
	return notes
}

// Close removes the scratch copy and Dir. All commands must have ended.
func (s *Space) Close() error {
	return removeAll(s.root)
}

// EnterCommand returns the hidden command that mounts the overlay and then becomes the user's program.
func EnterCommand() *cli.Command {
	return &cli.Command{
		Name:            enterName,
		Hidden:          true,
		SkipFlagParsing: true,
		Action: func(_ context.Context, c *cli.Command) error {
			return enter(c.Args().Slice())
		},
	}
}

// An opener prepares a method.
type opener func(ctx context.Context, l layout) (method, error)

func newSpace(ctx context.Context, folder string, open opener, others ...string) (*Space, error) {
	folder, err := realPath(folder)
	if err != nil {
		return nil, fmt.Errorf("make a scratch copy: %w", err)
	}

	s := &Space{layout: layout{folder: folder}}
	if s.places, err = findPlaces(ctx, folder, others); err != nil {
		return nil, fmt.Errorf("make a scratch copy of %s: %w", folder, err)
	}
	s.partlySearched = s.places.names(func(p *place) bool { return p.isPartlySearched })
	maps.DeleteFunc(s.places, func(_ string, p *place) bool { return !p.isWritable })

	if s.root, err = makeRoot(s.layout); err != nil {
		return nil, err
	}
	s.method, err = open(ctx, s.layout)
	if err == nil {
		err = os.Mkdir(s.Dir(), 0o700)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("make a scratch copy of %s: %w", folder, err), s.Close())
	}
	return s, nil
}

func chooseMethod(ctx context.Context, l layout) (method, error) {
	overlay, overlayErr := openOverlay(ctx, l)
	if overlayErr == nil && !isShared(l.places) {
		return overlay, nil
	}

	m, err := openCopy(ctx, l)
	switch {
	case !errors.Is(err, errTooLarge):
		return m, err
	case overlayErr == nil: // the program may well leave the team's files alone
		return overlay, nil
	}
	return nil, fmt.Errorf("%w (an overlay would need no copy, but is not possible here: %v)", err, overlayErr)
}

// makeRoot makes a private directory with a short path, outside the directories that get an overlay.
func makeRoot(l layout) (string, error) {
	parents := []string{os.TempDir(), "/var/tmp", "/tmp"}
	if cache, err := xdg.Cache(); err == nil {
		parents = append(parents, cache)
	}

	var obstacles []string
	for _, parent := range parents {
		parent, err := realPath(parent)
		if err != nil || len(parent) > maxParentBytes || l.folder == "/" {
			continue
		}
		around := l.places.names(func(p *place) bool { return p.dir != "/" && contains(p.dir, parent) })
		if len(around) > 0 {
			obstacles = append(obstacles, around...)
		} else if root, err := os.MkdirTemp(parent, "ringrun-"); err == nil {
			return root, nil
		}
	}

	where := l.folder
	if i := slices.IndexFunc(obstacles, func(name string) bool { return name != "." }); i >= 0 {
		where += " and the target of " + obstacles[i]
	}
	return "", fmt.Errorf("there is no place outside %s for its scratch copy: work in a folder that holds only your project, "+
		"or set TMPDIR to a writable directory outside it, with a path of at most %d bytes", where, maxParentBytes)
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
