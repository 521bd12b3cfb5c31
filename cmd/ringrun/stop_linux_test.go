package main

import (
	"strings"
	"testing"

	"github.com/ringrun/ringrun/ring/slow"
)

// A run on a server and in two homes, whose peers nobody can dial: at home one sees all of it, and
// it ends for stop when the server's peer, the only way to the others, has left with them.
func TestStopBehindNAT(t *testing.T) {
	parallel(t)
	i := newInternet(t)
	server := i.at("public", slow.Line{})
	runs := []*command{server.train("-network", "eth0", "-n", "1")}
	runs[0].until(1, `step 1$`)
	ticket := server.ticket()
	homes := []*place{i.at("symmetric", slow.Line{}), i.at("symmetric", slow.Line{})}
	for _, h := range homes {
		runs = append(runs, h.train("-join", ticket))
	}
	for _, r := range runs {
		r.until(1, `view \d+: 3 peers`)
	}
	if text := homes[0].ringrun("status").ends(0, `(\n[012] .*){3}`); strings.Contains(text, "\n?") {
		t.Errorf("at home not all peers answer:\n%s", text)
	}
	if text := server.ringrun("stop").ends(0, `asking 3 peers to end`); strings.Contains(text, "killing") {
		t.Errorf("who has left is to be killed:\n%s", text)
	}
	for _, r := range runs {
		<-r.done
	}
}
