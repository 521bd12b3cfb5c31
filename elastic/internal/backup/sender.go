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

// A Sender follows the saves of one peer. The files of a save are those of the run that change during it.
type Sender struct {
	Record *Record
	// Ignores reports whether a file is not a result, whenever it was written.
	Ignores func(path string) bool

	pending []pendingSave    // the saves whose files have not been looked for
	files   map[string]*file // by path
}

type pendingSave struct {
	period
	order uint64
}

// A period is the duration of one save.
type period struct{ began, ended time.Time }

// includes reports whether the time of a file is within the period. Some file systems round it down to a second.
func (p period) includes(at time.Time) bool {
	if at.Nanosecond() == 0 {
		p.began = p.began.Truncate(time.Second)
	}
	return !at.Before(p.began) && !at.After(p.ended)
}

// A file is one that a save has written.
type file struct {
	description
	holder    string // the host that has a copy, or sees the file itself
	isCurrent bool   // that copy is of this version
}

// A description identifies a version of a file.
type description struct {
	path     string // on the sender's host
	name     string // in the backup
	size     int64
	modified int64  // in Unix nanoseconds
	saved    int64  // when its save began, likewise
	order    uint64 // see Save

	// isOutside is set if name begins at the root, and not at the working directory.
	isOutside bool

	// isRepair is set in a request that must not replace the file of a later save.
	isRepair bool
}

func (d description) query() url.Values {
	return url.Values{
		"path": {d.path}, "name": {d.name}, "size": {fmt.Sprint(d.size)}, "modified": {fmt.Sprint(d.modified)},
		"saved": {fmt.Sprint(d.saved)}, "repair": {fmt.Sprint(d.isRepair)},
		"order": {fmt.Sprint(d.order)}, "outside": {fmt.Sprint(d.isOutside)},
	}
}

func (d description) save() Save {
	if d.saved == 0 {
		return Save{}
	}
	return Save{d.order, time.Unix(0, d.saved)}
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

// Saved notes a save. See Save for its order.
func (s *Sender) Saved(began, ended time.Time, order uint64) {
	s.pending = append(s.pending, pendingSave{period{began.Add(-clockTick), ended}, order})
}

// Send brings the backup at a target up to date, as of the last Search.
func (s *Sender) Send(ctx context.Context, to Target) error {
	kept, dropped := s.choose()

	for _, f := range kept {
		if f.isCurrent && f.holder == to.Host {
			continue
		}
		f.isRepair = f.isCurrent // another peer may have saved that file since
		if err := to.send(ctx, f.description); err != nil {
			return fmt.Errorf("%s: %w", f.path, err)
		}
		f.holder = to.Host
		f.isCurrent = true
	}

	for _, f := range dropped {
		delete(s.files, f.path)
		s.Record.add(entryDropped, f.path)
		if f.holder != to.Host {
			continue
		}
		if err := to.ask(ctx, http.MethodDelete, f.description, nil); err != nil {
			return fmt.Errorf("remove the copy of %s: %w", f.path, err)
		}
	}
	return nil
}

// Search records the files of the saves since its last call. It returns false if the last of them has none. Its time does
// not depend on the size of the project.
func (s *Sender) Search() (hasFile bool) {
	if len(s.pending) == 0 {
		return true
	}
	if s.files == nil {
		s.files = map[string]*file{}
	}

	q := s.Record.newInquiry(func(at time.Time) bool {
		_, isInSave := s.saveAt(at)
		return isInSave
	})
	q.facts.ending = time.Time{} // this process is still there to report
	q.addReported()
	q.addDerived()

	last := s.pending[len(s.pending)-1]
	for _, c := range q.own {
		if s.Ignores(c.Path) {
			continue
		}
		changed := changeTime(c.Info)
		save, _ := s.saveAt(changed)
		hasFile = hasFile || last.includes(changed)

		_, isInside := below(q.Roots[0], c.Path)
		f := cmp.Or(s.files[c.Path], new(file))
		f.description = description{
			path: c.Path, name: NameOf(c.Path, q.Roots[0]), isOutside: !isInside,
			size: c.Info.Size(), modified: c.Info.ModTime().UnixNano(), saved: save.began.UnixNano(), order: save.order,
		}
		f.isCurrent = false
		s.files[c.Path] = f
		s.Record.hold(f.description)
	}

	s.pending = nil
	return hasFile
}

// saveAt returns the pending save during which a file has changed. Saves are noted in the order in which they end.
func (s *Sender) saveAt(at time.Time) (pendingSave, bool) {
	next, _ := slices.BinarySearchFunc(s.pending, at, func(p pendingSave, at time.Time) int { return p.ended.Compare(at) })
	if next == len(s.pending) {
		return pendingSave{}, false
	}
	return s.pending[next], s.pending[next].includes(at)
}

// choose returns the files to keep, the newest first, and those that are too old or that the program has removed.
func (s *Sender) choose() (kept, dropped []*file) {
	var saves int
	var bytes int64
	for _, f := range slices.SortedFunc(maps.Values(s.files), func(a, b *file) int { return cmp.Compare(b.saved, a.saved) }) {
		_, err := os.Stat(f.path)
		isOfOtherSave := len(kept) == 0 || f.saved != kept[len(kept)-1].saved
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
	if err := t.ask(ctx, http.MethodPut, d, steadyFile{content, d}); err != nil && d.isAt(d.path) {
		return err
	}
	return nil
}

// A steadyFile fails to read once the program writes to it again, so that no copy mixes two versions.
type steadyFile struct {
	file    *os.File
	version description
}

func (f steadyFile) Read(b []byte) (int, error) {
	n, err := f.file.Read(b)
	if info, statErr := f.file.Stat(); statErr != nil || !f.version.matches(info) {
		return 0, errors.New("the file has changed")
	}
	return n, err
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

	request, err := http.NewRequestWithContext(ctx, method, t.URL+"?"+d.query().Encode(), content)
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
