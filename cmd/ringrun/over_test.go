package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// A worker that comes when the run has ended says so, and is not counted among those
// who have finished; the job does not fail.
func TestMissed(t *testing.T) {
	parallel(t)
	newStage(t).ringrun("-n", "3", "-min-n", "3", workerProg(t), "-on", "p1", "-missed").ends(0,
		`^ringrun: worker 1 comes when the run has ended, and has nothing to do any more; it had 3 steps$`,
		`^ringrun: done: 2 of 3 workers finished$`)
}

// The only worker of a launcher that has joined a run dies, and the run ends well before another
// one could take its place: there is nothing to try again, and nothing has failed.
func TestEndsWithoutTheOneThatJoined(t *testing.T) {
	parallel(t)
	s := newStage(t)
	brake := filepath.Join(s.dir, "brake")
	if err := os.WriteFile(brake, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	prog := []string{trainerProg(t), "-steps", "100", "-pause", "1ms", "-brake", brake}
	first := s.ringrun(append([]string{"-n", "2"}, prog...)...)
	addr := first.until(1, `-join (\S+) `)[0][1]
	first.until(2, `^\[\d\] step 41$`)
	l := s.ringrun(append([]string{"-join", addr}, prog...)...)
	l.until(1, `: 3 peers`)
	for name, pid := range s.pids() {
		if !strings.HasPrefix(name, "p") {
			s.kill(pid)
		}
	}
	if err := os.Remove(brake); err != nil {
		t.Fatal(err)
	}
	first.ends(0)
	if text := l.ends(0, `was killed by SIGKILL`); strings.Contains(text, "failed") {
		t.Errorf("something has failed:\n%s", text)
	}
}
