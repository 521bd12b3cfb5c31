package remote

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
)

// The agent's side of the rule in data.go: it prepares the directory that the Delivery calls for.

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

// A Place is where a program runs on this host. The zero Place means the same paths as on the launcher's host.
type Place struct {
	Dir   string   // the working directory; "": the launcher's, if this host has it
	Copy  string   // the folder with the files that the launcher has sent; "": none is needed
	Notes []string // for the user; each continues the words "workers on HOST"

	// Results are the folders in which files with relative names end up.
	Results []string

	// OwnData is this host's own directory, if the workers read their data from it.
	OwnData string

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

// Settle prepares the place on a host that has got a Delivery. code is the tar file of a script's Python files, or "" for
// another program. dir is the launcher's working directory. runDirs are the folders for checkpoints and the like, as the
// user has named them.
func (s *Project) Settle(d Delivery, code, dir string, runDirs []string) (Place, error) {
	if s.Root == "" || (code == "" && d.Archive == "" && d.OwnDir == "") {
		return Place{}, nil
	}
	c, err := s.openCopy(d.OwnDir, runDirs, code, d.Archive)
	if err != nil {
		return Place{}, err
	}
	if d.OwnDir != "" && d.Archive == "" {
		return s.settleInOwn(d, c, dir)
	}

	why := ""
	if d.OwnDir != "" {
		why = fmt.Sprintf(", since that host's own version differs (%s)", d.Differences)
		log := readRunLog(d.OwnDir)
		c.addLocal(s.at(d.OwnDir), func(name string) bool { return log.wrote(filepath.Join(d.OwnDir, name)) })
	}
	if err := c.update(); err != nil {
		return Place{}, err
	}

	p := Place{Copy: c.dir, Results: []string{c.dir}, copy: c}
	note := fmt.Sprintf("run a copy of %s%s: %s", s.Root, why, c.dir)
	if start := filepath.Join(c.dir, s.relative(dir)); isWithin(dir, s.Root) && isFolder(start) {
		p.Dir = start
		note = fmt.Sprintf("start in a copy of %s%s: %s", dir, why, start)
	}
	p.Notes = append([]string{note + d.Remark}, c.asideNotes()...)
	return p, nil
}

// settleInOwn is Settle for a host that has the data. c has the code, which is used if the host's own differs.
func (s *Project) settleInOwn(d Delivery, c *folderCopy, dir string) (Place, error) {
	own := s.at(d.OwnDir)
	p := Place{OwnData: own.Root, Results: []string{own.Root}}
	note := fmt.Sprintf("use that host's own directory %s", own.Root)
	if start := own.path(s.relative(dir)); isWithin(dir, s.Root) && isFolder(start) {
		p.Dir = start
		note = fmt.Sprintf("start in that host's own directory %s", start)
	}
	p.Notes = []string{note + d.Remark}
	for _, name := range d.Folders {
		_ = os.MkdirAll(own.path(name), 0o777) // a program that needs it reports the error
	}

	differing := c.differsFrom(own)
	if len(differing) == 0 && (own.Root == s.Root || len(c.archives) == 0) {
		return p, nil
	}

	// Scripts also look for files beside themselves.
	if own.mayBeRoot(own.Root) {
		c.addLocal(own, func(name string) bool { return !s.isPython(name) })
		c.linkLarge(own)
	}
	if err := c.update(); err != nil {
		return Place{}, err
	}

	p.copy = c
	p.Copy = c.dir
	p.Results = append(p.Results, c.dir)
	p.Notes = append(p.Notes, fmt.Sprintf("run your code from a copy in %s, since that host's own version differs in %s",
		c.dir, console.Few(differing)))
	p.Notes = append(p.Notes, c.asideNotes()...)
	return p, nil
}

// differsFrom returns the Python files in which a directory of this host differs from the wanted ones.
func (c *folderCopy) differsFrom(own *Project) (names []string) {
	if len(c.archives) == 0 {
		return nil
	}
	for name, e := range c.wanted {
		if !e.Dir && entryAt(own.path(name)) != e {
			names = append(names, name)
		}
	}

	// A module that the user has deleted could still be imported.
	present, _ := own.files()
	for _, name := range present.names {
		if _, isWanted := c.wanted[name]; !isWanted && strings.HasSuffix(name, ".py") {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}
