package backup

import (
	"encoding/binary"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// A Watch adds the files that this process writes below the roots to the record.
//
// Since Linux 5.13 any process may ask fanotify for the changes in a folder. An event has the ID of its process only if
// that is the reader itself. The kernel queues events, or drops them, but never makes a writer wait.
//
// One goroutine does all that touches a disk. It lasts as long as the process, since programs also save after elastic.Run.
type Watch struct {
	record   *Record
	fd       int
	events   *os.File           // for waiting until fd is readable
	flushes  chan chan struct{} // has room for one request, so that Flush can interrupt the wait afterwards
	hasRoot  atomic.Bool        // the working directory is watched
	hasGaps  atomic.Bool        // some folders are not
	isEnding atomic.Bool
	started  sync.Once

	// These belong to the goroutine.
	folders  map[folderID]string
	hasChild bool
}

// A folderID is how events identify a folder.
type folderID struct {
	disk   [2]int32
	handle string
}

const (
	watchedEvents = unix.FAN_CREATE | unix.FAN_MODIFY | unix.FAN_MOVED_TO | unix.FAN_ONDIR | unix.FAN_EVENT_ON_CHILD

	// mostFolders is how many folders of one tree are watched, the nearest first.
	mostFolders = 500
	// Beyond mostMarks folders in all, the new folders of other processes are not watched.
	mostMarks = 5000

	// The kernel merges the events of a busy file during watchPause.
	watchPause = 20 * time.Millisecond
	flushTime  = 5 * time.Second

	// handleAsID is AT_HANDLE_FID. Since Linux 6.5 it gives a handle on any file system.
	handleAsID = 0x200
)

// NewWatch returns nil, whose methods do nothing, where the system allows no Watch.
//
// Call it before opening sockets. Linux releases the descriptors of a dead process from the highest down, and takes
// milliseconds for this one. The other peers would notice a death that much later.
func NewWatch() *Watch {
	fd, err := unix.FanotifyInit(unix.FAN_CLASS_NOTIF|unix.FAN_REPORT_DFID_NAME|unix.FAN_CLOEXEC|unix.FAN_NONBLOCK, unix.O_RDONLY)
	if err != nil {
		return nil
	}

	return &Watch{
		fd: fd, events: os.NewFile(uintptr(fd), "fanotify"),
		flushes: make(chan chan struct{}, 1), folders: map[folderID]string{},
	}
}

// Start begins to watch. Only its first call has an effect.
func (w *Watch) Start(r *Record) {
	if w == nil {
		return
	}
	w.started.Do(func() {
		w.record = r
		go w.run()
	})
}

// Flush waits until the folders are watched and the writes so far are in the record, unless a disk hangs.
func (w *Watch) Flush() {
	if w == nil {
		return
	}

	done := make(chan struct{})
	select {
	case w.flushes <- done:
	default:
		return // an earlier request is still unanswered
	}

	_ = w.events.SetReadDeadline(time.Now())
	select {
	case <-done:
	case <-time.After(flushTime):
	}
}

// FollowSave is called before a save. The function that it returns is called after it, and completes the record.
func (w *Watch) FollowSave(r *Record) (finish func()) {
	w.Flush()
	began := fileClock()
	if w == nil || !w.hasRoot.Load() {
		return func() { r.addPeriod(entryPeriod, period{began, time.Now()}) }
	}

	reaped := reapedFaults()
	done := make(chan struct{})
	children := make(chan period)
	go func() { children <- childPeriod(began, reaped, done) }()

	return func() {
		ended := time.Now()
		close(done)
		if p := <-children; !p.ended.IsZero() {
			r.addPeriod(entryPeriod, p)
		}

		w.Flush()
		if w.hasGaps.Load() {
			r.addPeriod(entryPartial, period{began, ended})
		}
	}
}

// End notes the time after which the processes of this host may exit, with their last writes unreported.
func (w *Watch) End(at time.Time) {
	if w != nil {
		w.isEnding.Store(true)
		w.Flush()
		w.record.addTime(entryEnding, at)
	}
}

func (w *Watch) run() {
	e := w.record.evidence
	w.addTrees(e.Roots, false)

	// A named path may be a file, or not exist yet.
	for _, path := range slices.Concat(e.Roots, e.NewArguments, e.OldArguments) {
		for !isFolder(path) && path != filepath.Dir(path) {
			path = filepath.Dir(path)
		}
		if id, err := identify(path); err == nil && w.folders[id] == "" {
			w.mark(path, id)
		}
	}

	// The script that has started this process, if there is one, may write too.
	self, _ := os.Executable()
	isProgram := slices.ContainsFunc(e.Program, func(path string) bool { return resolve(path) == self })
	id, err := identify(e.Roots[0])
	w.hasRoot.Store(err == nil && w.folders[id] != "")
	if w.hasRoot.Load() && isProgram {
		w.record.addTime(entryWatching, time.Now())
	}

	buffer := make([]byte, 64<<10)
	for {
		n, err := w.events.Read(buffer)
		if err != nil && !os.IsTimeout(err) {
			return
		}
		_ = w.events.SetReadDeadline(time.Time{})
		w.handleAll(buffer[:n])

		if len(w.flushes) == 0 && (w.isEnding.Load() || n > len(buffer)/2) {
			continue
		}
		select {
		case done := <-w.flushes:
			w.drain(buffer)
			w.noteChildren()
			close(done)
		case <-time.After(watchPause):
		}
	}
}

// drain handles the queued events. A read that leaves room in the buffer has emptied the queue.
func (w *Watch) drain(buffer []byte) {
	for n := len(buffer); n > len(buffer)/2; {
		n, _ = unix.Read(w.fd, buffer)
		w.handleAll(buffer[:max(n, 0)])
	}
}

func (w *Watch) noteChildren() {
	if !w.hasChild && reapedFaults() > 0 {
		w.hasChild = true
		w.record.add(entryChild, "")
	}
}

// An eventHead is the beginning of an event of fanotify(7). The folder's handle follows, and then a name.
type eventHead struct {
	unix.FanotifyEventMetadata
	InfoHeader  [4]byte
	Disk        [2]int32
	HandleBytes uint32
	HandleType  int32
}

func (w *Watch) handleAll(events []byte) {
	for len(events) > 0 {
		event := events[:binary.NativeEndian.Uint32(events)]
		events = events[len(event):]

		var head eventHead
		n, err := binary.Decode(event, binary.NativeEndian, &head)
		if err != nil {
			continue // it reports that the queue was full
		}
		handle, rest := event[n:][:head.HandleBytes], event[n:][head.HandleBytes:]
		name := unix.ByteSliceToString(rest)
		if folder := w.folders[folderID{head.Disk, string(handle)}]; folder != "" && !isHidden(name) {
			w.handle(filepath.Join(folder, name), head.Mask, int(head.Pid) == os.Getpid())
		}
	}
}

func (w *Watch) handle(path string, mask uint64, isOwn bool) {
	isFile := mask&unix.FAN_ONDIR == 0
	isNewFolder := !isFile && mask&(unix.FAN_CREATE|unix.FAN_MOVED_TO) != 0
	switch {
	case isFile && isOwn:
		w.record.AddFile(path)
	case isNewFolder && (isOwn || len(w.folders) < mostMarks):
		w.addTrees([]string{path}, isOwn)
	case isNewFolder:
		w.hasGaps.Store(true)
	}
}

// addTrees watches some folders and those below them, also behind symbolic links. isOwn is set for a folder that this
// process has created a moment ago. Its first files came before the watch, and are taken to be from this process too.
func (w *Watch) addTrees(roots []string, isOwn bool) {
	queue := slices.Clone(roots)
	var later []string
	seen := map[folderID]bool{}
	for i := 0; i < len(queue)+len(later); i++ {
		if i == mostFolders {
			w.hasGaps.Store(true)
			return
		}
		if i == len(queue) {
			queue, later = append(queue, later[0]), later[1:]
		}
		folder := queue[i]
		id, err := identify(folder)
		if seen[id] || !isFolder(folder) {
			continue
		}
		if err != nil || !w.mark(folder, id) || (len(queue) >= mostFolders && !isOwn) {
			w.hasGaps.Store(true)
			continue
		}
		seen[id] = true

		most := mostEntries
		if i < len(roots) { // the folder for results may lie among the samples
			most = mostSearched
		}
		entries, isFull := someEntries(folder, most)
		if isFull {
			w.hasGaps.Store(true)
		}
		var subfolders []string
		for _, entry := range entries {
			path := filepath.Join(folder, entry.Name())
			switch {
			case entry.IsDir(), entry.Type() == fs.ModeSymlink && !isOwn:
				subfolders = append(subfolders, path)
			case entry.Type().IsRegular() && isOwn:
				w.record.AddFile(path)
			}
		}
		if len(subfolders) > manyEntries {
			later = append(later, subfolders...)
		} else {
			queue = append(queue, subfolders...)
		}
	}
}

// mark watches one folder, if its file system and the user's limits allow that.
func (w *Watch) mark(folder string, id folderID) bool {
	err := unix.FanotifyMark(w.fd, unix.FAN_MARK_ADD|unix.FAN_MARK_ONLYDIR, watchedEvents, unix.AT_FDCWD, folder)
	if err == nil {
		w.folders[id] = folder
	}
	return err == nil
}

func isFolder(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.IsDir()
}

func identify(folder string) (folderID, error) {
	handle, _, err := unix.NameToHandleAt(unix.AT_FDCWD, folder, unix.AT_SYMLINK_FOLLOW|handleAsID)
	if err == unix.EINVAL {
		handle, _, err = unix.NameToHandleAt(unix.AT_FDCWD, folder, unix.AT_SYMLINK_FOLLOW)
	}
	if err != nil {
		return folderID{}, err
	}

	var disk unix.Statfs_t
	err = unix.Statfs(folder, &disk)
	return folderID{disk.Fsid.Val, string(handle.Bytes())}, err
}

// changeTime returns when a file was last written or renamed. Unlike the modification time, no program can set it.
func changeTime(info fs.FileInfo) time.Time {
	return time.Unix(info.Sys().(*syscall.Stat_t).Ctim.Unix())
}
