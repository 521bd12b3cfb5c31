package main

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// terminal returns both ends of one.
func terminal(t *testing.T) (ours, theirs *os.File) {
	t.Helper()
	ours, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Skip(err)
	}
	t.Cleanup(func() { ours.Close() })
	if err := unix.IoctlSetPointerInt(int(ours.Fd()), unix.TIOCSPTLCK, 0); err != nil {
		t.Fatal(err)
	}
	n, err := unix.IoctlGetInt(int(ours.Fd()), unix.TIOCGPTN)
	if err != nil {
		t.Fatal(err)
	}
	theirs, err = os.OpenFile(fmt.Sprint("/dev/pts/", n), os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Fatal(err)
	}
	return ours, theirs
}

// On a terminal a run ends with one sentence; where programs read, with the lines of its workers.
func TestEndOnATerminal(t *testing.T) {
	parallel(t)
	s := newStage(t)
	prog := filepath.Join(s.dir, "prog.sh")
	script := "#!/bin/sh\n" + trainerProg(t) + ` -steps 5 && echo "summary {\"rank\":0${RINGRUN_TERMINAL:+,\"text\":\"all is learned\"}}"` + "\n"
	writeFile(t, prog, script, 0o700)
	text := s.ringrun("-n", "2", prog).ends(0, `^\[0\] summary {"rank":0}$`, `^\[1\] summary {"rank":0}$`)
	if strings.Contains(text, "done:") {
		t.Errorf("a program reads what is for people:\n%s", text)
	}
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	ours, theirs := terminal(t)
	cmd := exec.Command(exe, "-n", "2", prog)
	cmd.Env, cmd.Stdout, cmd.Stderr = s.env, theirs, theirs
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	theirs.Close()
	seen, _ := io.ReadAll(ours) // its error says that nobody has the other end any more
	if err := cmd.Wait(); err != nil {
		t.Errorf("%v", err)
	}
	if !regexp.MustCompile(`(?m)^ringrun: done: all is learned, 2 peers, 5 steps in [\d.]+m?s\r$`).Match(seen) || strings.Contains(string(seen), "summary") {
		t.Errorf("on a terminal one reads\n%s", seen)
	}
}
