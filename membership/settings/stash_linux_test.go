package settings

import (
	"syscall"
	"testing"
)

// A child inherits the descriptor of the stash, even if it runs as another user.
func TestStashIsOnlyForItsUser(t *testing.T) {
	var s stash
	if _, ok := s.write([]byte("hunter2")); !ok {
		t.Fatal("the stash cannot be written")
	}
	defer syscall.Close(s.fd)

	if n, err := syscall.Pread(s.fd, make([]byte, 7), 0); err == nil {
		t.Errorf("the inherited descriptor gives %d bytes", n)
	}
	var info syscall.Stat_t
	if err := syscall.Fstat(s.fd, &info); err != nil || info.Mode&0o777 != 0o600 {
		t.Errorf("mode %o, %v; want 600", info.Mode&0o777, err)
	}
}
