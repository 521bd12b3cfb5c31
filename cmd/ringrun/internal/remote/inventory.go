package remote

import (
	"archive/tar"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/datafiles"
)

// An inventory lists a program's Data on the launcher's host.
type inventory struct {
	listing
	small selection // what a copy gets

	// entries are those of the project's top, and the arguments that may be paths in the project.
	entries []string
	// outerNames are the arguments that may be paths outside of it, and outer lists these.
	outerNames []string
	outer      listing

	made time.Time
}

func (d *Data) inventory() *inventory {
	d.listing.Do(func() { d.listed = d.listFolder() })
	return &d.listed
}

func (d *Data) listFolder() inventory {
	inv := inventory{made: time.Now()}

	// In a directory that is not a project, only the arguments show what the program reads.
	if d.script != nil || d.mayBeRoot(d.Root) {
		inv.small, _ = d.files() // the program cannot read them either
		inv.small = d.withoutOwn(inv.small)
		inv.entries = slices.DeleteFunc(entryNames(d.Root), func(name string) bool { return d.isOmitted(d.path(name)) })
	}
	inner, outer := d.pathsAmongArguments()
	inv.entries = append(inv.entries, inner...)
	inv.outerNames = outer

	written := datafiles.ReadWritten()
	inv.listing = d.list(inv.entries, d.Own, written)
	inv.outer = d.list(outer, d.Own, written)
	return inv
}

// withoutOwn removes the files that match Own from a selection.
func (d *Data) withoutOwn(all selection) selection {
	isOwn := func(name string) bool { return d.Own.Match(name, d.path(name)) }
	all.left = slices.DeleteFunc(all.left, isOwn)
	all.names = slices.DeleteFunc(all.names, func(name string) bool {
		if !isOwn(name) {
			return false
		}
		if info, err := os.Stat(d.path(name)); err == nil && !info.IsDir() {
			all.bytes -= info.Size()
		}
		return true
	})
	return all
}

// listArchive returns the inventory of packed Data, with the checksums.
func (d *Data) listArchive(archive string) inventory {
	inv := inventory{listing: d.list(nil, nil, nil), made: time.Now()}
	inv.entries, _ = d.pathsAmongArguments()

	_ = readArchive(archive, func(h *tar.Header, r io.Reader) error { // the host that unpacks it reports damage
		inv.small.names = append(inv.small.names, h.Name) // they were packed in order
		if topOf(h.Name) == h.Name {
			inv.entries = append(inv.entries, h.Name)
		}
		if h.Typeflag == tar.TypeDir {
			inv.Folders[h.Name] = true
			return nil
		}

		sum, err := datafiles.SumOf(r)
		inv.Files[h.Name] = listedFile{Size: h.Size, Kind: datafiles.KindOf(h.Name, h.FileInfo().Mode()), Set: datafiles.SetOf(h.Name), Sum: sum}
		return err
	})
	return inv
}

var systemPath = regexp.MustCompile(`^/(proc|sys|dev)(/|$)`)

// pathsAmongArguments reads each argument as a path. It returns those within the project, and those outside of it.
func (d *Data) pathsAmongArguments() (inner, outer []string) {
	for _, arg := range d.args {
		name := filepath.Clean(arg[strings.IndexByte(arg, '=')+1:])
		switch path := d.path(name); {
		case strings.HasPrefix(name, "-"), systemPath.MatchString(path), isWithin(d.Root, path):
		case isWithin(path, d.Root):
			inner = append(inner, d.relative(path))
		default:
			outer = append(outer, name)
		}
	}
	return inner, outer
}

// isCode reports whether a file reaches the hosts as a part of the program.
func (d *Data) isCode(name string) bool {
	if d.script != nil {
		return d.isPython(name)
	}
	return filepath.Ext(name) == ".go" || name == "go.mod" || name == "go.sum"
}

// sumOf returns the checksum of the launcher's version of a file.
func (d *Data) sumOf(name string, file listedFile) string {
	if file.Sum != "" {
		return file.Sum
	}
	return d.sums().Of(d.path(name))
}
