package settings

import (
	"crypto/rand"
	"fmt"
	"os"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// A stash is a file in memory that outlives exec. Its only descriptor has O_PATH, so a child that inherits it cannot
// read it. The child must open the file again through /proc, and the kernel then checks its user.
type stash struct {
	name string // random; "" until the file exists
	fd   int
}

// write replaces the content, and returns the argument for readStash. It fails without /proc.
func (s *stash) write(content []byte) (where string, ok bool) {
	if s.name == "" && s.create() != nil {
		return "", false
	}
	if os.WriteFile(fmt.Sprintf("/proc/self/fd/%d", s.fd), content, 0o600) != nil {
		return "", false
	}
	return fmt.Sprintf("%d %d %s", os.Getpid(), s.fd, s.name), true
}

func (s *stash) create() error {
	name := "ringrun-" + rand.Text()
	file, err := unix.MemfdCreate(name, unix.MFD_CLOEXEC)
	if err != nil {
		return err
	}
	defer syscall.Close(file)
	if err := syscall.Fchmod(file, 0o600); err != nil {
		return err
	}

	fd, err := syscall.Open(fmt.Sprintf("/proc/self/fd/%d", file), unix.O_PATH, 0)
	if err != nil {
		return err
	}
	s.name = name
	s.fd = fd
	return nil
}

// readStash returns the content of the stash that this process has inherited, or that the process which made it still
// has. It returns nil if there is none.
func readStash(where string) []byte {
	var pid, fd int
	var name string
	if _, err := fmt.Sscanf(where, "%d %d %s", &pid, &fd, &name); err != nil {
		return nil
	}

	for _, process := range []string{"self", fmt.Sprint(pid)} {
		path := fmt.Sprintf("/proc/%s/fd/%d", process, fd)
		if target, _ := os.Readlink(path); strings.HasPrefix(target, "/memfd:"+name) {
			content, _ := os.ReadFile(path)
			return content
		}
	}
	return nil
}
