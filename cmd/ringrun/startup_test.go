package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/checks"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// A program that does not call elastic.Run is not waited for for ever: if it is the
// founder, the run ends; if it is another one, that worker.
func TestNeverJoins(t *testing.T) {
	idle(t)
	s := newStage(t)
	s.ringrun("-n", "2", "-start-timeout", "1s", workerProg(t), "-mute").ends(1,
		`^ringrun: worker 0 runs but has not called elastic.Run or bridge.MustJoin within 1s \(-start-timeout\): .*worker must call it; if the program needs more time before the call, raise the timeout$`)
	s.nothingLeft()
	l := s.ringrun("-n", "3", "-start-timeout", "5s", workerProg(t), "-on", "p1,p2", "-mute")
	l.until(1, `^ringrun: workers? 1(, 2)? runs? but ha(s|ve) not called elastic.Run or bridge.MustJoin within 5s .*; it is killed$`)
	for _, i := range []string{"1", "2"} {
		l.until(1, `^ringrun: worker `+i+` was killed by SIGKILL$`)
	}
	l.signal(syscall.SIGTERM)
	l.ends(128 + int(syscall.SIGTERM))
	s.ringrun("-start-timeout", "10ms", workerProg(t)).ends(2, `-start-timeout 10ms: must be at least 1s`)
}

// The founder is killed while the other worker still loads its data. Another one founds the run
// in its place, at the address that the other has been told.
func TestFounderDiesWhileOthersLoad(t *testing.T) {
	parallel(t)
	s := newStage(t)
	prog := checks.TempFile(t, fmt.Sprintf("#!/bin/sh\ncase $RINGRUN_ID in p1*) echo loads; exec sleep 1000 ;; esac\nexec %s \"$@\"\n", trainerProg(t)), 0o755)
	l := s.ringrun("-n", "2", prog)
	at := l.until(1, `listening; to add one more peer: ringrun -join (\S+)`)[0][1]
	l.until(1, `^\[1\] loads`)
	pid := s.pids()["p0"]
	if pid <= 0 {
		t.Fatal("nobody knows the founder")
	}
	s.kill(pid)
	l.until(1, `^\[2\] step 11$`)
	s.ringrun("status", at).ends(0, `p2-\w+ `)
}

// Who knows the address of a worker finds the run there also when another has taken its
// place. A newcomer that loads its data hears meanwhile who is in the run.
func TestAddressesStay(t *testing.T) {
	parallel(t)
	s := newStage(t)
	port := ringtest.FreePorts(t, 2)
	first, second := fmt.Sprint("127.0.0.1:", port), fmt.Sprint("127.0.0.1:", port+1)
	l := s.ringrun("-n", "2", "-port", fmt.Sprint(port), trainerProg(t))
	l.until(2, `^\[\d\] step 11$`)

	late := s.ringrun("-join", first, workerProg(t), "-mute")
	file := late.until(1, `mute (.+)`)[0][1]
	for end := time.Now().Add(patience); ; time.Sleep(10 * time.Millisecond) {
		text, err := os.ReadFile(file)
		if err != nil || time.Now().After(end) {
			t.Fatalf("%s: %v; want %s in %q", file, err, second, text)
		}
		if strings.Contains(string(text), second+"\n") {
			break
		}
	}
	late.signal(syscall.SIGTERM)
	late.ends(128 + int(syscall.SIGTERM))
	if _, err := os.Stat(file); err == nil {
		t.Errorf("%s is left", file)
	}

	s.kill(s.pids()["p0"])
	l.until(1, `p2 joined`)
	s.ringrun("status", first).ends(0, `p2-\w+ `)
	l.signal(syscall.SIGTERM)
	l.ends(128 + int(syscall.SIGTERM))
}

// A worker that ends with status 0 while the run goes on has not finished it.
func TestDeserters(t *testing.T) {
	parallel(t)
	s := newStage(t)
	s.ringrun("-n", "2", workerProg(t), "-desert").ends(1,
		`^ringrun: worker 0 has ended with status 0 in the middle of the run`, `^ringrun: worker 1 has ended with status 0 in the middle of the run`,
		`^ringrun: the job failed: 0 workers finished, -min-n is 1$`)
	s.ringrun("-n", "3", workerProg(t), "-on", "p1", "-desert").ends(0,
		`^ringrun: worker 1 has ended with status 0 in the middle of the run`, `^ringrun: done: 2 of 3 workers finished$`)
}

// A worker that comes when the run has ended says so, and is not counted among those
// who have finished; the job does not fail.
func TestMissed(t *testing.T) {
	parallel(t)
	newStage(t).ringrun("-n", "3", "-min-n", "3", workerProg(t), "-on", "p1", "-missed").ends(0,
		`^ringrun: worker 1 connected after the run had ended, so it has nothing left to do; it had completed 3 steps$`,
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
