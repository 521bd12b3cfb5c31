package main

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// TestTwoLaunchersReplaceAWorkerOnce also checks that the first takes over again, and that all report one status.
func TestTwoLaunchersReplaceAWorkerOnce(t *testing.T) {
	parallel(t)
	s := newStage(t)
	first := s.ringrun("-n", "2", trainerProg(t), "-leave")
	first.until(1, `^\[1\] step`)
	second := s.ringrun("attach")
	second.until(1, `^\[1\] step 1$`)
	first.until(1, `another launcher has attached`)

	kill(t, s.pidOf("p1-"), syscall.SIGKILL)
	second.until(1, `starts again in \S+ as worker 2`)
	first.until(1, `^\[2\] step`)
	second.signal(syscall.SIGKILL)
	kill(t, s.pidOf("p0-"), syscall.SIGKILL)
	first.until(1, `^\[3\] step`)

	third := s.ringrun("attach")
	third.until(1, `^\[3\] step`)
	third.signal(syscall.SIGINT)
	third.ends(130)
	if text := first.ends(130, `another launcher has stopped the run after Ctrl-C`); strings.Count(text, "starts again") != 1 || strings.Contains(text, "[4]") {
		t.Errorf("want one replacement by each launcher:\n%s", text)
	}
	s.ringrun("attach").ends(130, `^\[0\] step 1$`)
}

func TestDetachedWorkerIsReplaced(t *testing.T) {
	parallel(t)
	s := newStage(t)
	brake := filepath.Join(s.dir, "brake")
	writeFile(t, brake, "", 0o600)
	s.ringrun("-n", "2", "-detach", trainerProg(t), "-steps", "40", "-brake", brake).ends(0)

	victim := s.pidOf("p1-")
	kill(t, victim, syscall.SIGKILL)
	s.gone(victim)
	s.pidOf("p1-")

	// The run outlives a launcher that is killed, or whose terminal is closed.
	for _, signal := range []syscall.Signal{syscall.SIGKILL, syscall.SIGHUP} {
		l := s.ringrun("attach")
		l.until(1, `(?s)worker 1 was started again by the agent.*view \d+: 2 peers`)
		l.signal(signal)
		l.wait()
	}

	if err := os.Remove(brake); err != nil {
		t.Fatal(err)
	}
	s.await("the end of the run", func(left map[string]string) bool { return len(left) == 0 })
	s.ringrun("attach").ends(0, `^\[0\] step 31$`, `^\[1\] step 31$`)
}

func TestAttachToAFailedRun(t *testing.T) {
	parallel(t)
	s := newStage(t)
	s.ringrun("attach").ends(2, `this host knows no such run`)
	s.ringrun("-n", "2", "-detach", trainerProg(t), "-exit", "p", "-exit-at", "30").ends(0)
	s.await("the end of the run", func(left map[string]string) bool { return len(left) == 0 })
	s.ringrun("attach").ends(1, `^\[0\] no such file$`, `the job failed: 2 of 2 workers failed`)
}

// TestNewcomerDoesNotDependOnOnePeer kills the peer of -join after it has answered the launcher, which then waits for
// its list of hosts.
func TestNewcomerDoesNotDependOnOnePeer(t *testing.T) {
	parallel(t)
	s := newStage(t)
	first := s.ringrun("-n", "2", "-restart", "never", trainerProg(t))
	addr := first.until(1, `-join (\S+) `)[0][1]
	first.until(1, `^\[1\] step`)

	list := filepath.Join(s.dir, "hosts")
	writeFile(t, list, "localhost:1\n", 0o600)
	second := s.ringrun("-join", addr, "-n", "2", "-hosts-from", "cat "+list, trainerProg(t))
	second.until(1, `waiting for hosts`)
	kill(t, s.pidOf("p0-"), syscall.SIGKILL)
	first.until(1, `p0 was lost`)

	writeFile(t, list, "localhost:2\n", 0o600)
	second.until(1, `^\[0\] step`)
}

// TestAttachAfterAKilledLauncher checks that a worker that has left in good order does not make the run a success.
func TestAttachAfterAKilledLauncher(t *testing.T) {
	parallel(t)
	s := newStage(t)
	l := s.ringrun("-n", "2", trainerProg(t), "-leave")
	l.until(1, `^\[1\] step`)
	leaver := s.pidOf("p1-")
	kill(t, leaver, syscall.SIGTERM)
	l.until(1, `1 peer \(p1 has left\)`)
	s.gone(leaver)

	l.signal(syscall.SIGKILL)
	s.nothingLeft()
	s.ringrun("attach").ends(1, `its launcher was killed`, `the job failed`)
}
