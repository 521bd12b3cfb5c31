package main

import (
	"os"
	"path/filepath"
	"regexp"
	"syscall"
	"testing"
)

// A run goes on though its output cannot be kept. The launcher says so, and the
// worker that it is about, to whoever asks.
func TestOutputLost(t *testing.T) {
	parallel(t)
	const full = "/dev/full"
	if _, err := os.Stat(full); err != nil {
		t.Skip(err)
	}
	s := newStage(t)
	out := t.TempDir()
	if err := os.Symlink(full, filepath.Join(out, "worker-1.log")); err != nil {
		t.Fatal(err)
	}
	l := s.ringrun("-n", "2", "-output", out, trainerProg(t))
	l.until(1, `^ringrun: \S+/worker-1.log: no space left on device: what worker 1 prints is not kept until it can be; training goes on$`)
	lost := regexp.MustCompile(`(?m)^\d+ bytes that p1-\w+ printed are missing in \S+/worker-1.log on host \S+: no space left on device$`)
	eventually(t, "a status that says what is lost", func() bool { return lost.MatchString(s.ringrun("status").ends(0)) })
	l.signal(syscall.SIGTERM)
	l.ends(128+int(syscall.SIGTERM), `^ringrun: \d+ bytes that worker 1 printed are missing in \S+: no space left on device$`)
}
