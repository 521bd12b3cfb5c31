package main

import (
	"strings"
	"syscall"
	"testing"
)

func TestStatus(t *testing.T) {
	parallel(t)
	s := newStage(t)
	s.ringrun("status").ends(2, `^ringrun: no run of this user goes on here: name the address`)
	l := s.ringrun("-n", "3", trainerProg(t), "-slow", "p1-")
	addr := l.until(1, `^ringrun: listening; one more peer: ringrun -join (\S+) `)[0][1]
	l.until(1, `^ringrun: step 5 waits for p1 \(computing, .*\)$`)
	text := s.ringrun("status").ends(0,
		`^RANK +PEER +HOST`, `^0 +p0-\w+ .* 5 .* reducing \d`, `^1 +p1-\w+ .* 5 .* computing \d`, `^all wait for p1-\w+$`)
	if n := strings.Count(text, "127.0.0.1:"); n != 3 {
		t.Errorf("%d addresses:\n%s", n, text)
	}
	s.ringrun("status", "-json", addr).ends(0, `^\{"id":"p0-.*"steps":5,.*"phase":"reducing"`)
	stacks := s.ringrun("stacks", "p1").ends(0, `^goroutine \d+`)
	if !strings.Contains(stacks, "main.train(") {
		t.Errorf("no stack of the loop:\n%s", stacks)
	}
	s.ringrun("stacks", "p7").ends(1, `^ringrun: there is no peer p7; there are p0-\w+, p1-\w+, p2-\w+$`)
	s.ringrun("status", "127.0.0.1:1").ends(1, `nobody answers there`)
	l.signal(syscall.SIGTERM)
	l.ends(128 + int(syscall.SIGTERM))
}
