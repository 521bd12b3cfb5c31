package main

import (
	"fmt"
	"os"
	"os/exec"
	"syscall"
	"testing"
)

// TestLanesStopShortOfTheFileLimit asks for lanes with which each worker would have 120 descriptors.
func TestLanesStopShortOfTheFileLimit(t *testing.T) {
	parallel(t)
	s := newStage(t)
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}

	l := s.start(exec.Command("sh", "-c", `ulimit -n 128 && exec "$@"`, "sh",
		exe, "-n", "2", "-transport", "tcp", "-lanes", "16", trainerProg(t), "-length", "1000000"))
	l.until(1, `^ringrun: a process on host localhost may open only 128 files, so links may get fewer than 16 lanes`)
	l.until(2, `^\[\d\] step 31$`)

	files, err := os.ReadDir(fmt.Sprintf("/proc/%s/fd", s.pidOf("p0-")))
	if err != nil || len(files) > 96 {
		t.Errorf("a worker has %d of 128 descriptors open; error: %v", len(files), err)
	}
	l.signal(syscall.SIGTERM)
	l.wait()
}
