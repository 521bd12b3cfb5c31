package remote

import (
	"archive/tar"
	"encoding/json"
	"io"
	"maps"
	"os"
	"path/filepath"
	"time"
)

// additions are the files that ringrun has put into a host's own directory, by name. They follow the launcher's: a later
// launch updates or removes them. A file that anybody else has written since then is the host's own, and stays as it is.
type additions map[string]addition

type addition struct {
	Hash string `json:"sha256"`
	Size int64  `json:"size"`
	// Time is the modification time that ringrun has given the file, in seconds since 1970.
	Time int64 `json:"time"`
}

// additionsFile returns the path of the list for a directory.
func additionsFile(dir string) (string, error) {
	path, err := (&Project{Root: dir}).statePath()
	return path + ".added", err
}

// readAdditions returns the files of a directory that are still as ringrun has put them. If the list is lost, all files
// count as the host's own.
func readAdditions(dir string) additions {
	added := additions{}
	if file, err := additionsFile(dir); err == nil {
		text, _ := os.ReadFile(file)
		_ = json.Unmarshal(text, &added)
	}

	maps.DeleteFunc(added, func(name string, a addition) bool {
		info, err := os.Lstat(filepath.Join(dir, name))
		return err != nil || !info.Mode().IsRegular() || info.Size() != a.Size || !info.ModTime().Equal(time.Unix(a.Time, 0))
	})
	return added
}

func (added additions) has(name string) bool {
	_, isAdded := added[name]
	return isAdded
}

// fills reports whether a folder of the directory has added files, and no others.
func (added additions) fills(dir, name string) bool {
	if len(added) == 0 {
		return false
	}

	bases := entryNames(filepath.Join(dir, name))
	for _, base := range bases {
		if inner := filepath.Join(name, base); !added.has(inner) && !added.fills(dir, inner) {
			return false
		}
	}
	return len(bases) > 0
}

// addFiles makes the files of an archive the additions to a directory. archive may be "".
func addFiles(dir, archive string) error {
	file, err := additionsFile(dir)
	if archive == "" && (err != nil || !exists(file)) {
		return nil
	}
	if err != nil {
		return err
	}
	defer lockRecords(filepath.Dir(file))()

	wanted, err := listAdditions(archive)
	if err != nil {
		return err
	}
	for name, old := range readAdditions(dir) {
		if wanted[name].Hash == old.Hash {
			wanted[name] = old
		} else if err := os.Remove(filepath.Join(dir, name)); err != nil {
			return err
		}
	}

	// The list comes first, so that an interruption leaves no file that would pass for the host's own.
	if err := writeJSON(file, wanted); err != nil || archive == "" {
		return err
	}
	return readArchive(archive, func(h *tar.Header, r io.Reader) error {
		if h.Typeflag == tar.TypeDir {
			return nil
		}
		return wanted[h.Name].write(filepath.Join(dir, h.Name), h.FileInfo().Mode().Perm(), r)
	})
}

// listAdditions returns the files of an archive, which may be "".
func listAdditions(archive string) (additions, error) {
	all := additions{}
	if archive == "" {
		return all, nil
	}

	// No later write can give a file a time in the past. Some file systems store only even seconds.
	past := time.Now().Add(-time.Minute).Truncate(2 * time.Second).Unix()
	return all, readArchive(archive, func(h *tar.Header, r io.Reader) error {
		if h.Typeflag == tar.TypeDir {
			return nil
		}
		sum, err := sumOf(r)
		all[h.Name] = addition{Hash: sum, Size: h.Size, Time: past}
		return err
	})
}

// write creates the file, unless the name is taken.
func (a addition) write(path string, mode os.FileMode, contents io.Reader) error {
	if _, err := os.Lstat(path); err == nil {
		return nil
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o777); err != nil {
		return err
	}

	err := replaceFile(path, mode, func(w io.Writer) error {
		_, err := io.Copy(w, contents)
		return err
	})
	if err != nil {
		return err
	}
	return os.Chtimes(path, time.Time{}, time.Unix(a.Time, 0))
}
