package runs

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/blackbox"
)

// Workers that run and do not answer, all of them, are listed: they are to be ended.
func TestAllHang(t *testing.T) {
	r := Records{Dirs: []string{t.TempDir()}}
	if err := os.Chmod(r.Dirs[0], 0o700); err != nil {
		t.Fatal(err)
	}
	own := proc.Identify(os.Getpid())
	if !own.Lives() {
		t.Skip("this system does not tell when a process was started")
	}
	host, _ := os.Hostname()
	cred := Credential{Secret: []byte("the secret of this test")}
	c := WorkerList{Secret: cred.Secret, Host: host, Boot: blackbox.Boot(), Workers: []Worker{
		{ID: "p0-1", Addr: "10.0.0.1:1", Process: own},
		{ID: "p1-1", Addr: "10.0.0.1:2", Process: proc.Process{PID: own.PID, Start: own.Start + 1}}, // another had its number
	}}
	if err := c.Write(r.ListFile(cred.Run())); err != nil {
		t.Fatal(err)
	}
	mute := Answer{Peer: elastic.StatusPeer{Addr: "10.0.0.1:1"}, Err: ErrMute}
	all, err := (&Client{Credential: cred, recs: r}).mergeWorkers([]Answer{mute}, nil)
	if err != nil || len(all) != 1 || all[0].Peer.ID != "p0-1" {
		t.Errorf("%+v, %v; want p0-1 alone", all, err)
	}
	if _, err := (&Client{recs: r}).mergeWorkers([]Answer{mute}, nil); err == nil {
		t.Error("the workers of another run are listed")
	}
}

// What all say is said once.
func TestTogether(t *testing.T) {
	answers := make([]Answer, 64)
	for i := range answers {
		answers[i].Peer = elastic.StatusPeer{ID: fmt.Sprintf("p%02d-0", i), Addr: fmt.Sprint("10.0.0.1:", i)}
	}
	for i, a := range answers {
		answers[i].Err = fmt.Errorf("peer at %s: its output is not kept", a.Peer.Addr)
	}
	answers[5].Err = errors.New("no answer")
	err := Together(answers)
	if want := "p00-0, p01-0, p02-0 and 60 others: its output is not kept\np05-0: no answer"; err == nil || err.Error() != want {
		t.Errorf("got %q, want %q", err, strings.ReplaceAll(want, "\n", "; "))
	}
}
