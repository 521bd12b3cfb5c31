package scratch

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"
)

// endOfMounts cannot be mistaken for a mount point, because those are absolute paths.
const endOfMounts = "run"

// enter mounts the overlays and becomes the program. Without a program it only tries the mounts. Its arguments are:
//
//	LAYERS ATTRIBUTES FOLDER MOUNT... run [PATH ARGV...]
func enter(args []string) error {
	end := slices.Index(args, endOfMounts)
	if end < 4 {
		return errors.New(enterName + " is only for ringrun's own use")
	}
	o := &overlay{layers: args[0], attributes: args[1], folder: args[2], mounts: args[3:end]}
	program := args[end+1:]

	// The namespace and the capabilities belong to this thread, and exec passes them on.
	runtime.LockOSThread()
	if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
		return fmt.Errorf("make a mount namespace: %w", err)
	}

	// No mount may leave the namespace, but those of an automounter must still arrive.
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, ""); err != nil {
		return fmt.Errorf("isolate the mount namespace: %w", err)
	}
	if err := o.mount(); err != nil {
		return err
	}

	// Until now the working directory is the real folder, under the overlay.
	if err := os.Chdir(o.folder); err != nil {
		return err
	}
	if os.Geteuid() != 0 {
		var none [2]unix.CapUserData
		if err := unix.Capset(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &none[0]); err != nil {
			return fmt.Errorf("drop capabilities: %w", err)
		}
	}

	if len(program) == 0 {
		return nil
	}
	err := syscall.Exec(program[0], program[1:], os.Environ())
	return fmt.Errorf("start %s: %w", program[0], err)
}

// mount covers each of o.mounts with an overlay.
func (o *overlay) mount() error {
	// All directories are opened first, because the first overlay hides the mounts below it.
	options := make([]string, len(o.mounts))
	for i, mount := range o.mounts {
		// The work directory of a volatile overlay cannot be used again.
		work, err := os.MkdirTemp(o.layers, "work")
		if err != nil {
			return err
		}

		// Without metacopy, the upper directory has whole files for Written.
		options[i] = o.attributes + ",index=off,metacopy=off"
		for option, dir := range map[string]string{"lowerdir": mount, "upperdir": o.upper(i), "workdir": work} {
			fd, err := unix.Open(dir, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
			if err != nil {
				return fmt.Errorf("open %s: %w", dir, err)
			}
			defer unix.Close(fd)

			// Unlike the path, the name of the descriptor has no commas or colons.
			options[i] += fmt.Sprintf(",%s=/proc/self/fd/%d", option, fd)
		}
	}

	for i, mount := range o.mounts {
		// Unless an overlay is volatile, unmounting it syncs the whole disk. Linux has this option since 5.10.
		err := unix.Mount("overlay", mount, "overlay", 0, options[i]+",volatile")
		if errors.Is(err, unix.EINVAL) {
			err = unix.Mount("overlay", mount, "overlay", 0, options[i])
		}
		if err != nil {
			return fmt.Errorf("mount an overlay on %s: %w", mount, err)
		}
	}
	return nil
}
