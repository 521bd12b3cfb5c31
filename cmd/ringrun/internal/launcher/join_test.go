package launcher

import (
	"io"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
)

// Newcomers are sent to those who are in the group: not to a worker that has died, nor to the
// one at its address before that is in itself.
func TestBestJoinAddrs(t *testing.T) {
	j := newJob(options{}, runs.Credential{}, runs.Records{}, nil)
	j.workers = []*worker{
		{id: "p0", addr: "a:1", state: running, joined: true},
		{id: "p1", addr: "a:2", state: killed, joined: true, replaced: true},
		{id: "p2", addr: "a:3", state: running}, // it waits to be let in
		{id: "p3", addr: "a:2", state: running, newcomer: true},
	}
	j.notices.learnAddrs(4, []string{"a:1", "a:2", "b:1"})
	check := func(want ...string) {
		t.Helper()
		if got := j.bestJoinAddrs(); !slices.Equal(got, want) {
			t.Errorf("newcomers ask at %v, want %v", got, want)
		}
	}
	check("a:1", "b:1")
	j.workers[3].joined = true
	check("a:1", "a:2", "b:1")
}

// When the last peer has gone that others can dial, that is said, once.
func TestLastOpenPeer(t *testing.T) {
	read, write, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	const home, lab, cloud = "[fd72:696e:6772::1]:7", "[fd72:696e:6772::2]:7", "198.51.100.7:7946"
	j := newJob(options{}, runs.Credential{}, runs.Records{}, console.NewPrinter(write, write))
	for epoch, addrs := range [][]string{{cloud}, {cloud, home, lab}, {home, lab}, {lab}, {lab, cloud}} {
		j.notices.learnAddrs(uint64(epoch+1), addrs)
	}
	write.Close()
	text, err := io.ReadAll(read)
	if n := strings.Count(string(text), "nobody can join this run any more"); err != nil || n != 1 {
		t.Errorf("said %d times, %v:\n%s", n, err, text)
	}
}
