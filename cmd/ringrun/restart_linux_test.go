package main

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// A worker of a real run is killed, and another comes in its place. Workers that
// ringrun stop has to kill are not replaced.
func TestRestart(t *testing.T) {
	parallel(t)
	s := newStage(t)
	l := s.ringrun("-n", "2", trainerProg(t), "-deaf")
	l.until(2, `^\[\d\] step`)
	kill(t, s.pidOf("p1-"), syscall.SIGKILL)
	l.until(1, `^ringrun: worker 1 was killed by SIGKILL$`)
	l.until(1, `^ringrun: worker 1 \(killed by SIGKILL\): starts again in \S+s as worker 2, restart 1 of 3$`)
	l.until(1, `^ringrun: view \d+: 2 peers \(p2 joined\)$`)
	l.until(1, `^\[2\] step`)
	s.ringrun("stop", "-grace", "1ms").ends(0, `^ringrun: killing 2 peers$`)
	l.until(1, `^ringrun: the job failed: 0 workers finished`)
	if text := l.ends(1); strings.Count(text, "starts again") != 1 {
		t.Errorf("want one worker started again:\n%s", text)
	}
}

// TestJoinedCarriesTheRun kills the only other peer at the line "joined". The newcomer must have the state by then.
func TestJoinedCarriesTheRun(t *testing.T) {
	parallel(t)
	s := newStage(t)
	l := s.ringrun("-n", "2", trainerProg(t), "-leave", "-weights", "120000000")
	l.until(2, `^\[\d\] step`)
	first := s.pidOf("p0-")
	kill(t, s.pidOf("p1-"), syscall.SIGKILL)

	l.until(1, `\(p2 joined\)$`)
	kill(t, first, syscall.SIGKILL)
	l.until(1, `\(p0 was lost\)$`)
	l.until(2, `^\[2\] step`)
	l.signal(syscall.SIGINT)
	l.ends(130, `^ringrun: worker 2 has left after step`)
}

// TestStatusOfAFailure checks that the exit status is the same whether a worker fails early, so that a replacement
// joins, or in the last step. A failure after the last step always counts.
func TestStatusOfAFailure(t *testing.T) {
	group(t)
	for _, tt := range []struct {
		restart, step string
		status        int
	}{
		{"3", "5", 0}, {"3", "38", 0}, {"3", "39", 0}, {"3", "40", 1},
		{"never", "5", 1}, {"never", "39", 1},
	} {
		t.Run(tt.restart+" restarts, step "+tt.step, func(t *testing.T) {
			parallel(t)
			s := newStage(t)
			brake := filepath.Join(s.dir, "brake")
			awaitsReplacement := tt.restart == "3" && tt.step == "5"
			if awaitsReplacement {
				writeFile(t, brake, "", 0o600)
			}

			l := s.ringrun("-n", "2", "-restart", tt.restart, trainerProg(t), "-steps", "40", "-exit", "p1-", "-exit-at", tt.step,
				"-brake", brake, "-all-done", filepath.Join(s.dir, "all-done"))
			if awaitsReplacement {
				l.until(1, `\(p2 (is joining|joined)\)$`)
				if err := os.Remove(brake); err != nil {
					t.Fatal(err)
				}
			}
			l.ends(tt.status, `^ringrun: worker 1 failed with status 3`)
		})
	}
}

// Several of many are killed at once, and as many take their places.
func TestRestartTogether(t *testing.T) {
	parallel(t)
	s := newStage(t)
	l := s.ringrun("-n", "12", trainerProg(t))
	l.until(1, `^ringrun: view \d+: 12 peers$`)
	var pids []string
	for _, id := range []string{"p03-", "p05-", "p06-", "p07-"} {
		pids = append(pids, s.pidOf(id))
	}
	for _, pid := range pids {
		kill(t, pid, syscall.SIGKILL)
	}
	l.until(1, `^ringrun: view \d+: 12 peers \(.* joined\)$`)
	s.ringrun("stop").ends(0)
	l.ends(0)
}

// A run of two that needs two waits for another in the place of one that was killed. One more
// has to wait until there is room.
//
// Promise: one group.
func TestMinAndMax(t *testing.T) {
	parallel(t)
	s := newStage(t)
	l := s.ringrun("-n", "2", "-min-n", "2", "-max-n", "2", "-lease", "1m", trainerProg(t))
	addr := l.until(1, `^ringrun: listening; to add one more peer: ringrun -join (\S+) `)[0][1]
	l.until(2, `^\[\d\] step`)
	third := s.ringrun("-join", addr, trainerProg(t))
	third.until(1, `the group has its maximum number of peers: this peer waits until one of them leaves`)
	l.signal(syscall.SIGSTOP) // or it may start another before the third has come in
	kill(t, s.pidOf("p1-"), syscall.SIGKILL)
	third.until(1, `^\[0\] step`)
	l.signal(syscall.SIGCONT)
	id := l.until(1, `^ringrun: view \d+: 2 peers \(.*[(\s](\S+-\w{8}) joined\)$`)[0][1]
	l.until(1, `^ringrun: worker 1 .* starts again .* as worker 2`)
	l.until(1, `^ringrun: worker 2 waits to start: the run already has the 2 peers that -max-n allows$`)
	s.ringrun("drain", "-at", addr, id).ends(0)
	l.until(1, `^ringrun: 1 peer in view \d+, but -min-n is 2: training is paused until more peers join, for at most 1m0s$`)
	l.until(1, `^\[2\] step`)
	l.signal(syscall.SIGTERM)
	l.ends(128 + int(syscall.SIGTERM))
}
