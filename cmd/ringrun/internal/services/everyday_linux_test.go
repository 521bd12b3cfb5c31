package services

import (
	"strings"
	"testing"
)

// Everyday events that are no request to stop a run.

func TestConnectionsAreClosed(t *testing.T) {
	f := newFarm(newCluster(t))
	l := f.train(f.laptop, "-H a,b,c")
	f.awaitGroup(f.servers...)

	f.laptop.root("kill -KILL $(pgrep -x ssh)")
	f.awaitGroup(f.servers...)
	f.release()
	l.ends(0, "(?s)("+rightResult+".*){3}")
	expectNo(t, l.notes(), "was lost|has left")
	f.awaitNoProcess(append(f.servers, f.laptop)...)
}

// shutDown sends the user's processes the signals that systemd does, and waits for their end.
func (f *farm) shutDown(h *host) {
	processes := strings.Join(strings.Fields(h.root("pgrep -u ada")), " ")
	h.root("kill -TERM " + processes + "; kill -HUP " + processes + "; true")
	f.awaitNoProcess(h)
	h.losePower()
}

func TestLaunchersHostShutsDown(t *testing.T) {
	f := newFarm(newCluster(t))
	a, b := f.servers[0], f.servers[1]
	l := f.train(a, "-H a,b")
	f.awaitGroup(a, b)

	f.shutDown(a)
	l.ends(143, "this host shuts down, and the run continues")
	f.awaitGroup(b)

	f.reboot(a)
	l = f.ringrun(a, "attach")
	f.awaitGroup(a, b)
	f.release()
	l.ends(0)
	f.checkResult(a, a, b)
}

func TestAllServersShutDown(t *testing.T) {
	f := newFarm(newCluster(t))
	l := f.train(f.laptop, "-give-up 10s -H a,b,c")
	f.awaitGroup(f.servers...)

	for _, h := range f.servers {
		h.root("kill $(pgrep -o -x sshd)") // no new login succeeds
		f.shutDown(h)
	}
	l.ends(1)
}

func TestSecondTerminalIsClosed(t *testing.T) {
	f := newFarm(newCluster(t))
	first := f.train(f.laptop, "-H a,b,c")
	f.awaitGroup(f.servers...)
	second := f.ringrun(f.servers[1], "attach")
	await(t, second.output, `(?s)(among 3.*){12}`)

	second.signal("HUP")
	second.ends(129, "the run continues with another")
	f.awaitGroup(f.servers...)
	f.release()
	first.ends(0, "(?s)("+rightResult+".*){3}")
}

func TestHostIsRenamed(t *testing.T) {
	f := newFarm(newCluster(t))
	a, b := f.servers[0], f.servers[1]
	first := f.train(a, "-H localhost,b")
	f.awaitGroup(a, b)

	a.root("hostname b") // the worst of names
	b.root("hostname other")
	expect(t, a.run("ringrun status"), "p1")
	second := f.ringrun(a, "attach")
	await(t, first.notes, "another launcher has attached")
	f.release()
	second.ends(0, "(?s)("+rightResult+".*){2}")
	first.ends(0)
}

func TestPauseIsBounded(t *testing.T) {
	f := newFarm(newCluster(t))
	l := f.train(f.laptop, "-pause-timeout 5s -checkpoint saved -H a,b,c")
	f.awaitGroup(f.servers...)

	f.servers[1].losePower()
	f.servers[2].losePower()
	l.ends(1, `lacked a majority for 5s \(-pause-timeout\)`)
	f.awaitNoProcess(f.servers[0])

	f.release()
	f.train(f.laptop, "-checkpoint saved -H a").ends(0, "the run goes on from step", rightResult)
}
