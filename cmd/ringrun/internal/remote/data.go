package remote

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
)

// The files that a program other than a script finds on another host:
//
//	the host has                        its workers start in
//	the launcher's working directory    that directory; nothing is sent
//	no such directory                   a copy of it if Data allows one, and else the home folder
//
// Users have put their data into the home folder for this reason. So a copy has links to all entries of that folder, which
// take precedence.

// Data is the working directory of a program that is not a script.
type Data struct {
	Project
	// Withheld is the reason why no host gets a copy, or "". It continues the word "because".
	Withheld string

	// packing sets archive, which stays "" if there is nothing to send. It may also set Withheld.
	packing sync.Once
	archive string
}

// NewData describes the working directory dir of a program. omit is Project.Omit.
func NewData(p Program, dir string, omit []string) *Data {
	d := &Data{Project: Project{Folder: dir, Root: dir, Omit: omit}}
	d.Home, _ = os.UserHomeDir() // without one, no path is in it
	if !p.source {
		d.Omit = append(slices.Clone(omit), p.path)
	}

	switch {
	case !d.mayBeRoot(dir):
		d.Withheld = "it is a home directory or a shared one, and not a project's own"
	case !isWithin(p.path, dir):
		d.Withheld = "the program is outside of it"
	}
	return d
}

// PackedData returns the Data of a directory that another launcher has packed.
func PackedData(dir, archive string) *Data {
	d := &Data{Project: Project{Folder: dir, Root: dir}}
	d.packing.Do(func() { d.archive = archive })
	return d
}

// A Delivery describes what a host has of a program and its Data.
type Delivery struct {
	// ProgramSum is the checksum, by package pinned, of the host's executable or packed project.
	ProgramSum string `json:"program_sum,omitempty"`
	// Archive is the path of the tar file on the host, or "" if it has received none.
	Archive string `json:"archive,omitempty"`
	// Advice explains which files the host may lack, and how to supply them. It is "" if the host sees the launcher's own files.
	Advice string `json:"advice,omitempty"`
}

// Deliver copies the program's Data to a host that needs it. self is the path of ringrun there. A copy that fails is not
// an error, since the program may need none of the files.
func (in *Installer) Deliver(ctx context.Context, r *Remote, self string) Delivery {
	d := in.Prog.Data
	if d == nil || r.SeesProject {
		return Delivery{}
	}
	withheld := func(reason string) Delivery {
		return Delivery{Advice: fmt.Sprintf("%s was not copied to host %s, because %s. If the program reads files, put them at the same paths there",
			d.Root, r.Host.Name, reason)}
	}
	if r.hasRoot {
		return withheld("that host has its own")
	}

	d.packing.Do(func() {
		if d.Withheld == "" {
			d.archive, d.Withheld = in.packData(ctx, r)
		}
	})
	if d.archive == "" {
		return withheld(d.Withheld)
	}

	archive, err := in.sendArchive(ctx, r, self)
	if err != nil {
		if ctx.Err() == nil {
			in.Out.Note("host %s gets no copy of %s: %v", r.Host.Name, d.Root, withRemedy(r.Host.Name, err))
		}
		return withheld("the transfer has failed")
	}

	advice := fmt.Sprintf("host %s has only a copy of %s, without hidden or large files. "+
		"If the program reads other files, or names them by absolute paths, put all its files at the same paths there", r.Host.Name, d.Root)
	return Delivery{Archive: archive, Advice: advice}
}

// packData returns the tar file of the program's Data, or else the value for Data.Withheld.
func (in *Installer) packData(ctx context.Context, r *Remote) (archive, withheld string) {
	d := in.Prog.Data
	if built, err := in.Build(ctx, r); err != nil || !in.usesRing(built[1]) {
		return "", "only programs that use bridge.MustJoin or JoinRing get a copy"
	}

	names, left, err := d.files()
	if err != nil {
		return "", fmt.Sprintf("it is unreadable, or holds more than %s", console.Size(folderBytes))
	}

	// With the source in the archive, every edit would send all data again.
	names = slices.DeleteFunc(names, d.isGoSource)
	if len(names) == 0 {
		return "", fmt.Sprintf("it holds only the program, hidden files, and entries with more than %s or %d files", console.Size(entryBytes), entryFiles)
	}

	archive, err = in.writeArchive(ctx, &d.Project, names, left)
	if err != nil {
		return "", fmt.Sprintf("it could not be packed (%v)", err)
	}
	return archive, ""
}

// usesRing reports whether an executable contains bridge.JoinRing; Go keeps the names of functions even in a stripped one.
// All peers of a Ring must read the same data. Any other program may train on a named set, which must not leave its site.
func (in *Installer) usesRing(executable string) bool {
	path, _ := in.pinnedPath(executable) // it has just been copied
	contents, _ := os.ReadFile(path)
	return bytes.Contains(contents, []byte("/gorgonia_bridge.JoinRing\x00"))
}

func (d *Data) isGoSource(name string) bool {
	if filepath.Ext(name) != ".go" && name != "go.mod" && name != "go.sum" {
		return false
	}
	info, err := os.Stat(filepath.Join(d.Root, name))
	return err == nil && !info.IsDir()
}

// sendArchive returns the path of the packed Data on a host, after copying it if necessary.
func (in *Installer) sendArchive(ctx context.Context, r *Remote, self string) (string, error) {
	files, err := in.hash([]string{in.Prog.Data.archive})
	if err != nil {
		return "", err
	}
	found, err := r.findFiles(ctx, files)
	if err != nil || found[0] != "" {
		return found[0], err
	}
	return files[0].In(r.Dir), r.Put(ctx, files[0], self, in.Out)
}

// SettleData is Script.Settle for a host that has received a program's Data. It returns the zero Place if the home folder
// has every entry already.
func SettleData(archive, dir string, runDirs []string) (Place, error) {
	project := Project{Root: dir}
	c, err := project.openCopy(archive, runDirs)
	if err != nil {
		return Place{}, err
	}

	home, err := os.UserHomeDir()
	if err != nil {
		return Place{}, err
	}
	if entries, _ := os.ReadDir(home); len(entries) > mostLinks {
		return Place{}, fmt.Errorf("%s has more than %d entries, too many to link into the copy", home, mostLinks)
	}

	own := c.yieldTo(home)
	if len(c.wanted) == 0 {
		return Place{}, nil
	}
	c.linkEntries(home, ".", anyName)
	if err := c.update(); err != nil {
		return Place{}, err
	}

	p := Place{Copy: c.top, Dir: c.top, Results: []string{home}}
	p.Notes = append(p.Notes, fmt.Sprintf("start in a copy of %s: %s", dir, c.top))
	if len(own) > 0 {
		p.Notes = append(p.Notes, fmt.Sprintf("use that host's own %s in place of the launcher's", console.Few(own)))
	}
	p.Notes = append(p.Notes, c.asideNotes()...)
	return p, nil
}

// yieldTo drops the wanted top-level entries that a folder has too, and returns their paths in that folder.
func (c *folderCopy) yieldTo(dir string) (paths []string) {
	for _, name := range slices.Sorted(maps.Keys(c.wanted)) {
		top, _, _ := strings.Cut(name, "/")
		if path := filepath.Join(dir, top); exists(path) {
			delete(c.wanted, name)
			if name == top {
				paths = append(paths, path)
			}
		}
	}
	return paths
}
