package remote

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"slices"
	"sync"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
)

// Every host gets the program: an executable, or a script's Python files. All other files of the project are its data.
// The launcher asks each host for them (inquiry.go), and one rule gives the workers there their directory:
//
//	the host has the data                 its workers start in
//	on a disk shared with the launcher    the project itself
//	at the project's path                 that directory; no data is sent, and differences are named
//	in its home folder                    the home folder; likewise
//	nowhere                               a copy of the project (place.go); or the home folder, if Data allows no copy
//
// The directory at the project's path counts as having the data:
//   - for a Go program, if it has an entry with the name of one in the project, or a path from the command line. If the
//     project has no data, it is enough that the directory exists.
//   - for a script, if it has the script or one of the data files.
//   - for a script in a subfolder of the project, if it exists.
//
// The home folder counts as having the data:
//   - for a Go program, if it has one of the project's data files, or a path from the command line that the project lacks.
//     If the project has no data, any entry is enough.
//   - for a script in a subfolder, if it has a file that is too large to copy, or a path from the command line that the
//     project lacks. If the project has no data, a path from the script is enough.
//
// In the home folder, neither a folder that only shares its name with the project's nor an earlier result is a sign.

// Data is the project of a program without its code.
type Data struct {
	Project
	// Withheld is the reason why no host gets a copy, or "". It continues the word "because".
	Withheld string

	script *Script  // nil for any other program
	args   []string // those that may be paths in the project

	// isSecondHand is set if this launcher has attached, so that its own host may lack the files too.
	isSecondHand bool

	listing sync.Once
	list    inventory
	sums    sync.Map // by name in the project

	// packing sets archive, which stays "" if there is nothing to send. It may also set packErr.
	packing sync.Once
	archive string
	packErr error
}

// NewData describes the data of a program that is started in dir. omit is Project.Omit.
func NewData(p Program, args []string, dir string, omit []string) *Data {
	if s := p.Script; s != nil {
		d := &Data{Project: s.Project, script: s}
		if dir == s.Root {
			d.args = args
		}
		return d
	}

	d := &Data{Project: Project{Folder: dir, Root: dir, Omit: omit}, args: args}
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

// SetSecondHand prepares the Data for a launcher that has attached. archive is what a host of the run has received, or "".
func (d *Data) SetSecondHand(archive string) {
	d.isSecondHand = true
	d.Withheld = ""
	if archive != "" {
		d.listing.Do(func() { d.list = d.listArchive(archive) })
		d.packing.Do(func() { d.archive = archive })
	} else if d.script == nil {
		d.Withheld = "no host of the run has received a copy"
	}
}

// A Delivery describes what a host has of a program and its Data.
type Delivery struct {
	// ProgramSum is the checksum, by package pinned, of the host's executable or packed code.
	ProgramSum string `json:"program_sum,omitempty"`
	// Archive is the path of the packed Data on the host, or "" if it has received none.
	Archive string `json:"archive,omitempty"`
	// Advice explains which files the host may lack, and how to supply them. It is "" if the host sees the launcher's own files.
	Advice string `json:"advice,omitempty"`

	// OwnDir is the host's own directory for the project, or "". With an Archive it is outdated.
	OwnDir string `json:"own_dir,omitempty"`
	// Folders are those of the project that OwnDir lacks. The agent creates them, since a program may save into one.
	Folders []string `json:"folders,omitempty"`
	// Differences names the files in which OwnDir differs from the launcher's project, or is "".
	Differences string `json:"differences,omitempty"`
	// Remark is what else the user should know about the choice of the directory, or "". It continues a sentence.
	Remark string `json:"remark,omitempty"`
}

// Deliver asks a host for the program's Data, and sends a copy if the host needs one. self is the path of ringrun there.
func (in *Installer) Deliver(ctx context.Context, r *Remote, self string) (Delivery, error) {
	d := in.Prog.Data
	if d == nil || d.Root == "" || (r.SeesProject && !d.isSecondHand) {
		return Delivery{}, nil
	}

	found, err := r.ask(ctx, self, d.inquiry())
	if err != nil {
		return Delivery{}, fmt.Errorf("host %s: look for the files of %s: %w", r.Host.Name, d.Root, err)
	}

	delivery, needsCopy := d.judge(found)
	withheld := "that host has its own files, in " + found.Dir
	if needsCopy {
		delivery.Archive, withheld, err = in.sendCopy(ctx, r, self)
	}

	switch {
	case d.script != nil:
		return delivery, err
	case delivery.Archive == "":
		delivery.Advice = fmt.Sprintf("%s was not copied to host %s, because %s. If the program reads files, put them at the same paths there",
			d.Root, r.Host.Name, withheld)
	default:
		delivery.Advice = fmt.Sprintf("host %s has only a copy of %s, without hidden or large files. "+
			"If the program reads other files, or names them by absolute paths, put all its files at the same paths there", r.Host.Name, d.Root)
	}

	// An executable may need none of the files.
	if err != nil && ctx.Err() == nil {
		in.Out.Note("%v", err)
	}
	return delivery, nil
}

// judge returns the Delivery for a host's answer, as far as that is known before a copy is sent.
func (d *Data) judge(found finding) (delivery Delivery, needsCopy bool) {
	diff := d.compare(found)
	delivery = Delivery{OwnDir: found.Dir, Folders: d.foldersToMake(found), Differences: diff.String(), Remark: found.remark()}
	return delivery, found.Dir == "" || d.isOutdated(found, diff)
}

// isOutdated reports whether a host's directory is an old checkout of a script's project, for which a copy stands in.
// It has nothing that is too large for a copy. And it has other settings, or lacks some data files while the rest are equal.
func (d *Data) isOutdated(found finding, diff difference) bool {
	if d.script == nil || found.Dir != d.Root || found.HasLarge {
		return false
	}
	if slices.ContainsFunc(diff.changed, isSettings) {
		return true
	}
	return len(diff.missing) > 0 && len(diff.changed) == 0
}

// sendCopy returns the path of the packed Data on a host, or else the reason why the host has got none.
func (in *Installer) sendCopy(ctx context.Context, r *Remote, self string) (path, withheld string, err error) {
	d := in.Prog.Data
	if d.Withheld != "" {
		return "", d.Withheld, nil
	}
	if d.script == nil && !d.isSecondHand && !in.usesRing(ctx, r) {
		return "", "only programs that use bridge.MustJoin or JoinRing get a copy", nil
	}

	d.packing.Do(func() { d.archive, d.packErr = in.packData(ctx) })
	switch {
	case d.packErr != nil:
		return "", "it could not be packed", d.packErr
	case d.archive == "":
		return "", fmt.Sprintf("it holds only the program, hidden files, and entries with more than %s or %d files", console.Size(entryBytes), entryFiles), nil
	case r.Host.Local:
		return d.archive, "", nil
	}

	if path, err = in.sendArchive(ctx, r, self); err != nil {
		return "", "the transfer has failed", fmt.Errorf("host %s gets no copy of %s: %w", r.Host.Name, d.Root, withRemedy(r.Host.Name, err))
	}
	return path, "", nil
}

// packData returns the tar file of the program's Data, or "" if there is nothing to send.
func (in *Installer) packData(ctx context.Context) (string, error) {
	d := in.Prog.Data
	list := d.inventory()
	if list.bytes > folderBytes {
		return "", fmt.Errorf("%s is copied to hosts that lack it, but it holds %s, and the limit is %s: move the data elsewhere, or put it on each host yourself",
			d.Root, console.Size(list.bytes), console.Size(folderBytes))
	}
	if len(list.left) > 0 {
		in.Out.Note("other hosts get a copy of %s, but not of %s (more than %s or %d files): put these files on each host yourself, "+
			"and refer to them by an absolute path",
			d.Root, console.Few(list.left), console.Size(entryBytes), entryFiles)
	}

	// With the code in the archive, every edit would send all data again.
	names := slices.DeleteFunc(slices.Clone(list.names), func(name string) bool { return d.isCode(name) && !isFolder(d.path(name)) })

	// A script's folders come with its code.
	isNeeded := func(name string) bool { return d.script == nil || !isFolder(d.path(name)) }
	if !slices.ContainsFunc(names, isNeeded) {
		return "", nil
	}
	return in.writeArchive(ctx, &d.Project, "folder.tar", names)
}

// usesRing reports whether the executable contains bridge.JoinRing; Go keeps the names of functions even in a stripped one.
// Any other program may train on a named set, which must not leave its site.
func (in *Installer) usesRing(ctx context.Context, r *Remote) bool {
	built, err := in.Build(ctx, r)
	if err != nil {
		return false
	}
	path, _ := in.pinnedPath(built[1]) // it has just been copied
	contents, _ := os.ReadFile(path)
	return bytes.Contains(contents, []byte("/gorgonia_bridge.JoinRing\x00"))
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
