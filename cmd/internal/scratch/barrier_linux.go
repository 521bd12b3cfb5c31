package scratch

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/unix"
)

const (
	byMounts   barrier = "a mount namespace"
	byLandlock barrier = "Landlock"
)

var barriers = []barrier{byMounts, byLandlock}

const remedy = "use a host or a container that allows user namespaces, or that has Linux 5.13 or later with Landlock"

func (b barrier) prepare(attributes *syscall.SysProcAttr) {
	uid, gid := os.Geteuid(), os.Getegid()
	if b != byMounts || uid == 0 {
		return
	}
	attributes.Cloneflags = unix.CLONE_NEWUSER
	attributes.UidMappings = []syscall.SysProcIDMap{{ContainerID: uid, HostID: uid, Size: 1}}
	attributes.GidMappings = []syscall.SysProcIDMap{{ContainerID: gid, HostID: gid, Size: 1}}

	// Overlayfs copies files with the capabilities of the process that mounted it.
	attributes.AmbientCaps = []uintptr{unix.CAP_SYS_ADMIN, unix.CAP_SYS_CHROOT, unix.CAP_DAC_OVERRIDE, unix.CAP_FOWNER, unix.CAP_CHOWN}
}

func (l layout) enter(path string, args []string) (err error) {
	switch l.Barrier {
	case byMounts:
		err = l.enterMounts()
	case byLandlock:
		err = l.enterLandlock(landlockVersion())
	default:
		err = fmt.Errorf("unknown barrier %q", l.Barrier)
	}
	if err != nil {
		return err
	}
	return fmt.Errorf("start %s: %w", path, syscall.Exec(path, args, os.Environ()))
}

func (l layout) needsCopy() bool {
	if l.Barrier != byMounts || isShared(l.Folder) {
		return true
	}
	err := tryWrite(l.Folder)
	return err != nil && !errors.Is(err, unix.EACCES) // a copy would have the same permissions
}

// isShared detects a folder that is shared with a team. A user namespace knows only one user and one group, and
// overlayfs cannot copy the files of others. Only the top level is read, since data sets can have millions of files.
func isShared(folder string) bool {
	if os.Geteuid() == 0 {
		return false
	}

	entries, _ := os.ReadDir(folder) // the program cannot list it either
	for _, entry := range entries {
		path := filepath.Join(folder, entry.Name())
		var stat unix.Stat_t
		if (!entry.IsDir() && !entry.Type().IsRegular()) || unix.Access(path, unix.W_OK) != nil || unix.Lstat(path, &stat) != nil {
			continue
		}
		if int(stat.Uid) != os.Geteuid() || int(stat.Gid) != os.Getegid() {
			return true
		}
	}
	return false
}
