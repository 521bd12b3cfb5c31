package remote

import (
	"archive/tar"
	"encoding/json"
	"errors"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/kept"
)

// additions are the files and folders that ringrun has put into a host's own directory, by name. They are removed after the
// run, or by the next launch. A file that anybody else has written since then is the host's own, and stays as it is.
type additions map[string]addition

type addition struct {
	Hash string `json:"sha256"` // "" for a folder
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
		if err == nil && a.Hash == "" {
			return !info.IsDir()
		}
		return err != nil || !info.Mode().IsRegular() || info.Size() != a.Size || !info.ModTime().Equal(time.Unix(a.Time, 0))
	})
	return added
}

// addFiles makes the entries of an archive the additions to a directory. Both may be "". The files in outdated replace the
// host's, which are kept beside them. The caller has locked the records.
func addFiles(dir, archive string, outdated []string) error {
	file, err := additionsFile(dir)
	if dir == "" || (archive == "" && (err != nil || !exists(file))) {
		return nil
	}
	if err != nil {
		return err
	}

	wanted, err := listAdditions(archive)
	if err != nil {
		return err
	}
	earlier := readAdditions(dir)
	for _, name := range slices.Backward(slices.Sorted(maps.Keys(earlier))) { // a folder after its entries
		old := earlier[name]
		if now, isWanted := wanted[name]; isWanted && now.Hash == old.Hash {
			wanted[name] = old
		} else if err := os.Remove(filepath.Join(dir, name)); err != nil && old.Hash != "" { // a folder stays if it holds results
			return err
		}
	}
	maps.DeleteFunc(wanted, func(name string, a addition) bool {
		_, wasAdded := earlier[name]
		return a.Hash == "" && !wasAdded && exists(filepath.Join(dir, name))
	})

	// The list comes first, so that an interruption leaves no file that would pass for the host's own.
	if err := writeJSON(file, wanted); err != nil || archive == "" {
		return err
	}
	return readArchive(archive, func(h *tar.Header, r io.Reader) error {
		path := filepath.Join(dir, h.Name)
		if h.Typeflag == tar.TypeDir {
			return os.MkdirAll(path, 0o777)
		}
		if _, err := os.Lstat(path); err == nil && !slices.Contains(outdated, h.Name) {
			return nil
		}
		return wanted[h.Name].write(path, h.FileInfo().Mode().Perm(), r)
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
			all[h.Name] = addition{}
			return nil
		}
		sum, err := sumOf(r)
		all[h.Name] = addition{Hash: sum, Size: h.Size, Time: past}
		return err
	})
}

func (a addition) write(path string, mode os.FileMode, contents io.Reader) error {
	_, err := kept.Replace(path, func(file *os.File) error {
		_, err := io.Copy(file, contents)
		return errors.Join(err, file.Chmod(mode), os.Chtimes(file.Name(), time.Time{}, time.Unix(a.Time, 0)))
	})
	return err
}
