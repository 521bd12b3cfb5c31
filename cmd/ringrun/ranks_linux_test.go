package main

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/ringrun/ringrun/ring/slow"
)

// These tests need hosts. The others for scripts with fixed ranks are in elastic/pytorch/tests.

// ddpScript returns the command of a script for torchrun, and the function that lets it end.
func ddpScript(s torchStage) (command []string, end func()) {
	text, err := os.ReadFile("testdata/ddp.py")
	if err != nil {
		s.t.Fatal(err)
	}
	script, last := filepath.Join(s.t.TempDir(), "ddp.py"), filepath.Join(s.dir, "last")
	writeFile(s.t, script, string(text), 0o600)
	return []string{s.python, script, last}, func() { writeFile(s.t, last, "", 0o600) }
}

func TestRanksOnHosts(t *testing.T) {
	s := newTorchStage(t)
	s.withHosts()
	script, end := ddpScript(s)

	run := s.ringrun(append([]string{"-H", "a,b", "-nnodes", "2", "-recover", "-max-restarts", "0"}, script...)...)
	kill(t, run.until(1, `rank 1 is process (\d+)`)[0][1], syscall.SIGKILL)
	run.until(1, `rank 1 has caught up`)

	end()
	run.ends(0, `2 ranks have learned the same`)
}

// Two guests behind NATs get their ranks by a ticket, and one of them is killed.
func TestRanksBehindNATs(t *testing.T) {
	script, end := ddpScript(newTorchStage(t))
	i := newInternet(t)
	server := i.at("public", slow.Line{})
	runs := []*command{server.ringrun(append([]string{"-network", "eth0", "-nnodes", "3"}, script...)...)}
	runs[0].until(1, `for 2 more ranks`)

	guest := append([]string{"-join", server.ticket(), "-log", "info", "-recover", "-max-restarts", "0"}, script...)
	for _, gate := range []string{"port", "carrier"} {
		runs = append(runs, i.at(gate, slow.Line{}).ringrun(guest...))
	}
	kill(t, runs[1].until(1, `is process (\d+)`)[0][1], syscall.SIGKILL)
	runs[1].until(1, `has caught up`)
	runs[1].until(1, `by": "rtc"`)
	runs[0].until(1, `view 3: 3 peers`) // the ranks change to its ring

	end()
	for _, run := range runs {
		run.ends(0, `3 ranks have learned the same`)
	}
}
