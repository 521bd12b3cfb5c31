package remote

import (
	"archive/tar"
	"cmp"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"golang.org/x/sys/unix"
)

// Which files a script runs on another host:
//
//	the host has                              the script runs from
//	the same folder, on a shared disk         that folder; nothing is sent
//	a folder with equal files at that path    that folder
//	one with other, fewer or more files       a copy, with links to what is only the host's
//	no such folder                            a copy
//
// Only the host's are the entries that are never sent, such as large data and hidden files, and what workers have
// written there. Any other file that the launcher lacks may be one that the user has deleted.

// probe returns shell commands that answer "project shared" on a host that sees this very project. Equal files at the same
// path do not prove that, so the host looks for a new one. s may be nil.
func (s *Project) probe(h hosts.Host, guard *proc.Guard) (commands string, remove func()) {
	const answer = ` && echo "` + Marker + `project shared"`
	if s == nil || s.Root == "" {
		return "", func() {}
	}
	script := cmp.Or(s.File, s.Root)

	if file, err := os.CreateTemp(s.Root, ".ringrun-probe-"); err == nil {
		file.Close()
		commands = fmt.Sprintf(`[ -e %s ] && [ -r %s ]`, proc.Quote(file.Name()), proc.Quote(script))
		return commands + answer, guard.WatchFile(file.Name())
	}

	// The folder is read-only. Shared disks show the same inode everywhere, but so do clones of a virtual machine.
	var info unix.Stat_t
	if h.Via != hosts.ViaSlurm || unix.Stat(script, &info) != nil {
		return "", func() {}
	}
	changed, _ := info.Ctim.Unix()
	commands = fmt.Sprintf(`[ "$(stat -L -c '%%i %%Z' %s 2>/dev/null)" = '%d %d' ]`, proc.Quote(script), info.Ino, changed)
	return commands + answer, func() {}
}

// A Place is where a script runs on this host. The zero Place means the same paths as on the launcher's host.
type Place struct {
	Copy  string   // the folder that stands for Script.Root; "": the script runs in Root itself
	Dir   string   // the working directory, if that is a copy too
	Notes []string // for the user; each continues the words "workers on HOST"

	// Results are the folders in which files with relative names end up.
	Results []string

	runs *runLog
	copy *folderCopy
}

// Command returns the program and the arguments that run the script in dir with an interpreter, which may be "".
func (s *Script) Command(python string, p Place, dir string) (path string, args []string) {
	args = slices.Clone(s.Args)
	switch {
	case s.At < 0:
	case p.Copy != "":
		args[s.At] = filepath.Join(p.Copy, s.relative(s.File))
	case filepath.Join(dir, args[s.At]) != s.File: // this host may lack the launcher's working directory
		args[s.At] = s.File
	}

	if python == "" {
		return args[0], args[1:]
	}
	return python, args
}

// Settle chooses the place on a host that has received the project's tar file, and brings the copy up to date if one is
// needed. dir is the launcher's working directory. runDirs are the folders for checkpoints and the like, as the user has
// named them.
func (s *Script) Settle(archive, dir string, runDirs []string) (Place, error) {
	if s.Root == "" {
		return Place{}, nil
	}
	c, err := s.openCopy(archive, runDirs)
	if err != nil {
		return Place{}, err
	}

	var p Place
	why := ""
	switch {
	case exists(s.File), s.Root != s.Folder && exists(s.Folder):
		makeRunDirs(dir, runDirs)
		p.runs = openRunLog(c.top + ".runs")
		p.Results = []string{s.Root}

		own := s.compare(c.wanted, p.runs)
		if len(own.large) > 0 {
			p.Notes = append(p.Notes, fmt.Sprintf("use that host's own %s (too large to compare with the launcher's version)", console.Few(own.large)))
		}
		if len(own.differing) == 0 {
			return p, nil
		}
		why = fmt.Sprintf(", since that host's own version differs in %s", console.Few(own.differing))
		c.overlay(s.Root, own.links)
	case s.Root != s.Folder && exists(s.Root): // a folder that the user has prepared for data
		c.linkEntries(s.Root, ".", anyName)
		p.Results = []string{s.Root}
	case s.Root != s.Folder:
		home, _ := os.UserHomeDir() // release 01b817e started such scripts there, so their data may be there
		words := s.words(archive, runDirs)
		c.linkEntries(home, ".", func(name string) bool { return slices.Contains(words, name) })
	}

	if err := c.update(); err != nil {
		return Place{}, err
	}
	p.copy = c
	p.Copy = filepath.Join(c.top, c.prefix)
	p.Results = append(p.Results, c.top)

	// From a folder above the project, relative paths would lead into the host's own files.
	start := filepath.Join(p.Copy, s.relative(dir))
	isAbove := c.prefix != "" && isWithin(s.Root, dir)
	if (isWithin(dir, s.Root) || isAbove) && exists(start) {
		p.Dir = start
		p.Notes = append(p.Notes, fmt.Sprintf("start in a copy of %s%s: %s", dir, why, start))
	}
	if targets := c.linkTargets(); c.prefix == "" && len(targets) > 0 {
		p.Notes = append(p.Notes, fmt.Sprintf("also see that host's own %s, which the copy lacks", console.Few(targets)))
	}
	p.Notes = append(p.Notes, c.asideNotes()...)
	return p, nil
}

// words returns what may be names of files in the script's strings, in its arguments, and in runDirs.
func (s *Script) words(archive string, runDirs []string) []string {
	texts := slices.Concat(s.Args, runDirs)
	_ = readArchive(archive, func(h *tar.Header, r io.Reader) error { // it was read without an error before
		if h.Name == s.relative(s.File) {
			text, _ := io.ReadAll(r)
			texts = append(texts, string(text))
		}
		return nil
	})
	return strings.FieldsFunc(strings.Join(texts, "/"), func(r rune) bool { return strings.ContainsRune(`/="'`, r) })
}

// makeRunDirs creates the relative ones of runDirs in dir, so that they are the same folders with and without a copy.
func makeRunDirs(dir string, runDirs []string) {
	for _, name := range runDirs {
		if name != "" && !filepath.IsAbs(name) && !strings.HasPrefix(name, "~") && exists(dir) {
			_ = os.MkdirAll(filepath.Join(dir, name), 0o700) // the worker reports a folder that it cannot use
		}
	}
}

// A comparison is how this host's own Root relates to the launcher's. All names are relative to it.
type comparison struct {
	script *Script
	wanted contents
	runs   *runLog

	differing []string
	links     []string // entries that are only this host's
	large     []string // those of them that are too large to be sent
}

func (s *Script) compare(wanted contents, runs *runLog) *comparison {
	c := &comparison{script: s, wanted: wanted, runs: runs}
	for _, name := range slices.Sorted(maps.Keys(wanted)) {
		if entryAt(filepath.Join(s.Root, name)) != wanted[name] {
			c.differing = append(c.differing, name)
		}
	}
	c.findExtras(s.Root, false)
	return c
}

// findExtras sorts the entries below dir that the launcher does not have into links and differing.
func (c *comparison) findExtras(dir string, inLarge bool) {
	s := c.script
	entries, _ := os.ReadDir(dir) // a script cannot list it either
	for _, e := range entries {
		path := filepath.Join(dir, e.Name())
		name := s.relative(path)
		wanted, isWanted := c.wanted[name]
		info, err := os.Stat(path)
		if err != nil || e.Name() == pythonCache || (isWanted && !wanted.Dir) {
			continue
		}

		isLarge := inLarge
		if hasLimit := isWithin(s.Folder, dir) && !isWithin(s.Folder, path); hasLimit && s.walk(path).tooLarge() {
			isLarge = true
			c.large = append(c.large, name)
		}

		switch {
		case isWanted:
			c.findExtras(path, isLarge)
		case s.isForeign(path), isLarge && !strings.HasSuffix(name, ".py"):
			c.links = append(c.links, name)
		case info.IsDir():
			links, differing := len(c.links), len(c.differing)
			c.findExtras(path, isLarge)
			if len(c.differing) == differing {
				c.links = append(c.links[:links], name)
			}
		case c.runs.wrote(path):
			c.links = append(c.links, name)
		default:
			c.differing = append(c.differing, name)
		}
	}
}
