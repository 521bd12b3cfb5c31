package scratch

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

// An overlay keeps its records in extended attributes. These mount options select their kind. Only the trusted kind,
// which needs the real root user, can record that a directory was renamed.
const (
	trustedAttributes = "redirect_dir=on"
	userAttributes    = "userxattr"
)

// An overlay covers the places with overlayfs, in a mount namespace that ends with each command.
type overlay struct {
	executable string
	attributes string
	folder     string

	// mounts holds the outermost directories of the places and the mount points below them, parents first. Each needs an
	// overlay of its own, because overlayfs does not cross mount points.
	mounts []string

	// layers is the directory that receives all writes.
	layers string
}

func openOverlay(ctx context.Context, l layout) (method, error) {
	o := &overlay{folder: l.folder, layers: filepath.Join(l.root, "layers")}
	var err error
	if o.executable, err = os.Executable(); err != nil {
		return nil, err
	}
	if o.attributes, err = chooseAttributes(l.root); err != nil {
		return nil, err
	}
	if o.mounts, err = findMounts(l.places); err != nil {
		return nil, err
	}
	if err := o.reset(ctx); err != nil {
		return nil, err
	}

	// Kernels, file systems and security policies differ so much that only an attempt shows what is allowed.
	probe := exec.CommandContext(ctx, o.executable)
	probe.SysProcAttr = &syscall.SysProcAttr{}
	o.wrap(probe, nil)
	if output, err := probe.CombinedOutput(); err != nil {
		if len(output) > 0 {
			return nil, errors.New(strings.TrimPrefix(strings.TrimSpace(string(output)), "ringrun: "))
		}
		return nil, fmt.Errorf("start a process in a namespace: %w", err)
	}
	return o, nil
}

func (o *overlay) redirect(cmd *exec.Cmd) {
	o.wrap(cmd, append([]string{cmd.Path}, cmd.Args...))
}

// wrap makes cmd call enter, with the capabilities that it needs.
func (o *overlay) wrap(cmd *exec.Cmd, program []string) {
	cmd.Path = o.executable
	cmd.Args = slices.Concat([]string{o.executable, enterName, o.layers, o.attributes, o.folder}, o.mounts, []string{endOfMounts}, program)
	cmd.Dir = o.folder

	uid, gid := os.Geteuid(), os.Getegid()
	if uid == 0 {
		return
	}
	cmd.SysProcAttr.Cloneflags = unix.CLONE_NEWUSER
	cmd.SysProcAttr.UidMappings = []syscall.SysProcIDMap{{ContainerID: uid, HostID: uid, Size: 1}}
	cmd.SysProcAttr.GidMappings = []syscall.SysProcIDMap{{ContainerID: gid, HostID: gid, Size: 1}}

	// Overlayfs copies files with the capabilities of the process that mounted it.
	cmd.SysProcAttr.AmbientCaps = []uintptr{unix.CAP_SYS_ADMIN, unix.CAP_DAC_OVERRIDE, unix.CAP_FOWNER, unix.CAP_CHOWN}
}

func (o *overlay) written() (map[string]string, error) {
	files := map[string]string{}
	for i, mount := range o.mounts {
		if err := o.collect(files, i, ".", mount); err != nil {
			return nil, err
		}
	}
	return files, nil
}

// collect adds the written files below dir, which is relative to the mount of this index.
// origin is the user's directory that shows through at dir, or empty if there is none.
func (o *overlay) collect(files map[string]string, index int, dir, origin string) error {
	mount := o.mounts[index]
	upper := filepath.Join(o.upper(index), dir)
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
				if err := o.collect(files, index, filepath.Join(dir, name), childOrigin); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

func (o *overlay) reset(context.Context) error {
	if err := removeAll(o.layers); err != nil {
		return err
	}

	for i, mount := range o.mounts {
		info, err := os.Stat(mount)
		if err != nil {
			return err
		}
		if err := os.MkdirAll(o.upper(i), 0o700); err != nil {
			return err
		}

		// The top of an overlay shows the mode of the upper directory.
		if err := os.Chmod(o.upper(i), info.Mode()); err != nil {
			return err
		}
	}
	return nil
}

func (o *overlay) notes() []string {
	if o.attributes == trustedAttributes {
		return nil
	}
	return []string{"In the scratch copy, the program cannot rename the folder's existing directories, or change files of another user or group."}
}

func (o *overlay) prefix() string { return "" }

// upper returns the directory that receives the writes to the mount of this index.
func (o *overlay) upper(index int) string {
	return filepath.Join(o.layers, strconv.Itoa(index))
}

// isShared detects a place that is shared with a team. A user namespace knows only one user and one group, and
// overlayfs cannot copy the files of others. Only the top level is read, since data sets can have millions of files.
func isShared(all places) bool {
	if os.Geteuid() == 0 {
		return false
	}

	for root, p := range all {
		if root != p.dir && isOfOthers(root) {
			return true
		}
		entries, _ := os.ReadDir(root) // a file has none
		for _, entry := range entries {
			if entry.Type()&^fs.ModeDir == 0 && isOfOthers(filepath.Join(root, entry.Name())) {
				return true
			}
		}
	}
	return false
}

// isOfOthers reports whether a path is writable, but belongs to another user or group.
func isOfOthers(path string) bool {
	var stat unix.Stat_t
	if unix.Access(path, unix.W_OK) != nil || unix.Lstat(path, &stat) != nil {
		return false
	}
	return int(stat.Uid) != os.Geteuid() || int(stat.Gid) != os.Getegid()
}

// chooseAttributes returns the mount option for the attributes that can be set in dir.
// Without attributes an overlay can still be mounted, but fails when a directory is replaced.
func chooseAttributes(dir string) (string, error) {
	if unix.Setxattr(dir, "trusted.ringrun", []byte("y"), 0) == nil {
		return trustedAttributes, nil
	}
	if err := unix.Setxattr(dir, "user.ringrun", []byte("y"), 0); err != nil {
		return "", fmt.Errorf("set an extended attribute on %s: %w", dir, err)
	}
	return userAttributes, nil
}

// findMounts returns the value of overlay.mounts.
func findMounts(all places) ([]string, error) {
	dirs := places{}
	for _, p := range all {
		if p.dir == "/" {
			return nil, fmt.Errorf("%s leads to an entry of /", p.name)
		}
		dirs[p.dir] = p
	}

	var mounts []string
	for dir := range dirs {
		if !dirs.contain(filepath.Dir(dir)) {
			mounts = append(mounts, dir)
		}
	}

	existing, err := procfs.GetMounts()
	if err != nil {
		return nil, err
	}
	unescape := strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`)
	for _, mount := range existing {
		if path := unescape.Replace(mount.MountPoint); dirs.contain(path) {
			mounts = append(mounts, path)
		}
	}
	slices.Sort(mounts)
	return slices.Compact(mounts), nil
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
