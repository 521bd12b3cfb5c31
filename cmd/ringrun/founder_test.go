package main

import (
	"fmt"
	"testing"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/checks"
)

// The founder is killed while the other worker still loads its data. Another one founds the run
// in its place, at the address that the other has been told.
func TestFounderDiesWhileOthersLoad(t *testing.T) {
	parallel(t)
	s := newStage(t)
	prog := checks.TempFile(t, fmt.Sprintf("#!/bin/sh\ncase $RINGRUN_ID in p1*) echo loads; exec sleep 1000 ;; esac\nexec %s \"$@\"\n", trainerProg(t)), 0o755)
	l := s.ringrun("-n", "2", prog)
	at := l.until(1, `listening; one more peer: ringrun -join (\S+)`)[0][1]
	l.until(1, `^\[1\] loads`)
	pid := s.pids()["p0"]
	if pid <= 0 {
		t.Fatal("nobody knows the founder")
	}
	s.kill(pid)
	l.until(1, `^\[2\] step 11$`)
	s.ringrun("status", at).ends(0, `p2-\w+ `)
}
