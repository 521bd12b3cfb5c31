package launcher

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/atomicfile"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/remote"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
)

// The files that a launcher copies from the hosts of a job to which it has attached: the results, and the program.

// fetchResults copies the files that workers have written on other hosts into dir, with a subfolder for each host.
// Checkpoints and logs stay where they are, and so do backups unless their originals are out of reach.
func (a *attachment) fetchResults(ctx context.Context, j *job, dir string) error {
	installer := a.installer(remote.Program{})
	var errs []error
	for _, h := range j.hosts {
		files := slices.DeleteFunc(slices.Clone(h.results), func(f agent.Written) bool {
			if f.IsBackup {
				return j.hasOriginal(f)
			}
			return f.IsOfRun || h.Local || isShared(f)
		})
		if len(files) == 0 {
			continue
		}

		err := visit(ctx, installer, h.Host, func(c *agent.Conn) error {
			return a.fetchFiles(ctx, c, files, filepath.Join(dir, proc.ShellSafe(h.Name)))
		})
		if err != nil {
			errs = append(errs, fmt.Errorf("fetch the results of host %s: %w; attach again to retry, or pass -no-results", h.Name, err))
		}
	}
	return errors.Join(errs...)
}

// hasOriginal reports whether a host that answers has the file of which this is a backup, by its name and its time.
func (j *job) hasOriginal(backup agent.Written) bool {
	isOriginal := func(f agent.Written) bool {
		return !f.IsBackup && f.Name == backup.Name && f.Modified.Equal(backup.Modified)
	}
	return slices.ContainsFunc(j.hosts, func(h *hostSlots) bool { return !h.away && slices.ContainsFunc(h.results, isOriginal) })
}

// isShared reports whether this host sees the very same file.
func isShared(file agent.Written) bool {
	info, err := os.Stat(file.Path)
	return err == nil && info.ModTime().Equal(file.Modified)
}

func (a *attachment) fetchFiles(ctx context.Context, c *agent.Conn, files []agent.Written, dir string) error {
	var names []string
	for _, file := range files {
		if !filepath.IsLocal(file.Name) {
			return fmt.Errorf("the name %q leads out of %s", file.Name, dir)
		}
		if file.IsBackup {
			file.Name = filepath.Join("backup", file.Name)
		}

		err := fetchFile(ctx, c, file.Path, filepath.Join(dir, file.Name), 0o600)
		switch {
		case errors.As(err, new(agent.FileError)):
			a.out.Note("host %s: %v", c.Host.Name, err) // it may have been a temporary file
		case err != nil:
			return err
		default:
			names = append(names, file.Name)
		}
	}

	if len(names) > 0 {
		a.out.Note("fetched from host %s into %s: %s", c.Host.Name, dir, console.Few(names))
	}
	return nil
}

func fetchFile(ctx context.Context, c *agent.Conn, from, to string, mode os.FileMode) error {
	if err := os.MkdirAll(filepath.Dir(to), 0o700); err != nil {
		return err
	}
	return atomicfile.Replace(to, func(file *os.File) error {
		return errors.Join(c.Fetch(ctx, from, file), file.Chmod(mode))
	})
}

// findProgram returns the program for hosts that are added. That is a copy of the executable, or of the packed project,
// from a host of the job: the original may have changed, or be lost with its host.
func (a *attachment) findProgram(ctx context.Context, o *options) (remote.Program, error) {
	dir, err := a.found.Folder()
	if err != nil {
		return remote.Program{}, err
	}

	installer := a.installer(remote.Program{})
	for _, entry := range a.found.Hosts {
		if entry.Prog == "" {
			continue
		}
		copied := filepath.Join(dir, "program", filepath.Base(entry.Prog))
		err = visit(ctx, installer, hostOf(entry, a.found.Origin), func(c *agent.Conn) error {
			return fetchFile(ctx, c, entry.Prog, copied, 0o700)
		})
		if err == nil {
			return remote.FindProgram(copied, nil)
		}
	}

	// So far no host has needed a copy of the project.
	if err == nil && o.script != nil && (o.script.Root == "" || runs.IsFolder(o.script.Root)) {
		return remote.Program{Script: o.script}, nil
	}
	if err == nil {
		err = errors.New("attach from a host that has its files")
	}
	return remote.Program{}, fmt.Errorf("no host of the run supplies a copy of %s: %w", o.progName(), err)
}

// findData is findProgram for the packed working directory of a Go program. It returns nil if no host supplies one.
func (a *attachment) findData(ctx context.Context, o *options) *remote.Data {
	dir, err := a.found.Folder()
	if err != nil {
		return nil
	}

	copied := filepath.Join(dir, "data", "folder.tar")
	installer := a.installer(remote.Program{})
	for _, entry := range a.found.Hosts {
		if entry.Data.Archive == "" {
			continue
		}
		err := visit(ctx, installer, hostOf(entry, a.found.Origin), func(c *agent.Conn) error {
			return fetchFile(ctx, c, entry.Data.Archive, copied, 0o600)
		})
		if err == nil {
			return remote.PackedData(o.workingDir(), copied)
		}
		a.out.Note("host %s does not supply its copy of %s: %v", entry.Name, o.workingDir(), err)
	}
	return nil
}
