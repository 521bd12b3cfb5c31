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

// The agent's side of the choice in choice.go: it prepares the directory that the Delivery calls for.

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

	// Results are the folders that stand for the project's root, and in which files with relative names end up.
	Results []string

	// OwnData is this host's own directory, if the workers read their data from it.
	OwnData string
	// Original is the host's own directory for which Dir stands in, if the workers may write there. They may start there in
	// another run.
	Original string

	copy   *folderCopy // also if it is not used; nil on a shared disk
	ownDir string
}

// CodeIn returns the folder on this host that has the script's Python files.
func (s *Script) CodeIn(p Place) string { return cmp.Or(p.Copy, p.OwnData, s.Root) }

// Command returns the program and the arguments that run the script in dir with an interpreter, which may be "".
func (s *Script) Command(python string, p Place, dir string) (path string, args []string) {
	args = slices.Clone(s.Args)
	switch {
	case s.At < 0:
	case p.Copy != "" || (p.OwnData != "" && p.OwnData != s.Root):
		args[s.At] = filepath.Join(s.CodeIn(p), s.relative(s.File))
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
// user has named them. The caller must call Leave, also after an error.
func (s *Project) Settle(d Delivery, code, dir string, runDirs []string) (p Place, err error) {
	if s.Root == "" || (code == "" && !d.IsCopy && d.OwnDir == "") {
		return Place{}, nil
	}

	isInOwn := d.OwnDir != "" && !d.IsCopy
	forCopy, forOwn := d.Sent(), ""
	if isInOwn {
		forCopy, forOwn = "", d.Additions
	}
	c, err := s.openCopy(d.OwnDir, runDirs, code, forCopy)
	if err != nil {
		return Place{}, err
	}

	defer c.lock()()
	c.holdVersion()
	p = Place{copy: c, ownDir: d.OwnDir}

	// This also removes what earlier runs have added, and this one does not.
	if err := addFiles(d.OwnDir, forOwn, d.Outdated); err != nil {
		return p, fmt.Errorf("add the files that %s lacks: %w; put them there yourself", d.OwnDir, err)
	}
	if isInOwn {
		err = s.settleInOwn(&p, d, dir)
	} else {
		err = s.settleInCopy(&p, d, dir)
	}
	p.Notes = append(p.Notes, c.asideNotes()...)
	return p, err
}

// settleInCopy is Settle for a host whose workers start in the copy.
func (s *Project) settleInCopy(p *Place, d Delivery, dir string) error {
	c := p.copy
	p.Copy = c.dir
	p.Results = []string{c.dir}

	with := ""
	switch {
	case d.OwnDir != "":
		c.linkRest(s.at(d.OwnDir))
		with = ", with the other files of that host's " + d.OwnDir
	case d.Base != "":
		c.linkFolders(d.Base)
	}
	if err := c.update(); err != nil {
		return err
	}

	note := fmt.Sprintf("run a copy of %s%s: %s", s.Root, with, c.dir)
	if start := filepath.Join(c.dir, s.relative(dir)); isWithin(dir, s.Root) && isFolder(start) {
		p.Dir = start
		note = fmt.Sprintf("start in a copy of %s%s: %s", dir, with, start)
		if original := filepath.Join(d.OwnDir, s.relative(dir)); d.OwnDir != "" && mayWriteIn(original) {
			p.Original = original
			p.Results = append(p.Results, d.OwnDir)
		}
	}
	p.Notes = []string{note}
	return nil
}

// settleInOwn is Settle for a host that has the data. The copy has the code, and is used if the host's own differs.
func (s *Project) settleInOwn(p *Place, d Delivery, dir string) error {
	c, own := p.copy, s.at(d.OwnDir)
	p.OwnData = own.Root
	p.Results = []string{own.Root}

	note := fmt.Sprintf("use that host's own directory %s", own.Root)
	if start := own.path(s.relative(dir)); isWithin(dir, s.Root) && isFolder(start) {
		p.Dir = start
		note = fmt.Sprintf("start in that host's own directory %s", start)
	}
	if d.Added != "" {
		note += fmt.Sprintf(", with the launcher's %s", d.Added)
	}
	p.Notes = []string{note}

	differing := c.differsFrom(own)
	if len(differing) == 0 {
		return nil
	}

	// Scripts also look for files beside themselves.
	if own.mayBeRoot(own.Root) {
		c.linkRest(own)
	}
	p.Copy = c.dir
	p.Results = append(p.Results, c.dir)
	p.Notes = append(p.Notes, fmt.Sprintf("run your code from a copy in %s, since that host's own version differs in %s", c.dir, console.Few(differing)))
	return c.update()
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
