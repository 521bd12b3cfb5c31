package datafiles

import (
	"encoding/binary"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// An openWatch finds the files and folders that are opened in some folders, whichever process opens them. The kernel
// queues them until take, and never makes a reader wait.
type openWatch struct {
	fd      int
	folders map[int32]string // by the number of their watch
	opened  map[string]bool
	hasGap  bool // the queue has been full
}

// watchOpens returns nil, which knows nothing, if the system or the user's limits do not allow a watch.
func watchOpens(folders []string) *openWatch {
	fd, err := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
	if err != nil {
		return nil
	}

	w := &openWatch{fd: fd, folders: map[int32]string{}, opened: map[string]bool{}}
	for _, folder := range folders {
		number, err := unix.InotifyAddWatch(fd, folder, unix.IN_OPEN|unix.IN_ONLYDIR)
		if err == unix.ENOSPC {
			w.close()
			return nil
		}
		if err == nil && w.folders[int32(number)] == "" { // the program cannot read the others either
			w.folders[int32(number)] = folder
		}
	}
	return w
}

// take returns the paths that have been opened so far. isKnown is false if any may have been.
func (w *openWatch) take() (opened map[string]bool, isKnown bool) {
	if w == nil {
		return nil, false
	}

	buffer := make([]byte, 64<<10)
	for {
		n, err := unix.Read(w.fd, buffer)
		if err != nil {
			return w.opened, !w.hasGap
		}

		for events := buffer[:n]; len(events) > 0; {
			var head unix.InotifyEvent
			_, _ = binary.Decode(events, binary.NativeEndian, &head) // the kernel writes whole events
			name := events[unix.SizeofInotifyEvent:][:head.Len]
			events = events[unix.SizeofInotifyEvent+len(name):]

			w.hasGap = w.hasGap || head.Mask&unix.IN_Q_OVERFLOW != 0
			if folder := w.folders[head.Wd]; folder != "" && head.Mask&unix.IN_OPEN != 0 {
				w.opened[filepath.Join(folder, unix.ByteSliceToString(name))] = true
			}
		}
	}
}

func (w *openWatch) close() {
	if w != nil {
		go unix.Close(w.fd) // the kernel takes milliseconds for that
	}
}
