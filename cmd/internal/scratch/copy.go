package scratch

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// A realCopy keeps the copy of each path at mirror+path. The ancestors of what it copies are mirrored too, with links to
// their other entries, so that paths such as ../data work.
type realCopy struct {
	layout
	mirror string

	// plan describes the mirror after the last reset, and stamps the files that were copied into it.
	// The keys of both are the original paths.
	plan   plan
	stamps map[string]stamp
	// places are the folder, and the targets of its links that were copied.
	places places
}

// A stamp changes whenever its file is changed or replaced.
type stamp struct {
	device, inode     uint64
	size              int64
	mode              uint32
	modified, changed unix.Timespec
}

// newCopy copies the folder of l into mirror.
func newCopy(ctx context.Context, l layout, mirror string) (*realCopy, error) {
	if l.Folder == "/" {
		return nil, errors.New("the program needs a scratch copy of its directory, which is /: work in a folder that holds only your project")
	}

	c := &realCopy{layout: l, mirror: mirror, stamps: map[string]stamp{}}
	if err := c.reset(ctx); err != nil {
		return nil, fmt.Errorf("make a scratch copy of %s in %s, which TMPDIR can move: %w", l.Folder, l.Root, err)
	}
	return c, nil
}

// redirect changes cmd, so that it works in the copy.
func (c *realCopy) redirect(cmd *exec.Cmd) {
	cmd.Dir = c.mirror + c.Folder
	cmd.Path = c.rewrite(cmd.Path)
	for i, arg := range cmd.Args {
		cmd.Args[i] = c.rewrite(arg)
	}
	for i, variable := range cmd.Env {
		cmd.Env[i] = c.rewrite(variable)
	}
}

func (c *realCopy) written() (map[string]string, error) {
	files := map[string]string{}
	err := filepath.WalkDir(c.mirror, func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.Type().IsRegular() && !c.isUntouched(path) {
			files[strings.TrimPrefix(path, c.mirror)] = path
		}
		return err
	})
	return files, err
}

func (c *realCopy) reset(ctx context.Context) error {
	next, copied, err := planCopy(ctx, c.layout, c.mirror)
	if err != nil {
		return err
	}
	if err := c.prune(next); err != nil {
		return err
	}
	c.plan, c.places = next, copied

	paths := slices.Sorted(maps.Keys(c.plan))
	for _, path := range paths {
		if err := c.restore(ctx, path); err != nil {
			return err
		}
	}

	// Directories get their modes and times last, since filling them needs the one and changes the other.
	for _, path := range paths {
		if item := c.plan[path]; item.mode.IsDir() && c.places.contain(path) {
			if err := item.setMetadata(c.mirror + path); err != nil {
				return err
			}
		}
	}
	return nil
}

// isUntouched reports whether a file in the mirror is still as it was copied.
func (c *realCopy) isUntouched(path string) bool {
	now, err := readStamp(path)
	return err == nil && now == c.stamps[strings.TrimPrefix(path, c.mirror)]
}

// prune removes everything from the mirror that differs from the next plan, and makes its directories writable.
func (c *realCopy) prune(next plan) error {
	if err := os.MkdirAll(c.mirror, 0o700); err != nil {
		return err
	}

	return filepath.WalkDir(c.mirror, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || path == c.mirror {
			return err
		}
		original := strings.TrimPrefix(path, c.mirror)
		want, planned := next[original]

		switch {
		case entry.IsDir() && want.mode.IsDir():
			return os.Chmod(path, 0o700)
		case entry.IsDir():
			if err := removeAll(path); err != nil {
				return err
			}
			return fs.SkipDir
		case want.target != "":
			if target, _ := os.Readlink(path); target == want.target {
				return nil
			}
		case planned && want.stamp == c.plan[original].stamp && c.isUntouched(path):
			return nil
		}
		return os.Remove(path)
	})
}

// restore makes the copy of original, if it is missing.
func (c *realCopy) restore(ctx context.Context, original string) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	path := c.mirror + original
	if _, err := os.Lstat(path); err == nil {
		return nil
	}

	item := c.plan[original]
	if item.target != "" {
		return os.Symlink(item.target, path)
	}
	if item.mode.IsDir() {
		return os.Mkdir(path, 0o700)
	}

	err := copyFile(ctx, original, path, item.clonable)
	if errors.Is(err, fs.ErrNotExist) {
		return nil // another process has removed the original since the plan was made
	}
	if err != nil {
		return err
	}
	if err := item.setMetadata(path); err != nil {
		return err
	}
	c.stamps[original], err = readStamp(path)
	return err
}

// setMetadata gives path the mode and the modification time of the item.
func (i item) setMetadata(path string) error {
	if err := os.Chtimes(path, time.Time{}, time.Unix(i.stamp.modified.Unix())); err != nil {
		return err
	}
	return os.Chmod(path, i.mode)
}

func readStamp(path string) (stamp, error) {
	var s unix.Stat_t
	if err := unix.Lstat(path, &s); err != nil {
		return stamp{}, &fs.PathError{Op: "lstat", Path: path, Err: err}
	}
	return stamp{device: uint64(s.Dev), inode: s.Ino, size: s.Size, mode: uint32(s.Mode), modified: s.Mtim, changed: s.Ctim}, nil
}

func copyFile(ctx context.Context, from, to string, clonable bool) error {
	if clonable && cloneFile(from, to) == nil {
		return nil
	}

	return transfer(from, to, func(source, target *os.File) error {
		// Copying in pieces lets Ctrl-C interrupt a large file.
		for ctx.Err() == nil {
			_, err := io.CopyN(target, source, 64<<20)
			if err == io.EOF {
				return nil
			}
			if err != nil {
				return err
			}
		}
		return ctx.Err()
	})
}

// transfer opens one file, creates the other, and calls fill with both.
func transfer(from, to string, fill func(source, target *os.File) error) error {
	source, err := os.Open(from)
	if err != nil {
		return err
	}
	defer source.Close()

	target, err := os.Create(to)
	if err != nil {
		return err
	}
	err = fill(source, target)
	return errors.Join(err, target.Close())
}
