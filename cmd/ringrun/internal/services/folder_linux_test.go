package services

import (
	"strings"
	"testing"
)

// serveState puts a host's state folder on a file server, and returns the function that suspends this server.
func (h *host) serveState() (suspend func()) {
	h.run("mkdir .served .local")

	// The shell stays between nsenter and the server, since nsenter suspends itself along with its child.
	h.serve("bindfs -f " + home + "/.served " + home + "/.local & echo $! >/run/bindfs.pid; wait")
	await(h.t, func() string { return h.root("cat /proc/mounts") }, `/\.local fuse`)
	return func() { h.root("kill -STOP $(cat /run/bindfs.pid)") }
}

// TestStateFolderHangs suspends the file servers of the launcher's host and of the first choice for a backup.
func TestStateFolderHangs(t *testing.T) {
	for _, end := range []string{"finished", "stopped"} {
		t.Run(end, func(t *testing.T) {
			f := newFarm(newCluster(t))
			a, b := f.servers[0], f.servers[1]
			suspendA := a.serveState()
			suspendB := b.serveState()
			l := f.train(a, "-H a,b,c")
			f.awaitGroup(f.servers...)

			suspendA()
			suspendB()
			const note = "on host b has not answered"
			await(t, l.notes, note)
			b.replacesWorker()
			f.awaitGroup(f.servers...)

			if end == "stopped" {
				l.signal("INT")
				l.ends(130)
			} else {
				f.release()
				l.ends(0)
				f.checkResult(a, f.servers...)
			}
			if n := strings.Count(l.notes(), note); n != 1 {
				t.Errorf("the hang was reported %d times", n)
			}
		})
	}
}
