package scratch

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

// Each overlay has a layer: a directory in layersDir with these entries. It lasts until Reset.
const (
	upperName = "upper" // the directory that receives the writes
	mountName = "mount" // a link to the mount point
)

// chooseAttributes returns the mount option for the extended attributes in which an overlay can keep its records, or "" if dir
// allows none. Only the trusted kind, which needs the real root user, can record that a directory was renamed.
func chooseAttributes(dir string) string {
	switch {
	case unix.Setxattr(dir, "trusted.ringrun", []byte("y"), 0) == nil:
		return "redirect_dir=on"
	case unix.Setxattr(dir, "user.ringrun", []byte("y"), 0) == nil:
		return "userxattr"
	}
	return ""
}

// mountOverlay covers target with an overlay of source. Both stand for the directory at path.
func (v *view) mountOverlay(path, source, target string) error {
	if v.attributes == "" {
		return errors.ErrUnsupported
	}

	layer := fmt.Sprintf("%.12x", sha256.Sum256([]byte(path)))
	upper := filepath.Join(layer, upperName)
	isNew := os.Mkdir(layer, 0o700) == nil
	if isNew {
		if err := errors.Join(os.Symlink(path, filepath.Join(layer, mountName)), copyDirectory(source, upper)); err != nil {
			return err
		}
	}
	if isNew && os.Geteuid() != 0 {
		v.openWays(path, source, upper)
	}

	// The work directory of a volatile overlay cannot be used again.
	work, err := os.MkdirTemp(layer, "work")
	if err != nil {
		return err
	}

	// Without metacopy, the upper directory has whole files for Written.
	options := fmt.Sprintf("%s,index=off,metacopy=off,lowerdir=%s,upperdir=%s,workdir=%s", v.attributes, source, upper, work)

	// Unless an overlay is volatile, unmounting it syncs the whole disk. Linux has this option since 5.10.
	err = unix.Mount("overlay", target, "overlay", 0, options+",volatile")
	if err == unix.EINVAL {
		err = unix.Mount("overlay", target, "overlay", 0, options)
	}
	return err
}

// maxWays limits the directories that openWays examines for one overlay.
const maxWays = 500

// openWays makes directories in upper ahead of the program. In a user namespace, overlayfs cannot copy those of other users, so
// it would deny a write to /data/users/me although only its parents belong to root.
func (v *view) openWays(path, source, upper string) {
	var open func(dir string)
	open = func(dir string) {
		if _, err := os.Lstat(filepath.Join(upper, dir)); err != nil && dir != "." {
			open(filepath.Dir(dir))
			_ = copyDirectory(filepath.Join(source, dir), filepath.Join(upper, dir)) // a write there is then denied
		}
	}

	for _, dir := range v.likely {
		if below, isBelow := strings.CutPrefix(dir, strings.TrimSuffix(path, "/")+"/"); isBelow {
			open(below)
		}
	}

	pending := []string{"."}
	for examined := 0; len(pending) > 0 && examined < maxWays; pending = pending[1:] {
		for _, name := range subdirectories(filepath.Join(source, pending[0]), maxWays-examined) {
			examined++
			dir := filepath.Join(pending[0], name)
			info, err := os.Lstat(filepath.Join(source, dir))
			if err != nil || v.parts[filepath.Join(path, dir)] != nil || filepath.Join(path, dir) == v.Root {
				continue
			}

			isWritable := mayWrite(filepath.Join(source, dir))
			if isWritable {
				open(dir)
			}
			if !isWritable || info.Mode()&0o022 != 0 { // otherwise all below it is the user's
				pending = append(pending, dir)
			}
		}
	}
}

// subdirectories returns the names of the directories among the first entries of dir.
func subdirectories(dir string, entries int) (names []string) {
	file, err := os.Open(dir)
	if err != nil {
		return nil
	}
	defer file.Close()

	first, _ := file.ReadDir(entries) // it returns those before an error
	for _, entry := range first {
		if entry.IsDir() {
			names = append(names, entry.Name())
		}
	}
	return names
}

// mayWrite reports whether the permissions of a path on a read-only mount allow a write.
func mayWrite(path string) bool {
	err := unix.Access(path, unix.W_OK)
	return err == nil || err == unix.EROFS
}

// copyDirectory makes an empty directory in a layer, which the program sees in place of the original.
func copyDirectory(from, to string) error {
	var stat unix.Stat_t
	if err := unix.Lstat(from+"/.", &stat); err != nil {
		return err
	}
	if err := os.Mkdir(to, 0o700); err != nil {
		return err
	}

	mode := stat.Mode & 0o7777
	if os.Geteuid() == 0 {
		_ = os.Chown(to, int(stat.Uid), int(stat.Gid)) // a container may not know the owner
		return unix.Chmod(to, mode)
	}

	// The user owns the copy, and gets the rights that the original grants.
	mode = mode&^0o700 | 0o500
	if mayWrite(from) {
		mode |= 0o200
	}
	return unix.Chmod(to, mode)
}

// writtenToOverlays maps the original path of each written file to one that has its content.
func (l layout) writtenToOverlays() (map[string]string, error) {
	files := map[string]string{}
	layers, _ := os.ReadDir(l.layersDir()) // only a mount namespace has any
	for _, entry := range layers {
		layer := filepath.Join(l.layersDir(), entry.Name())
		mount, err := os.Readlink(filepath.Join(layer, mountName))
		if err == nil {
			err = collect(files, layer, mount, ".", mount)
		}
		if err != nil {
			return nil, err
		}
	}
	return files, nil
}

// collect adds the written files below dir, which is relative to the overlay on mount.
// origin is the user's directory that shows through at dir, or empty if there is none.
func collect(files map[string]string, layer, mount, dir, origin string) error {
	upper := filepath.Join(layer, upperName, dir)
	sources := []string{upper}
	if origin != "" && origin != filepath.Join(mount, dir) {
		// The files of a renamed directory have new names, but were not copied.
		sources = append(sources, origin)
	}

	seen := map[string]bool{}
	for _, source := range sources {
		if info, err := os.Lstat(source); err != nil || !info.IsDir() {
			continue
		}
		entries, err := os.ReadDir(source)
		if err != nil {
			return err
		}

		for _, entry := range entries {
			name := entry.Name()
			if seen[name] {
				continue
			}
			seen[name] = true

			if entry.Type().IsRegular() {
				files[filepath.Join(mount, dir, name)] = filepath.Join(source, name)
			} else if entry.IsDir() {
				childOrigin := findOrigin(filepath.Join(upper, name), origin, mount)
				if err := collect(files, layer, mount, filepath.Join(dir, name), childOrigin); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

// findOrigin returns the user's directory that shows through the directory upper, or "" if there is none.
func findOrigin(upper, parentOrigin, mount string) string {
	oldName := attribute(upper, "trusted.overlay.redirect")
	switch {
	case filepath.IsAbs(oldName):
		return filepath.Join(mount, oldName)
	case parentOrigin == "" || attribute(upper, "trusted.overlay.opaque") == "y":
		return ""
	case oldName != "":
		return filepath.Join(parentOrigin, oldName)
	}
	return filepath.Join(parentOrigin, filepath.Base(upper))
}

// attribute returns an extended attribute of path, or "" if it has none of this name.
func attribute(path, name string) string {
	value := make([]byte, unix.PathMax)
	n, err := unix.Lgetxattr(path, name, value)
	if err != nil {
		return ""
	}
	return string(value[:n])
}
