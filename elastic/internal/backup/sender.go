package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"
	"time"
)

// A Sender follows the saves of one peer. A program saves with a function of its own, so the files of a save are
// recognised by their modification time.
type Sender struct {
	// Roots are where to look; the first is the working directory.
	Roots []string
	// Ignores reports whether a file is not a result, whenever it was written.
	Ignores func(path string) bool

	pending []period         // the saves whose files have not been looked for
	files   map[string]*file // by path
}

// A period is the duration of one save.
type period struct{ began, ended time.Time }

// A file is one that a save has written.
type file struct {
	description
	save      time.Time // when that began
	holder    string    // the host that has a copy, or sees the file itself
	isCurrent bool      // that copy is of this version
}

// A description identifies a version of a file.
type description struct {
	path     string // on the sender's host
	name     string // in the backup
	size     int64
	modified int64 // in Unix nanoseconds
}

func (d description) matches(info fs.FileInfo) bool {
	return info.Size() == d.size && info.ModTime().UnixNano() == d.modified
}

// A Target is a peer on another host.
type Target struct {
	Host, URL string
	Client    *http.Client
}

const (
	searchTime = time.Second
	// clockTick is by how much the clock of a file system may lag.
	clockTick = 20 * time.Millisecond

	// The files of the last keptSaves saves are kept, and those of earlier ones until there are keptBytes.
	keptSaves = 4
	keptBytes = 1 << 30

	// A request fails if it makes no progress for silence. After the last byte, a slow disk has its time too.
	silence         = 10 * time.Second
	slowDiskPerByte = time.Second / 5e6
)

// Saved notes a save.
func (s *Sender) Saved(began, ended time.Time) {
	s.pending = append(s.pending, period{began.Add(-clockTick), ended})
}

// Send brings the backup at a target up to date.
func (s *Sender) Send(ctx context.Context, to Target) error {
	s.search()
	kept, dropped := s.choose()

	for _, f := range kept {
		if f.isCurrent && f.holder == to.Host {
			continue
		}
		if err := to.send(ctx, f.description); err != nil {
			return fmt.Errorf("%s: %w", f.path, err)
		}
		f.holder = to.Host
		f.isCurrent = true
	}

	for _, f := range dropped {
		delete(s.files, f.path)
		if f.holder != to.Host {
			continue
		}
		if err := to.ask(ctx, http.MethodDelete, f.description, nil); err != nil {
			return fmt.Errorf("remove the copy of %s: %w", f.path, err)
		}
	}
	return nil
}

// search finds the files of the pending saves.
func (s *Sender) search() {
	if len(s.pending) == 0 {
		return
	}
	if s.files == nil {
		s.files = map[string]*file{}
	}

	for path, info := range Files(s.Roots, time.Now().Add(searchTime)) {
		// Saves are noted in the order in which they end.
		at := info.ModTime()
		next, _ := slices.BinarySearchFunc(s.pending, at, func(p period, at time.Time) int { return p.ended.Compare(at) })
		if next == len(s.pending) || at.Before(s.pending[next].began) || s.Ignores(path) {
			continue
		}

		f := cmp.Or(s.files[path], new(file))
		f.description = description{path, NameOf(path, s.Roots[0]), info.Size(), at.UnixNano()}
		f.save = s.pending[next].began
		f.isCurrent = false
		s.files[path] = f
	}
	s.pending = nil
}

// choose returns the files to keep, the newest first, and those that are too old or that the program has removed.
func (s *Sender) choose() (kept, dropped []*file) {
	var saves int
	var bytes int64
	for _, f := range slices.SortedFunc(maps.Values(s.files), func(a, b *file) int { return b.save.Compare(a.save) }) {
		_, err := os.Stat(f.path)
		isOfOtherSave := len(kept) == 0 || !f.save.Equal(kept[len(kept)-1].save)
		if err != nil || (isOfOtherSave && saves >= keptSaves && bytes >= keptBytes) {
			dropped = append(dropped, f)
			continue
		}

		if isOfOtherSave {
			saves++
		}
		bytes += f.size
		kept = append(kept, f)
	}
	return kept, dropped
}

// send copies a file, unless the target has it. A file that has changed since its save, such as a log, is not a result.
func (t Target) send(ctx context.Context, d description) error {
	if err := t.ask(ctx, http.MethodGet, d, nil); err != errLacks {
		return err
	}

	content, err := os.Open(d.path)
	if err != nil {
		return err
	}
	defer content.Close()
	if info, err := content.Stat(); err != nil || !d.matches(info) {
		return err
	}
	return t.ask(ctx, http.MethodPut, d, content)
}

// ask sends one request to a Store. content may be nil.
func (t Target) ask(ctx context.Context, method string, d description, content io.Reader) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	timer := time.AfterFunc(silence, func() { cancel(errors.New("the other host does not answer")) })
	defer timer.Stop()
	if content != nil {
		content = &upload{io.LimitReader(content, d.size), d.size, timer}
	}

	query := url.Values{"path": {d.path}, "name": {d.name}, "size": {fmt.Sprint(d.size)}, "modified": {fmt.Sprint(d.modified)}}
	request, err := http.NewRequestWithContext(ctx, method, t.URL+"?"+query.Encode(), content)
	if err != nil {
		return err
	}
	response, err := t.Client.Do(request)
	if err != nil {
		return cmp.Or(context.Cause(ctx), errors.Unwrap(err)) // without the long URL
	}
	defer response.Body.Close()

	why, _ := io.ReadAll(io.LimitReader(response.Body, 1<<10))
	switch response.StatusCode {
	case http.StatusOK:
		return nil
	case http.StatusNoContent:
		return errLacks
	case http.StatusNotFound:
		return errors.New("the other host takes no copies, because of -no-backup or because it keeps no files for the run")
	}
	return errors.New(strings.TrimSpace(string(why)))
}

// An upload restarts a timer with each read.
type upload struct {
	content io.Reader
	size    int64
	timer   *time.Timer
}

func (u *upload) Read(b []byte) (int, error) {
	n, err := u.content.Read(b)

	// On a slow link, the buffers of the connection take long to drain.
	patience := 6 * silence
	if err == io.EOF {
		patience += time.Duration(u.size) * slowDiskPerByte
	}
	u.timer.Reset(patience)
	return n, err
}
