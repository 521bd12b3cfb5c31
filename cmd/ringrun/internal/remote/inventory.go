package remote

import (
	"archive/tar"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// The launcher's side of the question to a host: which data there is, and how the host's differs from it.

// An inventory lists a program's Data.
type inventory struct {
	selection // what a copy gets

	sizes   map[string]int64 // of the data files, also of those that no copy gets
	code    []string         // the files of the selection that reach the hosts as a part of the program
	notes   []string         // its other files that are not data, such as a README
	folders []string         // those whose entries are all known

	arguments []string // those that may be paths
	absent    []string // the arguments that are not in the project
	quoted    []string // the names that a script in a subfolder may read, and that are not in the project
}

// isNamed reports whether the command line names a file.
func (list *inventory) isNamed(name string) bool { return slices.Contains(list.arguments, name) }

// mostListed limits the files of a large entry that are compared.
const mostListed = 50000

func (d *Data) inventory() *inventory {
	d.listing.Do(func() { d.list = d.listFolder() })
	return &d.list
}

// newInventory returns an inventory that has only what the command says.
func (d *Data) newInventory() inventory {
	list := inventory{sizes: map[string]int64{}, arguments: pathsAmong(d.args)}
	if d.kind() == subfolderScript {
		list.quoted = d.script.quotedNames()
	}
	return list
}

func (d *Data) listFolder() inventory {
	list := d.newInventory()
	var entries []string
	if d.script != nil || d.mayBeRoot(d.Root) {
		list.selection, _ = d.files() // the program cannot read them either
		list.add(d, list.names, true)
		list.folders = append(list.folders, ".")
		entries = slices.Clone(list.left)
	}

	// In a directory that is not a project, only the arguments show what the program reads.
	for _, name := range list.arguments {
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
		case !info.IsDir():
			list.addFile(d, name, info.Size())
		}
	}
}

func (list *inventory) addFile(d *Data, name string, size int64) {
	switch {
	case isData(name) && !d.isCode(name):
		list.sizes[name] = size
	case !list.has(name):
	case d.isCode(name):
		list.code = append(list.code, name)
	default:
		list.notes = append(list.notes, name)
	}
}

// listArchive returns the inventory of packed Data, and records the checksums.
func (d *Data) listArchive(archive string) inventory {
	list := d.newInventory()
	_ = readArchive(archive, func(h *tar.Header, r io.Reader) error { // the host that unpacks it reports damage
		list.names = append(list.names, h.Name) // they were packed in order
		if h.Typeflag == tar.TypeDir {
			list.folders = append(list.folders, h.Name)
			return nil
		}

		list.addFile(d, h.Name, h.Size)
		sum, err := sumOf(r)
		d.sums.Store(h.Name, sum)
		return err
	})
	list.absent = slices.DeleteFunc(slices.Clone(list.arguments), list.has)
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

func (d *Data) kind() programKind {
	switch {
	case d.script == nil:
		return goProgram
	case d.script.Root == d.script.Folder:
		return script
	}
	return subfolderScript
}

// inquiry returns the question for a host.
func (d *Data) inquiry() inquiry {
	list := d.inventory()
	q := inquiry{
		Project: d.Project, Sizes: list.sizes, Notes: list.notes, Folders: list.folders, Arguments: list.absent,
		IsScript: d.script != nil, AsksHome: d.kind() != script,
	}

	switch {
	case d.script == nil:
		q.Code = slices.DeleteFunc(slices.Clone(list.code), func(name string) bool { return !isAtTop(name) })
		if isWithin(d.executable, d.Root) {
			q.Program = d.relative(d.executable)
			q.Code = append(q.Code, q.Program)
		}
	case d.File != "":
		q.Code = []string{d.relative(d.File)}
	default: // under -m, any of the Python files may be the script
		q.Code = list.code
	}
	return q
}

// quotedNames returns what may be names of files in the script's strings, apart from those in the project.
func (s *Script) quotedNames() []string {
	text, _ := os.ReadFile(s.File) // Python reports that
	words := strings.FieldsFunc(string(text), func(r rune) bool { return strings.ContainsRune(`/="'`, r) })
	return slices.DeleteFunc(pathsAmong(words), func(name string) bool { return exists(s.path(name)) })
}

// compare completes a host's answer, by comparing its checksums with those of the launcher's files.
func (d *Data) compare(found finding) {
	for _, dir := range append(slices.Clone(found.Projects), found.Home) {
		if dir == nil {
			continue
		}
		for name, file := range dir.Files {
			if file.Sum != "" {
				file.IsChanged = file.Sum != d.sumOf(name)
				dir.Files[name] = file
			}
		}
	}
}

// sumOf reads each file once, however many hosts have it.
func (d *Data) sumOf(name string) string {
	sum, isKnown := d.sums.Load(name)
	if !isKnown {
		sum = entryAt(d.path(name)).Hash
		d.sums.Store(name, sum)
	}
	return sum.(string)
}
