package remote

import (
	"archive/tar"
	"crypto/sha256"
	"encoding/hex"
	"io"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
)

// The launcher's side of the question to a host: which data there is, and how the host's differs from it.

// An inventory lists a program's Data.
type inventory struct {
	selection // what a copy gets

	sizes   map[string]int64 // of the data files, also of those that no copy gets
	folders []string         // those whose entries are all known
	absent  []string         // the arguments that may be paths, but are not in the project
}

// mostListed limits the files of a large entry that are compared.
const mostListed = 50000

func (d *Data) inventory() *inventory {
	d.listing.Do(func() { d.list = d.listFolder() })
	return &d.list
}

func (d *Data) listFolder() inventory {
	list := inventory{sizes: map[string]int64{}}
	var entries []string
	if d.script != nil || d.mayBeRoot(d.Root) {
		list.selection, _ = d.files() // the program cannot read them either
		list.add(d, list.names, true)
		list.folders = append(list.folders, ".")
		entries = slices.Clone(list.left)
	}

	// In a directory that is not a project, only the arguments show what the program reads.
	for _, name := range pathsAmong(d.args) {
		if !exists(d.path(name)) {
			list.absent = append(list.absent, name)
		} else if len(list.folders) == 0 {
			entries = append(entries, name)
		}
	}

	anywhere := Project{Root: d.Root, Omit: d.Omit}
	for _, name := range entries {
		w := walk{project: &anywhere, mostFiles: mostListed}
		w.add(d.path(name))
		list.add(d, w.names, !w.tooLarge())
	}
	return list
}

// add records files and folders of the project. isWhole is set if no entry of those folders is left out.
func (list *inventory) add(d *Data, names []string, isWhole bool) {
	for _, name := range names {
		info, err := os.Stat(d.path(name))
		switch {
		case err != nil:
		case info.IsDir() && isWhole:
			list.folders = append(list.folders, name)
		case !info.IsDir() && isData(name):
			list.sizes[name] = info.Size()
		}
	}
}

// listArchive returns the inventory of packed Data, and records the checksums.
func (d *Data) listArchive(archive string) inventory {
	list := inventory{sizes: map[string]int64{}}
	list.absent = pathsAmong(d.args)
	_ = readArchive(archive, func(h *tar.Header, r io.Reader) error { // the host that unpacks it reports damage
		list.names = append(list.names, h.Name)
		list.absent = slices.DeleteFunc(list.absent, func(name string) bool { return name == h.Name })
		if h.Typeflag == tar.TypeDir || !isData(h.Name) {
			return nil
		}

		sum := sha256.New()
		_, err := io.Copy(sum, r)
		list.sizes[h.Name] = h.Size
		d.sums.Store(h.Name, hex.EncodeToString(sum.Sum(nil)))
		return err
	})
	return list
}

// pathsAmong returns the arguments that can be paths below the working directory.
func pathsAmong(args []string) (names []string) {
	for _, arg := range args {
		name := filepath.Clean(arg[strings.IndexByte(arg, '=')+1:])
		if filepath.IsLocal(name) && name != "." && !strings.HasPrefix(name, "-") {
			names = append(names, name)
		}
	}
	return names
}

var (
	codeOrNotes = regexp.MustCompile(`\.(py|go|sh|ipynb)$|^go\.(mod|sum)$|^(README|LICENSE|NOTICE|CHANGELOG|Makefile|Dockerfile|requirements)\b`)
	isSettings  = regexp.MustCompile(`\.(yaml|yml|toml|json|ini|cfg|gin)$`).MatchString
)

// isData reports whether a file is compared with a host's, and can show that the host has the program's data.
func isData(name string) bool { return !codeOrNotes.MatchString(filepath.Base(name)) }

// isCode reports whether a file reaches the hosts as a part of the program.
func (d *Data) isCode(name string) bool {
	if d.script != nil {
		return d.isPython(name)
	}
	return filepath.Ext(name) == ".go" || name == "go.mod" || name == "go.sum"
}

// inquiry returns the question for a host. It leads to the places in which any release has looked for the data.
func (d *Data) inquiry() inquiry {
	list := d.inventory()
	files := slices.Sorted(maps.Keys(list.sizes))
	q := inquiry{Project: d.Project, Sizes: list.sizes, Folders: list.folders, MayReplace: d.script != nil}

	switch s := d.script; {
	case s == nil && d.Withheld != "": // the workers start in one of the two in any case
		q.InRoot = []string{"."}
		q.InHome = files
	case s == nil && len(files) == 0: // the data can only be on the host
		q.InRoot = []string{"."}
		q.InHome = []string{anyEntry}
	case s == nil:
		q.InRoot = slices.Concat(d.topNames(), list.absent)
		q.InHome = slices.Concat(files, list.absent)
	case s.Root == s.Folder:
		// Under -m, any of the Python files may be the script.
		isOther := func(name string) bool { return !d.isCode(name) || (s.File != "" && d.path(name) != s.File) }
		q.InRoot = slices.Concat(files, slices.DeleteFunc(slices.Clone(list.names), isOther))
	default: // release 01b817e started a script from a subfolder in the home folder
		q.InRoot = []string{"."}
		q.InHome = slices.Concat(slices.DeleteFunc(files, list.has), list.absent)
		if len(list.sizes) == 0 {
			q.InHome = append(q.InHome, s.quotedNames()...)
		}
	}
	return q
}

// topNames returns the names at the top of the project, with those of the executable and the checkpoints. It leaves out
// the notes, which most directories have.
func (d *Data) topNames() (names []string) {
	list := d.inventory()
	for _, name := range slices.Concat(list.names, list.left) {
		if filepath.Dir(name) == "." && (isData(name) || d.isCode(name)) {
			names = append(names, name)
		}
	}
	for _, path := range d.Omit {
		if isWithin(path, d.Root) {
			names = append(names, d.relative(path))
		}
	}
	return names
}

// quotedNames returns what may be names of files in the script's strings, apart from those in the project.
func (s *Script) quotedNames() []string {
	text, _ := os.ReadFile(s.File) // Python reports that
	words := strings.FieldsFunc(string(text), func(r rune) bool { return strings.ContainsRune(`/="'`, r) })
	return slices.DeleteFunc(pathsAmong(words), func(name string) bool { return name == anyEntry || exists(s.path(name)) })
}

// mostFolders limits Delivery.Folders.
const mostFolders = 100

// foldersToMake returns the value of Delivery.Folders.
func (d *Data) foldersToMake(found finding) (folders []string) {
	list := d.inventory()
	hasCode := map[string]bool{}
	for _, name := range list.names {
		for dir := filepath.Dir(name); d.isCode(name) && dir != "."; dir = filepath.Dir(dir) {
			hasCode[dir] = true
		}
	}

	for _, name := range found.MissingFolders {
		if list.has(name) && !hasCode[name] && len(folders) < mostFolders {
			folders = append(folders, name)
		}
	}
	return folders
}

// A difference lists the data files in which a host's directory differs from the launcher's.
type difference struct {
	changed, missing, extra []string
}

func (d *Data) compare(found finding) difference {
	diff := difference{changed: found.Resized, missing: found.Missing, extra: found.Extra}
	for name, sum := range found.Sums {
		own, isKnown := d.sums.Load(name)
		if !isKnown {
			own = entryAt(d.path(name)).Hash
			d.sums.Store(name, own)
		}
		if own != sum {
			diff.changed = append(diff.changed, name)
		}
	}
	slices.Sort(diff.changed)
	return diff
}

// String returns the value of Delivery.Differences.
func (diff difference) String() string {
	var parts []string
	add := func(what string, names []string) {
		if len(names) > 0 {
			parts = append(parts, what+console.Few(names))
		}
	}
	add("changed: ", diff.changed)
	add("missing: ", diff.missing)
	add("only there: ", diff.extra)
	return strings.Join(parts, "; ")
}
