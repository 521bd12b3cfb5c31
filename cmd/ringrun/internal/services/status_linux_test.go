package services

import (
	"os"
	"regexp"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest"
)

// newMergeCluster is newCluster for a test of the merge tier.
func newMergeCluster(t *testing.T) *cluster {
	t.Helper()
	ringtest.NeedTier(t, ringtest.Merge)
	if _, err := os.Stat("/usr/sbin/sshd"); err != nil || os.Getuid() != 0 {
		t.Skip("needs root and sshd")
	}
	return startCluster(t)
}

func TestCommandsOnAWorkersHost(t *testing.T) {
	f := newFarm(newMergeCluster(t))
	f.useCommandsOnB(f.servers[0], "-H a,b,c")
}

func TestCommandsOnAWorkersHostAfterOtherStarts(t *testing.T) {
	for _, tt := range []struct{ name, options string }{
		{"from a laptop", "-H a,b,c"},
		{"detached from a laptop", "-detach -H a,b,c"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			f := newFarm(newCluster(t))
			f.useCommandsOnB(f.laptop, tt.options)
		})
	}

	t.Run("detached from a", func(t *testing.T) {
		f := newFarm(newCluster(t))
		f.useCommandsOnB(f.servers[0], "-detach -H a,b,c")
	})
}

// useCommandsOnB starts a run on the three servers. It then watches, shrinks and stops it from the second.
func (f *farm) useCommandsOnB(origin *host, options string) {
	t, b := f.t, f.servers[1]
	l := f.train(origin, options)
	f.awaitGroup(f.servers...)

	const all = `(?s)^0 +p0-.*^1 +p1-.*^2 +p2-`
	await(t, func() string { return b.run("ringrun status 2>&1 || true") }, all)
	expect(t, b.run("$(ls -t ~/.cache/ringrun/*/ringrun | head -n 1) status"), all) // as watching.md gives it

	// The launcher's messages name a peer on another host.
	addr := regexp.MustCompile(`192\.0\.2\.\d+:\d+`).FindString(l.notes())
	expect(t, b.run("ringrun status "+addr), all)

	expect(t, b.run("ringrun stacks p0"), "goroutine")
	expect(t, b.run("ringrun ticket"), "ringrun-ticket-")
	await(t, f.ringrun(b, "ui").notes, "http://")
	b.root("kill $(cat " + home + "/.pid2)")

	expect(t, b.run("ringrun drain p2"), "1 peer left")
	expect(t, b.run("ringrun stop"), "asking 2 peers to end")
	l.wait()
	f.awaitNoProcess(f.servers...)

	b.login("ringrun status").ends(2, "no live run")
	expect(t, b.run("ls -A .local/state/ringrun/runs"), `\A\z`)
}
