package backup

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"github.com/ringrun/ringrun/elastic/safetensors"
)

// A Store is the folder in which a host keeps the copies. It serves these requests, with a description as the query:
//
//	GET     200 if this host has that version, as a copy or on a shared disk; 204 if it can take a copy
//	PUT     stores the body durably
//	DELETE  removes the copy
type Store struct {
	Dir    string
	Record *Record
}

// roomFactor is how many times its size a copy needs in free space, so that it does not crowd out a checkpoint.
const roomFactor = 5

var (
	errLacks      = errors.New("the other host lacks the file")
	errSuperseded = errors.New("a later version has arrived")
)

func (s Store) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	d, err := parseDescription(r.URL.Query())
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}

	copied := filepath.Join(s.Dir, d.name)
	switch {
	case r.Method == http.MethodPut:
		err = s.receive(copied, d, r.Body)
	case r.Method == http.MethodDelete:
		_ = os.Remove(copied) // a file on a shared disk has no copy
		s.Record.add(entryDropped, copied)
	case s.isSuperseded(d), d.isAt(d.path):
	case d.isAt(copied):
		s.hold(copied, d) // it may be from before a reboot
	default:
		err = s.checkRoom(d.size)
	}

	switch {
	case err == errLacks:
		w.WriteHeader(http.StatusNoContent)
	case err != nil:
		http.Error(w, err.Error(), http.StatusInsufficientStorage)
	}
}

func parseDescription(query url.Values) (description, error) {
	size, sizeErr := strconv.ParseUint(query.Get("size"), 10, 63)
	modified, timeErr := strconv.ParseInt(query.Get("modified"), 10, 64)
	saved, _ := strconv.ParseInt(query.Get("saved"), 10, 64) // without it, any other version is later
	order, _ := strconv.ParseUint(query.Get("order"), 10, 64)
	d := description{
		path: query.Get("path"), name: query.Get("name"), size: int64(size), modified: modified, saved: saved, order: order,
		isOutside: query.Get("outside") == "true", isRepair: query.Get("repair") == "true",
	}
	if !fs.ValidPath(d.name) || d.name == "." || !filepath.IsLocal(d.name) {
		return d, fmt.Errorf("the name %q is not that of a file in the backup", d.name)
	}
	return d, errors.Join(sizeErr, timeErr)
}

// isAt reports whether a path has this version. It opens the file, since NFS would answer Stat from its cache.
func (d description) isAt(path string) bool {
	if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() {
		return false
	}
	f, err := os.Open(path)
	if err != nil {
		return false
	}
	defer f.Close()

	info, err := f.Stat()
	return err == nil && d.matches(info)
}

// checkRoom returns errLacks if a file of that size may be sent.
func (s Store) checkRoom(size int64) error {
	if free := freeBytes(filepath.Dir(s.Dir)); free/roomFactor < uint64(size) {
		return fmt.Errorf("the other host has %d MB free in %s, and a copy needs %d times its size", free>>20, s.Dir, roomFactor)
	}
	return errLacks
}

// receive replaces a copy. The earlier one stays if the sender dies meanwhile.
func (s Store) receive(path string, d description, content io.Reader) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}

	err := safetensors.Replace(path, func(w io.Writer) error {
		_, err := io.CopyN(w, content, d.size)
		if err == nil && s.isSuperseded(d) {
			return errSuperseded
		}
		return err
	})
	if errors.Is(err, errSuperseded) {
		return nil
	}
	if err != nil {
		return err
	}

	if err := os.Chtimes(path, time.Time{}, time.Unix(0, d.modified)); err != nil {
		return err
	}
	s.hold(path, d)
	return nil
}

// hold records a copy, with its time as this disk has rounded it.
func (s Store) hold(path string, d description) {
	if info, err := os.Stat(path); err == nil {
		d.path = path
		d.modified = info.ModTime().UnixNano()
		s.Record.hold(d)
	}
}

// isSuperseded reports whether a repair offers a file that this host has from the same save or a later one.
func (s Store) isSuperseded(d description) bool {
	if !d.isRepair {
		return false
	}
	for _, own := range s.Record.read().held {
		isAsLate := cmp.Or(cmp.Compare(own.order, d.order), cmp.Compare(own.saved, d.saved)) >= 0
		if own.name == d.name && isAsLate && own.isAt(own.path) {
			return true
		}
	}
	return false
}
