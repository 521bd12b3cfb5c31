package scratch

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"
)

// The barrier is that all mounts become read-only. The overlays that follow only let the program write nevertheless, so one
// that fails costs no file.
//
// An overlay hides the mounts and the sockets below it. These parts are therefore opened first, and then put back from the top
// down. In a user namespace a directory with mounts below it can have no overlay, so its subdirectories get one each.

const sharedMemoryDir = "/dev/shm"

// kernelTypes are the file systems that have no files of the user's, and stay writable.
var kernelTypes = []string{"proc", "sysfs", "devpts", "mqueue", "hugetlbfs", "cgroup", "cgroup2"}

// A view builds the file tree that the program sees.
type view struct {
	layout
	// parts has the paths that need a mount of their own.
	parts map[string]*part
	// mountPoints also has those that the program cannot reach.
	mountPoints []string
	// top comes before each path in the new tree. It is empty unless / has got an overlay.
	top string
	// attributes is the mount option that all overlays need, or "" if there can be none.
	attributes string
	// likely has the directories that are served first where there are too many.
	likely []string
}

// A part is a file or a directory of the original tree.
type part struct {
	descriptor   int
	wantsOverlay bool
}

// enterMounts moves this thread into a mount namespace, in which only the open directories can change.
func (l layout) enterMounts() error {
	dir, _ := os.Getwd() // a command without a folder needs none
	home, _ := os.UserHomeDir()
	home, _ = filepath.EvalSymlinks(home)
	if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
		return err
	}

	// No mount may leave the namespace. None may arrive either, since it would be writable.
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		return fmt.Errorf("isolate it: %w", err)
	}
	v := &view{layout: l, parts: map[string]*part{}, attributes: chooseAttributes(l.Root), likely: []string{l.Folder, dir, home}}
	if err := v.build(); err != nil {
		return err
	}

	if err := os.Chdir(v.top + "/"); err != nil {
		return err
	}
	if v.top != "" {
		if err := unix.Chroot("."); err != nil {
			return fmt.Errorf("enter the overlay on /: %w", err)
		}
	}
	if err := os.Chdir(dir); err != nil && l.Folder != "" {
		return err
	}

	if os.Geteuid() != 0 {
		var none [2]unix.CapUserData
		if err := unix.Capset(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &none[0]); err != nil {
			return fmt.Errorf("drop capabilities: %w", err)
		}
	}
	return nil
}

func (v *view) build() error {
	if err := os.MkdirAll(v.layersDir(), 0o700); err != nil {
		return err
	}
	open := append([]string{v.layersDir()}, v.Open...)
	for _, dir := range open {
		if err := unix.Mount(dir, dir, "", unix.MS_BIND|unix.MS_REC, ""); err != nil {
			return fmt.Errorf("mount %s: %w", dir, err)
		}
	}

	all, err := mountinfo.GetMounts(nil)
	if err != nil {
		return err
	}
	for _, m := range all {
		v.mountPoints = append(v.mountPoints, m.Mountpoint)
	}
	mounts, err := visibleMounts(all)
	if err != nil {
		return err
	}
	var wereWritable []string
	for path, m := range mounts {
		if slices.Contains(open, path) || slices.Contains(kernelTypes, m.FSType) || !strings.HasPrefix(m.Options, "rw") {
			continue
		}
		if err := makeReadOnly(m); err != nil {
			return err
		}
		if !isOfSystem(path) && m.FSType != "autofs" {
			wereWritable = append(wereWritable, path)
		}
	}

	v.openParts(mounts, wereWritable)

	// The options of overlays name their directories from here, since other paths are about to be covered.
	if err := os.Chdir(v.layersDir()); err != nil {
		return err
	}
	for _, path := range slices.Sorted(maps.Keys(v.parts)) {
		if err := v.place(path, v.parts[path]); err != nil {
			return fmt.Errorf("mount %s: %w", path, err)
		}
	}
	return nil
}

// visibleMounts returns the topmost mount at each mount point.
func visibleMounts(all []*mountinfo.Info) (map[string]*mountinfo.Info, error) {
	byID := map[string]*mountinfo.Info{}
	for _, m := range all {
		byID[fmt.Sprint(m.ID)] = m
	}

	// The list also has mounts that others hide, so the kernel is asked which one a path leads to.
	visible := map[string]*mountinfo.Info{}
	for _, m := range all {
		descriptor, err := openPath(m.Mountpoint)
		if err != nil {
			continue // the program cannot reach it either
		}
		info, err := os.ReadFile(fmt.Sprintf("/proc/self/fdinfo/%d", descriptor))
		unix.Close(descriptor)

		var found *mountinfo.Info
		if id := mountID.FindSubmatch(info); id != nil {
			found = byID[string(id[1])]
		}
		if found == nil {
			return nil, errors.Join(fmt.Errorf("the mount of %s is not listed", m.Mountpoint), err)
		}
		visible[found.Mountpoint] = found
	}

	if visible["/"] == nil {
		return nil, errors.New("/ is not a mount point")
	}
	return visible, nil
}

var mountID = regexp.MustCompile(`mnt_id:\s*(\d+)`)

func makeReadOnly(m *mountinfo.Info) error {
	// A user namespace may not drop these options.
	kept := map[string]uintptr{"nosuid": unix.MS_NOSUID, "nodev": unix.MS_NODEV, "noexec": unix.MS_NOEXEC, "nosymfollow": unix.MS_NOSYMFOLLOW}
	flags := uintptr(unix.MS_REMOUNT | unix.MS_BIND | unix.MS_RDONLY)
	for option := range strings.SplitSeq(m.Options, ",") {
		flags |= kept[option]
	}

	err := unix.Mount("", m.Mountpoint, "", flags, "")
	if err != nil && err != unix.ENOENT { // another process may have removed the mount point
		return fmt.Errorf("make %s read-only: %w", m.Mountpoint, err)
	}
	return nil
}

// openParts fills v.parts.
func (v *view) openParts(mounts map[string]*mountinfo.Info, wereWritable []string) {
	add := func(path string, wantsOverlay bool) {
		if v.parts[path] != nil {
			return
		}
		if descriptor, err := openPath(path); err == nil {
			v.parts[path] = &part{descriptor: descriptor, wantsOverlay: wantsOverlay}
		}
	}

	// The sockets of services are in /run, also those that belong to another network namespace.
	if info, err := os.Lstat("/run"); err == nil && info.IsDir() {
		add("/run", false)
	}
	for _, path := range answering(wereWritable) {
		add(path, true)
	}
	for _, path := range slices.Concat(slices.Collect(maps.Keys(mounts)), boundSockets()) {
		// The mounts below these come along with them.
		if !contains("/proc", filepath.Dir(path)) && !contains("/sys", filepath.Dir(path)) {
			add(path, false)
		}
	}

	add("/dev", false)
	add(sharedMemoryDir, false)
	entries, _ := os.ReadDir(sharedMemoryDir) // a host may lack it
	for _, entry := range entries {
		if entry.Type() != fs.ModeSymlink {
			add(filepath.Join(sharedMemoryDir, entry.Name()), entry.IsDir())
		}
	}
}

// answerTime is how long a file server may take. The mount of a slower one stays read-only.
const answerTime = 2 * time.Second

// answering returns the paths that are directories on file systems which do not hang. An overlay would wait for the others.
func answering(paths []string) (dirs []string) {
	answers := make(chan string, len(paths)) // no goroutine is awaited, as exec ends them
	for _, path := range paths {
		go func() {
			if unix.Statfs(path+"/.", new(unix.Statfs_t)) != nil {
				path = ""
			}
			answers <- path
		}()
	}

	late := time.After(answerTime)
	for range paths {
		select {
		case path := <-answers:
			if path != "" {
				dirs = append(dirs, path)
			}
		case <-late:
			return dirs
		}
	}
	return dirs
}

var socketLine = regexp.MustCompile(`(?m)^\S+(?: +\S+){6} (/.*)$`)

// boundSockets returns the paths at which processes listen. Through an overlay nobody could connect to them.
func boundSockets() (paths []string) {
	table, _ := os.ReadFile("/proc/net/unix") // a program that needs a socket reports the error
	seen := map[string]bool{}
	for _, match := range socketLine.FindAllStringSubmatch(string(table), -1) {
		if seen[match[1]] {
			continue
		}
		seen[match[1]] = true

		path, err := filepath.EvalSymlinks(match[1])
		if info, _ := os.Lstat(path); err == nil && info != nil && info.Mode().Type() == fs.ModeSocket {
			paths = append(paths, path)
		}
	}
	return paths
}

// place mounts a part in the new tree.
func (v *view) place(path string, p *part) error {
	source, target := descriptorPath(p.descriptor), v.top+path
	if p.wantsOverlay && v.mountOverlay(path, source, target) == nil {
		if path == "/" {
			v.top = "/.." // unlike /, this leads to what is mounted on it
		}
		return nil
	}
	if path == sharedMemoryDir {
		return replaceSharedMemory(source, target)
	}

	// This fails if the path is gone or out of reach. It then stays behind an overlay, or read-only.
	if path != "/" {
		_ = unix.Mount(source, target, "", unix.MS_BIND|unix.MS_REC, "")
	}
	if p.wantsOverlay {
		v.coverChildren(path)
	}
	return nil
}

// maxChildren limits the overlays in one directory, such as the /home of a cluster.
const maxChildren = 100

// coverChildren gives overlays to the subdirectories of dir, if other mounts may have kept it from getting one.
func (v *view) coverChildren(dir string) {
	hasMounts := slices.ContainsFunc(v.mountPoints, func(path string) bool { return path != dir && contains(dir, path) })
	if !hasMounts || v.attributes == "" {
		return
	}

	var likely, writable, others []string
	entries, _ := os.ReadDir(v.top + dir) // they stay read-only
	for _, entry := range entries {
		path := filepath.Join(dir, entry.Name())
		switch {
		case !entry.IsDir() || v.parts[path] != nil || path == v.Root:
		case slices.ContainsFunc(v.likely, func(below string) bool { return contains(path, below) }):
			likely = append(likely, path)
		case mayWrite(v.top + path):
			writable = append(writable, path)
		case unix.Access(v.top+path, unix.X_OK) == nil:
			others = append(others, path)
		}
	}

	children := slices.Concat(likely, writable, others)
	for _, path := range children[:min(len(children), maxChildren)] {
		descriptor, err := openPath(v.top + path)
		if err != nil {
			continue
		}
		if v.mountOverlay(path, descriptorPath(descriptor), v.top+path) != nil {
			v.coverChildren(path)
		}
		unix.Close(descriptor)
	}
}

// replaceSharedMemory mounts a new tmpfs, with a mount point for each entry of the old one. An overlay would put the
// program's shared memory on a disk.
func replaceSharedMemory(source, target string) error {
	entries, _ := os.ReadDir(source) // the program could not list them either
	if err := unix.Mount("tmpfs", target, "tmpfs", unix.MS_NOSUID|unix.MS_NODEV, "mode=1777"); err != nil {
		return err
	}

	for _, entry := range entries {
		path := target + "/" + entry.Name() // filepath.Join would drop view.top
		link, err := os.Readlink(filepath.Join(source, entry.Name()))
		switch {
		case err == nil:
			err = os.Symlink(link, path)
		case entry.IsDir():
			err = os.Mkdir(path, 0o700)
		default:
			err = os.WriteFile(path, nil, 0o600)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// openPath opens a file only to name it. That starts no automounter.
func openPath(path string) (descriptor int, err error) {
	return unix.Open(path, unix.O_PATH|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
}

// descriptorPath returns a path to an open file that no mount hides. It has no commas or colons either.
func descriptorPath(descriptor int) string { return fmt.Sprintf("/proc/self/fd/%d", descriptor) }
